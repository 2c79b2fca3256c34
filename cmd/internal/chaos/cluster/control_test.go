package cluster

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/raftnode"
)

// serveSlowly returns a backend whose process n1 takes the given time for each status, and then reports that its
// node is not open.
func serveSlowly(t *testing.T, delay time.Duration) *proc {
	t.Helper()
	requests, stdin := io.Pipe()
	stdout, responses := io.Pipe()
	seams := Seams{Disk: &testdisk.Disk{}, Clock: world.NewClock()}

	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		seams.ServeControl(requests, responses, func() *raftnode.Node {
			time.Sleep(delay)
			return nil
		})
	}()

	child := &process{control: newControlClient(stdout, stdin)}
	t.Cleanup(func() {
		_ = child.control.Close()
		<-stopped
	})
	return &proc{procs: map[string]*process{"n1": child}}
}

func TestControl_AbandonedCallsDoNotDelayOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := serveSlowly(t, time.Second)
		for range 10 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			_, err := p.status(ctx, "n1")
			cancel()
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("status() = %v, want a timeout", err)
			}
		}

		if err := p.clock("n1", time.Hour); err != nil {
			t.Errorf("clock() = %v, want nil", err)
		}

		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		const want = "n1: node is not open yet"
		if _, err := p.status(ctx, "n1"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("status() = %v, want %q", err, want)
		}
	})
}
