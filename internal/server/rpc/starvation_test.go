package rpc_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/tablet"
)

const sessionTTL = 10 * time.Second

// starvedFleet is a node with the client records of a large fleet, of which some are connected and hold a session.
type starvedFleet struct {
	*testserver.Node
	clients  []*client.Client
	sessions []*client.Session
	dials    atomic.Int64
}

func newStarvedFleet(t *testing.T, connected int) *starvedFleet {
	f := &starvedFleet{Node: testserver.NewNode(t, nil)}
	var records sync.WaitGroup
	for range 40 {
		records.Go(func() {
			for range 100 {
				testkit.Must(f.Node.Node.Propose(t.Context(), syscmd.RegisterClient{}))(t)
			}
		})
	}
	records.Wait()

	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		f.dials.Add(1)
		return f.Dial(ctx)
	}
	for range connected {
		c := testkit.Must(client.New([]string{"node:7401"}, client.WithDialer(dial)))(t)
		t.Cleanup(func() { _ = c.Close() })
		f.clients = append(f.clients, c)
		f.sessions = append(f.sessions, testkit.Must(c.OpenSession(t.Context(), sessionTTL))(t))
	}
	f.dials.Store(0)
	return f
}

func (f *starvedFleet) starve(round time.Duration) (restore func()) {
	return f.Srv.API.Limits().Turnstile.Starve(round)
}

// The node reads 32 inputs in 2 s, but the sessions need 60 renewals per second.
func TestStarvation_FleetKeepsSessionsAndWrites(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newStarvedFleet(t, 200)
		defer f.starve(2 * time.Second)()

		for _, wait := range []time.Duration{time.Minute, 2 * time.Minute} {
			time.Sleep(wait)
			for i, session := range f.sessions {
				if left := time.Until(session.SafeUntil()); left <= 0 || session.Err() != nil {
					t.Fatalf("session %d is safe for %s, and has ended with %v", i, left, session.Err())
				}
			}
		}

		for i, c := range f.clients[:10] {
			ctx := testserver.Timeout(t, 30*time.Second)
			testkit.Must(c.Put(ctx, fmt.Sprint("k", i), nil))(t)
		}
		if n := f.dials.Load(); n > 0 {
			t.Errorf("%d dials, want none", n)
		}
	})
}

// emptyStore is shared storage without data.
type emptyStore struct{ tablet.SharedStore }

func (emptyStore) Claim(_ context.Context, _, record string, _ bool) (string, error) {
	return record, nil
}
func (emptyStore) Claims(context.Context, string) (map[string]string, error) { return nil, nil }
func (emptyStore) Release(context.Context, string) error                     { return nil }
func (emptyStore) Lead(context.Context, tablet.Replica) error                { return nil }

// The input of the sessions waits for longer than the server's TTL, which is never extended.
func TestStarvation_TabletServerKeepsItsLease(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newStarvedFleet(t, 200)
		cfg := tablet.Config{Addr: "ts0:9123", Store: emptyStore{}, TTL: 3 * time.Second}
		server := testkit.Must(tablet.Start(t.Context(), f.clients[0], cfg))(t)
		defer func() { _ = server.Close() }()
		first, _ := server.Lease()

		defer f.starve(2 * time.Second)()
		time.Sleep(time.Minute)
		if current, isValid := server.Lease(); current != first || !isValid {
			t.Errorf("Lease() = %v, %t, want %v, true", current, isValid, first)
		}
	})
}

func TestStarvation_LockOfDeadHolderIsReleasedWithinMinute(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newStarvedFleet(t, 2)
		held := testkit.Must(f.sessions[0].Lock(t.Context(), "job"))(t)
		defer f.starve(0)()
		time.Sleep(sessionTTL)

		safeUntil := f.sessions[0].SafeUntil()
		if left := time.Until(safeUntil); left < 3*sessionTTL || held.Context().Err() != nil {
			t.Fatalf("the session is safe for %s and its lock has ended with %v, want an extension", left,
				context.Cause(held.Context()))
		}
		_ = f.clients[0].Close() // leaves the session to expire

		testkit.Must(f.sessions[1].Lock(testserver.Timeout(t, 2*time.Minute), "job"))(t)
		if late := time.Since(safeUntil); late < 5*time.Second || late > 7*time.Second {
			t.Errorf("the lock passed on %s after its holder's SafeUntil, want a tenth of the extension", late)
		}
	})
}

func TestStarvation_ExtensionEndsWithIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newStarvedFleet(t, 1)
		restore := f.starve(0)
		time.Sleep(sessionTTL)
		restore()
		time.Sleep(time.Minute)

		session := f.sessions[0]
		if left := time.Until(session.SafeUntil()); left <= 0 || left > sessionTTL || session.Err() != nil {
			t.Errorf("the session is safe for %s and has ended with %v, want up to %s", left, session.Err(), sessionTTL)
		}
	})
}

func TestStarvation_WriteExpiresWhileItsInputWaits(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newStarvedFleet(t, 200)
		for _, c := range f.clients {
			testkit.Must(c.Put(t.Context(), "first", nil))(t)
		}
		restore := f.starve(300 * time.Millisecond)
		time.Sleep(time.Second)

		var failed atomic.Int64
		var writers sync.WaitGroup
		for i, c := range f.clients {
			writers.Go(func() {
				_, err := c.Put(testserver.Timeout(t, time.Second), fmt.Sprint("late/", i), nil)
				if errors.Is(err, catalog.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded) {
					failed.Add(1)
				}
			})
		}
		writers.Wait()
		time.Sleep(30 * time.Second)
		restore()

		executed := f.Node.Node.State().Counts().Keys - 1
		if want := len(f.clients) - int(failed.Load()); failed.Load() == 0 || executed != want {
			t.Errorf("%d writes timed out and %d were executed, want %d executed", failed.Load(), executed, want)
		}
	})
}
