package consensus

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// unresolvedNetwork is a network on which one host name does not resolve until it is registered.
type unresolvedNetwork struct {
	raftnet.Network
	addr  string
	known *atomic.Bool
}

func (n unresolvedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr == n.addr && !n.known.Load() {
		return nil, &net.OpError{
			Op: "dial", Net: "tcp", Err: &net.DNSError{Err: "no such host", Name: "n2", IsNotFound: true},
		}
	}
	return n.Network.Dial(ctx, addr)
}

// A node that is waiting for other nodes reports which host name does not resolve.
func TestOpen_NameDoesNotResolve(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var known atomic.Bool
		waits := make(chan string, 100)
		newCluster(t, 2, func(cfg *Config) {
			if cfg.ID == "n1" {
				cfg.Network = unresolvedNetwork{cfg.Network, "n2:7001", &known}
				cfg.OnWait = func(what string, peers bool) {
					if !peers {
						what += " and something else"
					}
					waits <- what
					known.Store(true)
				}
			}
		})

		if first := <-waits; first != "the initial members n2 (n2 does not resolve)" {
			t.Errorf("OnWait received %q, want a report that n2 does not resolve", first)
		}
	})
}

// An outage is reported once when it reaches the threshold, and once when it ends. The threshold is
// higher for a node that has never been seen.
func TestOutage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var o outage
		events := func(available bool, d time.Duration) (began, ended int) {
			for range d / time.Second {
				b, e := o.update(available, 5*time.Second)
				if b {
					began++
				}
				if e {
					ended++
				}
				time.Sleep(time.Second)
			}
			return began, ended
		}

		for i, step := range []struct {
			available    bool
			d            time.Duration
			began, ended int
		}{
			{false, 20 * time.Second, 0, 0},
			{true, time.Second, 0, 0},
			{false, 5 * time.Second, 0, 0},
			{true, time.Second, 0, 0},
			{false, time.Minute, 1, 0},
			{true, time.Minute, 0, 1},
			{false, time.Minute, 1, 0},
		} {
			if began, ended := events(step.available, step.d); began != step.began || ended != step.ended {
				t.Errorf("step %d: reported %d outage starts and %d ends, want %d and %d", i, began, ended, step.began, step.ended)
			}
		}
	})
}

// If the directory is new and no initial cluster is configured, there is no node to contact, so
// Open returns an error instead of waiting.
func TestOpen_NoInitialCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 0, func(cfg *Config) { cfg.InitialCluster = nil })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		r := New(c.config("n1", "n1"))
		if err := r.Open(ctx); !errors.Is(err, ErrNoInitialCluster) || ctx.Err() != nil {
			t.Errorf("Open = %v, want an error about the initial cluster before ctx is done", err)
		}
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	})
}

// A new machine replaces a removed machine while a lagging member still lists the removed one. The
// newest configuration takes precedence, so the new node waits to be added.
func TestReplica_Decide_MemberBehind(t *testing.T) {
	r := New(Config{ID: "n2", Advertise: "n2:7001", InitialCluster: map[string]string{"n1": "", "n2": "", "n3": ""}})
	r.dir = &directory{}
	r.dir.id.Store(&identity{Directory: "new"})
	n1 := raftnet.Peer{Node: "n1", Directory: "d1"}
	n2 := raftnet.Peer{Node: "n2", Directory: "old"}
	n3 := raftnet.Peer{
		Node: "n3", Directory: "d3",
	}

	behind := introduction{HasLog: true, Commit: 1, Members: []raftnet.Peer{n1, n2, n3}}
	current := introduction{HasLog: true, Commit: 9, Members: []raftnet.Peer{n1, n3}}
	next, err := r.decide(map[string]introduction{"n1": behind, "n3": current}, nil)
	if err != nil || !strings.Contains(next.waitFor, "stave cluster add n2") {
		t.Errorf("decide() = %q, %v; want to wait for 'stave cluster add n2'", next.waitFor, err)
	}

	_, err = r.decide(map[string]introduction{"n1": behind, "n3": behind}, nil)
	if !errors.Is(err, ErrForgotten) {
		t.Errorf("decide() for a member with another directory = %v, want ErrForgotten", err)
	}
}
