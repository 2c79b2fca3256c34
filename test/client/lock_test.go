package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// on returns a client that runs on the given simulated host, so that it can be partitioned
// separately.
func (c *cluster) on(host string) *client.Client {
	c.t.Helper()
	return c.client(client.WithDialer(c.dialer(host)))
}

// partitionHost disconnects a host from all nodes, or reconnects it.
func (c *cluster) partitionHost(host string, cut bool) {
	for _, id := range c.IDs() {
		if cut {
			c.net.CutBoth(host, id)
		} else {
			c.net.Heal(host, id)
			c.net.Heal(id, host)
		}
	}
}

func openSession(t *testing.T, c *client.Client, ttl time.Duration) *client.Session {
	t.Helper()
	s, err := c.OpenSession(t.Context(), ttl)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func lock(t *testing.T, s *client.Session, name string) client.Lock {
	t.Helper()
	l, err := s.Lock(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// lockRound records the contenders for one lock and their observations.
type lockRound struct {
	*cluster
	mu      sync.Mutex
	holding map[string]client.Lock // sessions that believe they hold the lock
	tokens  []catalog.Revision     // in the order in which the lock was granted
	written int
}

// got records that a session acquired the lock. It fails the test if another session may still rely
// on the lock.
func (r *lockRound) got(host string, l client.Lock) {
	r.mu.Lock()
	defer r.mu.Unlock()

	token := l.Token()
	for other, o := range r.holding {
		if o.Context().Err() == nil {
			r.t.Errorf("%s acquired the lock while the context of %s was not canceled", host, other)
		}
	}

	if n := len(r.tokens); n > 0 && token <= r.tokens[n-1] {
		r.t.Errorf("%s got token %d, want more than the previous token %d", host, token, r.tokens[n-1])
	}

	r.tokens = append(r.tokens, token)
	r.holding[host] = l
}

func (r *lockRound) gone(host string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.holding, host)
}

// contend repeatedly acquires the lock until ctx is done, and writes while it believes that it
// holds the lock. The contender is sometimes partitioned from the cluster, but keeps writing.
func (r *lockRound) contend(ctx context.Context, host string, random *rand.Rand) {
	cl := r.on(host)
	for ctx.Err() == nil {
		s, err := cl.OpenSession(ctx, 3*time.Second)
		if err != nil {
			continue
		}

		for s.Err() == nil && ctx.Err() == nil {
			l, err := s.Lock(ctx, "jobs/nightly")
			if err != nil {
				break
			}

			r.got(host, l)
			cut := random.IntN(4) == 0
			if cut {
				r.partitionHost(host, true)
			}

			for range 1 + random.IntN(10) {
				r.write(cl, l)
				time.Sleep(time.Duration(random.IntN(500)) * time.Millisecond)
			}

			if cut {
				r.partitionHost(host, false)
				r.write(cl, l) // the lock may be lost by now
			}

			r.gone(host)
			if err := l.Unlock(ctx); err != nil && ctx.Err() == nil && !errors.Is(err, client.ErrLockLost) {
				r.t.Errorf("unlock: %v", err)
			}
		}

		if err := s.Close(); err != nil {
			r.t.Errorf("close: %v", err)
		}
	}
}

func (r *lockRound) write(cl *client.Client, l client.Lock) {
	ctx, cancel := context.WithTimeout(r.t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := cl.Do(ctx, catalog.Txn{
		Compares: []catalog.Compare{l.IfHeld()}, Ops: []catalog.Op{
			{Key: "resource", Value: []byte(strconv.FormatUint(uint64(l.Token()), 10))},
		},
	})
	if err == nil {
		r.mu.Lock()
		r.written++
		r.mu.Unlock()
	}
}

// history yields all past events for keys that have the given prefix.
func (c *cluster) history(prefix string) iter.Seq[client.Batch] {
	return func(yield func(client.Batch) bool) {
		cl := c.client()
		_, now, err := cl.KeyValues(c.t.Context(), prefix)
		if err != nil {
			c.t.Fatal(err)
		}

		w, err := cl.Watch(c.t.Context(), client.WatchOptions{
			From: catalog.Some[catalog.Revision](0), Until: catalog.Some(now.Revision), Filter: client.WatchFilter{
				KeyPrefix: prefix,
			},
		})
		if err != nil {
			c.t.Fatal(err)
		}
		defer w.Close()

		for {
			b, err := w.Next(c.t.Context())
			if errors.Is(err, io.EOF) {
				return
			} else if err != nil {
				c.t.Fatal(err)
			}
			if !b.Bookmark() && !yield(b) {
				return
			}
		}
	}
}

// The test partitions contenders and kills leaders. The lock is never granted while another session
// may still rely on it, fencing tokens only increase, and the writes of a replaced holder are
// rejected.
func TestLock_Contenders(t *testing.T) {
	testkit.Slow(t)
	seed := testkit.Seed(t)
	kills := testkit.QuickOrFull(1, 3)
	synctest.Test(t, func(t *testing.T) {
		r := &lockRound{cluster: newCluster(t), holding: map[string]client.Lock{}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(kills)*40*time.Second)
		defer cancel()

		var all sync.WaitGroup
		for i := range 5 {
			all.Go(func() { r.contend(ctx, fmt.Sprint("c", i), rand.New(rand.NewPCG(seed, uint64(i)))) })
		}

		for range kills {
			time.Sleep(25 * time.Second)
			lead := r.Leader()
			r.Crash(lead)
			time.Sleep(5 * time.Second)
			r.Restart(lead)
		}

		all.Wait()
		last := uint64(0)
		events := 0
		for b := range r.history("resource") {
			token, err := strconv.ParseUint(string(b.Event.Changes[0].After.(*catalog.KeyValue).Value), 10, 64)
			if err != nil || token < last {
				t.Errorf("revision %d: a write with token %d was accepted after token %d (error %v)", b.Revision, token, last, err)
			}
			last = token
			events++
		}

		t.Logf("the lock was acquired %d times; %d writes were accepted and %d were acknowledged",
			len(r.tokens), events, r.written)
		if len(r.tokens) < 13*kills || events < r.written || r.written < 33*kills {
			t.Error("the test produced too little contention")
		}
	})
}

// A session survives a cluster outage of any length. The session expires if its holder is
// partitioned for the TTL. Everything that the session owned is then deleted in one event.
func TestSession_Outage(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.on("holder")
		s := openSession(t, cl, 3*time.Second)
		before := lock(t, s, "a")
		if _, err := cl.Do(t.Context(), catalog.PutKV{Key: "lock/b", Session: s.ID()}); err != nil {
			t.Fatal(err)
		}

		for _, id := range c.IDs() {
			for _, other := range c.IDs() {
				c.net.CutBoth(id, other)
			}
		}

		time.Sleep(5 * time.Minute)
		if s.Err() != nil || time.Now().Before(s.SafeUntil()) {
			t.Errorf("after an outage: Err() = %v, SafeUntil() = %s; want nil and a time in the past", s.Err(), s.SafeUntil())
		}

		c.net.HealAll()
		time.Sleep(30 * time.Second)
		if s.Err() != nil || !time.Now().Before(s.SafeUntil()) {
			t.Errorf("30s after an outage: Err() = %v, SafeUntil() = %s; want a renewed session", s.Err(), s.SafeUntil())
		}
		if err := context.Cause(before.Context()); !errors.Is(err, client.ErrLockLost) {
			t.Errorf("after an outage, the lock's context has cause %v, want ErrLockLost", err)
		}

		l := lock(t, s, "a") // the lost lock was released without a call to Unlock
		next := openSession(t, c.client(), 3*time.Second)
		c.partitionHost("holder", true)
		start := time.Now()
		taken := lock(t, next, "a")
		if took := time.Since(start); took < 2*time.Second || took > 5*time.Second || taken.Token() <= l.Token() {
			t.Errorf("lock was acquired after %s with token %d, want 2s to 5s and a token above %d", took,
				taken.Token(), l.Token())
		}

		for b := range c.history("lock/") {
			if b.Revision > l.Token() && b.Event.Changes[0].After == nil && len(b.Event.Changes) != 2 {
				t.Errorf("the deletion event has %d changes, want both keys deleted in one event", len(b.Event.Changes))
			}
		}

		if s.Err() != nil {
			t.Errorf("Err() while the holder is partitioned = %v, want nil", s.Err())
		}

		c.partitionHost("holder", false)
		time.Sleep(10 * time.Second)
		if !errors.Is(s.Err(), catalog.ErrSessionExpired) {
			t.Errorf("session error = %v, want SESSION_EXPIRED", s.Err())
		}
		if _, err := s.Lock(t.Context(), "a"); !errors.Is(err, catalog.ErrSessionExpired) {
			t.Errorf("Lock on an expired session: error = %v, want SESSION_EXPIRED", err)
		}
	})
}

// A caller that stops waiting leaves no claim in the queue, even if it was partitioned.
func TestLock_GivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		holder := openSession(t, c.client(), time.Hour)
		waiter := openSession(t, c.on("waiter"), time.Hour)
		next := openSession(t, c.client(), time.Hour)
		held := lock(t, holder, "a")
		for _, cut := range []bool{false, true} {
			c.partitionHost("waiter", cut)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if _, err := waiter.Lock(ctx, "a"); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Lock on a held lock: error = %v, want DeadlineExceeded", err)
			}
			cancel()
		}

		c.partitionHost("waiter", false)
		if err := held.Unlock(t.Context()); err != nil {
			t.Error(err)
		}

		start := time.Now()
		second := lock(t, next, "a")
		if took := time.Since(start); took > 10*time.Second {
			t.Errorf("acquiring the lock took %s, want at most 10s", took)
		}

		other := lock(t, holder, "a/b") // "a/b" is a separate lock from "a"
		if other.Token() <= second.Token() {
			t.Errorf("token = %d, want more than the previous token %d", other.Token(), second.Token())
		}

		// Deleting the key breaks the lock, so the holder's writes are rejected.
		if _, err := c.client().Do(t.Context(), catalog.DeleteKV{Key: second.IfHeld().Key}); err != nil {
			t.Error(err)
		}
		if _, err := c.client().Do(t.Context(), catalog.Txn{
			Compares: []catalog.Compare{second.IfHeld()},
		}); !errors.Is(err, catalog.ErrVersionConflict) {
			t.Errorf("write protected by a broken lock: error = %v, want VERSION_CONFLICT", err)
		}
	})
}

