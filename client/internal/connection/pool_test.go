package connection

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestDefaultDialer_KeepsLastKnownAddress(t *testing.T) {
	l := testkit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer l.Close()

	var silent atomic.Bool
	resolve := func(ctx context.Context, _ string) ([]string, error) {
		if silent.Swap(true) {
			<-ctx.Done()
		}
		return []string{"127.0.0.1"}, ctx.Err()
	}
	p := NewPool(Config{Resolve: resolve}, Hooks{})
	defer p.Close()

	addr := strings.Replace(l.Addr().String(), "127.0.0.1", "stave.test", 1)
	for range 2 {
		conn := testkit.Must(p.cfg.Dial(testkit.Context(t), addr))(t)
		conn.Close()
	}
}

func TestPool_RemembersStarvedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pool
		p.mu.current = &Link{Liveness: newLiveness()}
		wantEqual(t, "before a break", p.IsNodeStarved(), false)

		p.mu.current.Liveness.recordBreak()
		time.Sleep(Memory)
		wantEqual(t, "after a break", p.IsNodeStarved(), true)

		time.Sleep(Memory)
		wantEqual(t, "long after it", p.IsNodeStarved(), false)
	})
}

func wantEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s = %v, want %v", what, got, want)
	}
}
