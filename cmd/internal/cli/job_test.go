package cli

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// startWrapper runs "stave lock" as a process, and waits for the first line of the script's output.
// The returned pipe reaches EOF once every process of the job has exited.
func startWrapper(t *testing.T, r runner, lock, killAfter, script string) (*exec.Cmd, io.Reader) {
	t.Helper()
	out, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = out.Close() })

	cmd := r.process("lock", lock, "--ttl", "1m", "--kill-after", killAfter, "--", "sh", "-c", script)
	cmd.Stdout = in
	cmd.Dir = t.TempDir()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})

	_ = in.Close()
	_ = out.SetReadDeadline(time.Now().Add(time.Minute))
	lines := bufio.NewReader(out)
	if _, err := lines.ReadString('\n'); err != nil {
		t.Fatalf("the job did not start: %v", err)
	}
	return cmd, lines
}

// The job includes a grandchild that ignores every signal that it can.
func TestLock_JobExitsWithWrapper(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	for _, s := range []syscall.Signal{
		syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGABRT, syscall.SIGKILL,
	} {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			if signal.Ignored(s) {
				t.Skip("the test runs under nohup")
			}

			wrapper, out := startWrapper(t, r, s.String(), "50ms", `(trap '' HUP INT QUIT TERM; echo; exec sleep 300); true`)
			if runtime.GOOS != "linux" {
				r.must(t, "session", "list") // give the wrapper time to report the job to its watchdog
			}
			if err := wrapper.Process.Signal(s); err != nil {
				t.Fatal(err)
			}
			if _, err := io.Copy(io.Discard, out); err != nil {
				t.Errorf("the job is still running: %v", err)
			}
		})
	}
}

// The wrapper dies as early as possible: the job's first action is to kill it.
func TestLock_WrapperKilledAtStart(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("the watchdog needs /proc to find a job that has just started")
	}
	r, _ := newDev(t, 1)
	for i := range 10 {
		_, out := startWrapper(t, r, strconv.Itoa(i), "1s", `echo; kill -s KILL $PPID; exec sleep 300`)
		if _, err := io.Copy(io.Discard, out); err != nil {
			t.Fatalf("the job is still running: %v", err)
		}
	}
}

// Scripts rely on leading their process group, for example in "kill -- -$$".
func TestLock_CommandLeadsItsGroup(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "lock", "k", "--", "sh", "-c", `kill -s 0 -- -$$`)
}

// A grandchild process exits slowly. The next holder of the lock must see the grandchild's last
// write.
func TestLock_WaitsForProcessGroup(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	const slow = `(trap 'sleep 0.5; touch finished; exit' TERM; echo; touch started; while :; do sleep 0.05; done)`
	for name, script := range map[string]string{
		"signaled": slow + "; true",
		"exited":   slow + " & until test -e started; do sleep 0.01; done",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			wrapper, _ := startWrapper(t, r, name, "20s", script)
			if name == "signaled" {
				if err := wrapper.Process.Signal(syscall.SIGTERM); err != nil {
					t.Fatal(err)
				}
			}
			r.must(t, "lock", name, "--", "test", "-e", filepath.Join(wrapper.Dir, "finished"))
		})
	}
}

// A short --wait must not cause a failure if the lock is free.
func TestLock_ShortWait(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	startWrapper(t, r, "busy", "1s", "echo; exec sleep 300")
	for _, wait := range []string{"0", "1ms"} {
		r.must(t, "lock", "free", "--wait", wait, "--", "true")
		r.fails(t, command.ExitFailure, []string{"lock not acquired within"}, "lock", "busy", "--wait", wait, "--", "true")
	}
}