// Sessions lead in the order in which they campaigned, and observers see each leader.
func TestElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		e := c.client().Election("writer")
		seen := make(chan string, 10)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			for l, err := range e.Observe(ctx) {
				if err != nil {
					t.Error(err)
				}
				seen <- string(l.Value)
			}
		}()

		want := func(name string) {
			t.Helper()
			if got := <-seen; got != name {
				t.Errorf("leader = %q, want %q", got, name)
			}
		}

		want("")
		a := openSession(t, c.client(), 3*time.Second)
		b := openSession(t, c.client(), 3*time.Second)
		first, err := e.Campaign(t.Context(), a, []byte("a"))
		if err != nil {
			t.Fatal(err)
		}

		want("a")
		won := make(chan client.Leadership)
		go func() {
			l, err := e.Campaign(t.Context(), b, []byte("b"))
			if err != nil {
				t.Error(err)
			}
			won <- l
		}()

		time.Sleep(time.Minute)
		if l, err := e.Leader(t.Context()); err != nil || string(l.Value) != "a" || l.Token != first.Token() ||
			l.Session != a.ID() {
			t.Errorf("Leader() = %+v, %v; want the first session", l, err)
		}
		if err := first.Resign(t.Context()); err != nil {
			t.Error(err)
		}

		second := <-won
		want("b")
		if second.Token() <= first.Token() {
			t.Errorf("token = %d, want more than the previous token %d", second.Token(), first.Token())
		}
		if err := b.Close(); err != nil {
			t.Error(err)
		}

		want("")
		cancel()
		<-done
	})
}

func TestTryLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a := openSession(t, c.client(), time.Hour)
		b := openSession(t, c.client(), time.Hour)
		held, err := a.TryLock(t.Context(), "job", client.Purpose("backup"))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := b.TryLock(t.Context(), "job"); !errors.Is(err, client.ErrLocked) ||
			!strings.Contains(err.Error(), "(backup)") {
			t.Errorf("TryLock on a held lock: error = %v, want ErrLocked and the holder's purpose", err)
		}

		if rows, _, err := c.client().KeyValues(t.Context(), "lock/"); err != nil || len(rows) != 1 {
			t.Errorf("the queue has %d keys after a failed TryLock (error %v), want only the holder's", len(rows), err)
		}
		if err := held.Unlock(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := b.TryLock(t.Context(), "job"); err != nil {
			t.Errorf("TryLock on a released lock: %v", err)
		}
	})
}

// With 1,000 waiters, a release wakes the next one, and at most the watch of the holder itself.
func TestLock_LongQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const sessions, waitersPerSession = 125, 8
		c := newCluster(t)
		cl := c.client()
		holder := lock(t, openSession(t, cl, time.Hour), "busy")
		acquired := make(chan client.Lock, sessions*waitersPerSession)
		for range sessions {
			s := openSession(t, cl, time.Hour)
			for range waitersPerSession {
				go func() {
					if l, err := s.Lock(t.Context(), "busy"); err == nil {
						acquired <- l
					}
				}()
			}
		}
		time.Sleep(5 * time.Second)

		count := func() (watches int, wakeups int64) {
			synctest.Wait()
			for _, id := range []string{"n1", "n2", "n3"} {
				stats := c.node(id).WatchStats()
				watches += stats.Subscriptions
				wakeups += stats.Wakeups
			}
			return watches, wakeups
		}
		watches, before := count()
		if want := 1 + sessions*waitersPerSession; watches != want {
			t.Fatalf("the holder and the waiters have %d watches, want %d", watches, want)
		}

		const releases = 10
		for range releases {
			checkErr(t, holder.Unlock(t.Context()), nil)
			previous := holder.Token()
			holder = <-acquired
			if holder.Token() <= previous {
				t.Errorf("token %d follows token %d", holder.Token(), previous)
			}
		}
		if _, after := count(); after-before > 2*releases {
			t.Errorf("%d releases caused %d wakeups, want at most %d", releases, after-before, 2*releases)
		}
	})
}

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
	testkit.Slow(t)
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
	testkit.Slow(t)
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

