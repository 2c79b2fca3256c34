package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const runMainEnv = "CONFIGSTORE_RUN_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(runMainEnv) != "" {
		main()
		return
	}
	m.Run()
}

// All processes see the same publisher in their caches, and a new one after the first is killed.
func TestPublisherIsReplaced(t *testing.T) {
	testkit.Slow(t)
	var readers sync.WaitGroup
	defer readers.Wait()

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	ca := certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour}
	addrs := testkit.Addrs(t, 3)
	if err := ca.CA(); err != nil {
		t.Fatal(err)
	}

	peers := fmt.Sprintf("n1=%s,n2=%s,n3=%s", addrs[0], addrs[1], addrs[2])
	reports := make(chan string, 100)
	processes := map[string]*exec.Cmd{}
	testkit.NoError(t, os.Mkdir(filepath.Join(ca.Dir, "data-n1"), 0o700))
	testkit.NoError(t, stave.ApproveCreation(filepath.Join(ca.Dir, "data-n1")))
	for _, id := range []string{"n1", "n2", "n3"} {
		certsDir := testkit.Must(ca.Node(id, []string{"127.0.0.1"}))(t)
		cmd := exec.CommandContext(ctx, os.Args[0],
			"-id", id, "-dir", filepath.Join(ca.Dir, "data-"+id), "-certs-dir", certsDir, "-peers", peers)
		cmd.Env = append(os.Environ(), runMainEnv+"=1")
		lines := bufio.NewScanner(testkit.Must(cmd.StderrPipe())(t))
		testkit.NoError(t, cmd.Start())
		processes[id] = cmd
		readers.Go(func() {
			for lines.Scan() {
				t.Log(id, lines.Text())
				if _, publisher, ok := strings.Cut(lines.Text(), "config/publisher = "); ok {
					reports <- publisher
				}
			}
			t.Log(id, cmd.Wait())
		})
	}

	for range 2 {
		seenBy := map[string]int{}
		publisher := ""
		for processes[publisher] == nil || seenBy[publisher] < len(processes) {
			select {
			case publisher = <-reports:
				seenBy[publisher]++
			case <-ctx.Done():
				t.Fatalf("the publishers were seen by %v processes, want one that all %d have seen", seenBy, len(processes))
			}
		}

		if err := processes[publisher].Process.Kill(); err != nil {
			t.Fatal(err)
		}
		delete(processes, publisher)
	}
}
