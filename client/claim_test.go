package client_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// holder is the leader of an election, on its own host.
type holder struct {
	*cluster
	cl      *client.Client
	session *client.Session
	term    client.Leadership
}

func (h *holder) must(_ any, err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

func (h *holder) deleteKey() { h.must(nil, h.client().Delete(h.t.Context(), h.term.IfHeld().Key)) }

func TestClaim_Lost(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	const ttl = 20 * time.Second
	for name, tc := range map[string]struct {
		lose   func(*holder)
		reason error
		// lead is the minimum time from the cancellation to the successor's election. It is
		// negative if the two may overlap.
		lead time.Duration
	}{
		"partitioned": {func(h *holder) { h.partitionHost("holder", true) }, catalog.ErrUnavailable, ttl / 10},
		"responses are dropped": {func(h *holder) {
			for _, id := range h.IDs() {
				h.net.Cut(id, "holder")
			}
		}, catalog.ErrUnavailable, ttl / 10},
		"outage": {func(h *holder) {
			h.Crash("n1")
			h.Crash("n2")
			time.Sleep(ttl - time.Second)
			h.Restart("n1")
		}, catalog.ErrUnavailable, ttl / 10},
		"session closed": {func(h *holder) { h.must(nil, h.session.Close()) }, client.ErrClosed, 0},
		"client closed":  {func(h *holder) { h.must(nil, h.cl.Close()) }, client.ErrClosed, ttl / 2},
		"restored":       {func(h *holder) { h.restoreBackup(h.backup()) }, catalog.ErrKeyNotExist, ttl / 2},
		"key deleted":    {(*holder).deleteKey, catalog.ErrKeyNotExist, -100 * time.Millisecond},
		"key deleted while partitioned": {
			func(h *holder) { h.partitionHost("holder", true); h.deleteKey() }, catalog.ErrUnavailable, -ttl,
		},
		"key overwritten": {
			func(h *holder) { h.must(h.client().Put(h.t.Context(), h.term.IfHeld().Key, nil)) },
			catalog.ErrKeyNotExist, ttl / 10,
		},
		"session revoked": {func(h *holder) {
			h.must(pb.NewClusterClient(h.client()).UnregisterClient(h.t.Context(),
				&pb.UnregisterClientRequest{ClientId: uint64(h.session.ID())}))
		}, catalog.ErrKeyNotExist, -100 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				h := &holder{cluster: newCluster(t)}
				h.cl = h.on("holder")
				h.session = openSession(t, h.cl, ttl)
				var err error
				h.term, err = h.cl.Election("e").Campaign(t.Context(), h.session, nil)
				h.must(nil, err)
				canceled := make(chan time.Time, 1)
				context.AfterFunc(h.term.Context(), func() { canceled <- time.Now() })
				time.Sleep(3 * ttl)
				h.must(nil, context.Cause(h.term.Context()))

				tc.lose(h)
				next := h.client()
				_, err = next.Election("e").Campaign(t.Context(), openSession(t, next, ttl), nil)
				h.must(nil, err)
				elected := time.Now()
				select {
				case at := <-canceled:
					if lead := elected.Sub(at); lead < tc.lead {
						t.Errorf("the context was canceled %s before the next election, want at least %s", lead, tc.lead)
					}
				case <-time.After(2 * ttl):
					t.Fatal("the context was not canceled")
				}

				for _, err := range []error{context.Cause(h.term.Context()), h.term.Resign(t.Context())} {
					if !errors.Is(err, client.ErrLockLost) || !errors.Is(err, tc.reason) {
						t.Errorf("error = %v, want ErrLockLost and %v", err, tc.reason)
					}
				}
			})
		})
	}
}

// A lock outlasts the context that acquired it and a change of the Raft leader. Unlock cancels the
// lock's context, and accepts that context as its argument.
func TestClaim_Released(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		s := openSession(t, c.client(), 10*time.Second)
		l, err := s.TryLock(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}

		c.Crash(c.Leader())
		time.Sleep(time.Minute)
		for range 2 {
			if err := l.Unlock(l.Context()); err != nil {
				t.Errorf("Unlock() = %v, want nil", err)
			}
		}

		if err := context.Cause(l.Context()); !errors.Is(err, context.Canceled) || errors.Is(err, client.ErrLockLost) {
			t.Errorf("the context of a released lock has cause %v, want context.Canceled", err)
		}
		if _, err := s.TryLock(t.Context(), "a"); err != nil {
			t.Errorf("TryLock() after Unlock: %v", err)
		}
	})
}

// The shortest TTL leaves enough time for renewals.
func TestClaim_ShortestTTL(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := lock(t, openSession(t, newCluster(t).client(), time.Second), "a")
		time.Sleep(time.Minute)
		if err := l.Unlock(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A holder that releases its lock before its watch has reported the loss still gets an error.
func TestClaim_LostUnnoticed(t *testing.T) {
	t.Parallel()
	overwrite := func(h *holder) { h.must(h.client().Put(h.t.Context(), h.term.IfHeld().Key, nil)) }
	for name, lose := range map[string]func(*holder){
		"deleted":     (*holder).deleteKey,
		"overwritten": overwrite,
		"recreated":   func(h *holder) { h.deleteKey(); overwrite(h) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				h := &holder{cluster: newCluster(t)}
				h.cl = h.on("holder")
				var err error
				h.term, err = h.cl.Election("e").Campaign(t.Context(), openSession(t, h.cl, 20*time.Second), nil)
				h.must(nil, err)
				h.partitionHost("holder", true)
				lose(h)
				time.AfterFunc(time.Second, func() { h.partitionHost("holder", false) })
				if err := h.term.Resign(t.Context()); !errors.Is(err, client.ErrLockLost) {
					t.Errorf("Resign() = %v, want ErrLockLost", err)
				}

				if _, _, err := h.cl.KeyValue(t.Context(), h.term.IfHeld().Key); !errors.Is(err, catalog.ErrKeyNotExist) {
					t.Errorf("KeyValue() = %v, want the key to be deleted", err)
				}
			})
		})
	}
}