// However short its TTL, a lock outlasts the isolation of its client's node, at any point between two renewals.
func TestLock_SurvivesIsolatedFollower(t *testing.T) {
	testkit.Slow(t)
	for _, ttl := range []time.Duration{time.Second, 1600 * time.Millisecond, 2 * time.Second} {
		t.Run(ttl.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				c.net.SetLatency(15 * time.Millisecond)
				time.Sleep(5 * time.Second) // wait until all members have advertised their addresses

				for twelfth := range time.Duration(4) {
					follower := c.Followers()[0]
					endpoint := c.Endpoints()[slices.Index(c.IDs(), follower)]
					cl := testkit.Must(client.New([]string{endpoint}, client.WithDialer(c.dialer("holder"))))(t)
					t.Cleanup(func() { _ = cl.Close() })
					s := openSession(t, cl, ttl)
					l := lock(t, s, fmt.Sprint(twelfth))
					time.Sleep(ttl + twelfth*ttl/12)

					c.Isolate(follower)
					if twelfth%2 == 1 { // otherwise, the client still reaches the node
						c.net.CutBoth("holder", follower)
					}
					time.Sleep(3 * ttl)
					if err := context.Cause(l.Context()); err != nil {
						t.Errorf("isolated %d twelfths of the TTL after a renewal: %v", twelfth, err)
					}
					c.Heal()
					c.partitionHost("holder", false)
					time.Sleep(10 * time.Second)
				}
			})
		})
	}
}
