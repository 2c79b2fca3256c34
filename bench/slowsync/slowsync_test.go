package slowsync

import (
	"errors"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Both kinds of sync are delayed in a grandchild, and are then executed. If they were delayed one
// at a time, they would take 40 seconds and exceed the timeout.
func TestRun_DelaysSyncsConcurrently(t *testing.T) {
	const delay, childVar = 200 * time.Millisecond, "SLOWSYNC_TEST_CHILD"
	if os.Getenv(childVar) == "" {
		cmd := exec.Command("sh", "-c", `"$@"; exit $?`, "sh", os.Args[0], "-test.run", t.Name(), "-test.timeout", "20s")
		cmd.Env = append(cmd.Environ(), childVar+"=1")
		cmd.Stdout = t.Output()
		cmd.Stderr = t.Output()
		if err := Run(cmd, delay); err != nil {
			t.Fatal(err)
		}
		return
	}

	var group sync.WaitGroup
	for range 100 {
		for _, call := range []func(int) error{syscall.Fsync, syscall.Fdatasync} {
			group.Go(func() {
				begin := time.Now()
				err := call(-1)
				if took := time.Since(begin); took < delay || !errors.Is(err, syscall.EBADF) {
					t.Errorf("sync returned %v after %s, want EBADF after at least %s", err, took, delay)
				}
			})
		}
	}
	group.Wait()
}
