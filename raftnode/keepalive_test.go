package raftnode

import (
	"context"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// roundsOf returns the number of repetitions for a test with random timing. It returns STAVE_ROUNDS
// if that variable is set, and the given default otherwise.
func roundsOf(t *testing.T, few int) int {
	t.Helper()
	s := os.Getenv("STAVE_ROUNDS")
	if s == "" {
		return few
	}
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 {
		t.Fatalf("STAVE_ROUNDS %q: must be a positive integer", s)
	}
	return n
}

// pausedClock simulates a machine that can be suspended. After a suspension, the monotonic clock
// has jumped ahead.
type pausedClock struct {
	origin time.Time
	paused atomic.Int64
}

func (c *pausedClock) ahead() time.Duration     { return time.Duration(c.paused.Load()) }
func (c *pausedClock) Wall() time.Time          { return time.Now().Add(c.ahead()) }
func (c *pausedClock) Monotonic() time.Duration { return time.Since(c.origin) + c.ahead() }
func (c *pausedClock) pause(d time.Duration)    { c.paused.Add(int64(d)) }

// leaseRound is a cluster with two tablet servers: a live server that renews its lease through any
// node, and a silent server that registers but never renews.
type leaseRound struct {
	*cluster
	clock   *pausedClock
	random  *rand.Rand
	running atomic.Pointer[[]*Node]
	cut     atomic.Pointer[Node] // the partitioned node, which may still believe that it is the leader
	stop    context.CancelFunc
	done    sync.WaitGroup
	renewed atomic.Int64

	last time.Time // when the silent server registered
	mu   struct {
		sync.Mutex
		ended      time.Duration // time from the silent server's registration to its expiration
		leaderless time.Duration // how long the cluster had no leader before the silent server expired
	}
}

const (
	liveServer, silentServer catalog.ServerID = 0, 1
	leaseTTL                                  = 10 * time.Second
)

func newLeaseRound(t *testing.T) *leaseRound {
	t.Helper()
	seed := testkit.Seed(t)
	clock := &pausedClock{origin: time.Now()}
	r := &leaseRound{cluster: newCluster(t, 3, useClock(clock)), clock: clock, random: rand.New(rand.NewPCG(seed, 0))}
	for _, id := range []catalog.ServerID{liveServer, silentServer} {
		r.propose(r.leader(), syscmd.RegisterServer{
			ID: id, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: catalog.Millis(leaseTTL.Milliseconds()),
		})
	}

	r.last = time.Now()
	r.note()
	ctx, cancel := context.WithCancel(t.Context())
	r.stop = cancel
	live := r.lease(liveServer)
	other := rand.New(rand.NewPCG(seed, 1))
	r.done.Go(func() { r.renew(ctx, live, other) })
	r.done.Go(func() { r.observe(ctx) })
	return r
}

// note updates the list of running nodes that the tablet servers use.
func (r *leaseRound) note() {
	nodes := make([]*Node, 0, len(r.nodes))
	for _, n := range r.nodes {
		nodes = append(nodes, n)
	}
	r.running.Store(&nodes)
}

// renew runs the tablet server that renews its lease.
func (r *leaseRound) renew(ctx context.Context, lease catalog.Lease, random *rand.Rand) {
	for ctx.Err() == nil {
		nodes := *r.running.Load()
		call, cancel := context.WithTimeout(ctx, 2*time.Second)
		lost, err := nodes[random.IntN(len(nodes))].KeepAlive(call, []catalog.Lease{lease})
		cancel()
		wait := leaseTTL / 3
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			wait = 100 * time.Millisecond
		case len(lost) > 0:
			r.t.Errorf("the live server lost its lease %s after the start: %v", time.Since(r.last), lost[0].Err)
			return
		default:
			r.renewed.Add(1)
		}

		select {
		case <-ctx.Done():
		case <-time.After(wait):
		}
	}
}

// observe measures when the silent server expires.
func (r *leaseRound) observe(ctx context.Context) {
	const step = 20 * time.Millisecond
	for ; ctx.Err() == nil; time.Sleep(step) {
		leads, ended := false, false
		for _, n := range *r.running.Load() {
			if n.Leads() && n != r.cut.Load() {
				leads = true
			}
			v, ok := n.fsm.State().Server(silentServer)
			if ok && !v.Live {
				ended = true
			}
		}

		r.mu.Lock()
		if ended {
			r.mu.ended = time.Since(r.last)
			r.mu.Unlock()
			return
		}
		if !leads {
			r.mu.leaderless += step
		}
		r.mu.Unlock()
	}
}

// finish stops the servers and checks when the silent one expired.
func (r *leaseRound) finish() {
	r.t.Helper()
	r.stop()
	r.done.Wait()
	if r.t.Failed() {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	r.t.Logf("the silent server expired after %s, including %s without a leader; %d renewals", r.mu.ended,
		r.mu.leaderless, r.renewed.Load())
	if most := leaseTTL*3/2 + r.mu.leaderless; r.mu.ended < leaseTTL || r.mu.ended > most {
		r.t.Errorf("the silent server expired %s after its last contact, want %s to %s", r.mu.ended, leaseTTL, most)
	}
	if r.renewed.Load() < 3 {
		r.t.Errorf("the live server renewed its lease only %d times", r.renewed.Load())
	}
	r.returnLate()
}

// returnLate simulates the silent server returning with its old lease. Every call must report
// that the lease has expired, and the server's record must not change.
func (r *leaseRound) returnLate() {
	r.t.Helper()
	old := r.lease(silentServer)
	lost, err := r.followers()[0].KeepAlive(r.timeout(5*time.Second), []catalog.Lease{
		old, r.lease(liveServer), {ID: 9, Incarnation: 1},
	})
	if err != nil || len(lost) != 2 || lost[0].Lease != old || !isCode(lost[0].Err, catalog.ErrSessionExpired) ||
		lost[1].Lease.ID != 9 {
		r.t.Errorf("late KeepAlive through a follower = %v, %v; want two lost leases", lost, err)
	}

	_, err = r.leader().Propose(r.timeout(5*time.Second), syscmd.AckDeletion{
		Server: old.ID, Incarnation: old.Incarnation, Objects: []syscmd.DeletionAck{{Table: 1}},
	})
	if !isCode(err, catalog.ErrSessionExpired) {
		r.t.Errorf("late command: err = %v, want %v", err, catalog.ErrSessionExpired)
	}
	if v, _ := r.leader().fsm.State().Server(silentServer); v.Live {
		r.t.Error("a late request revived an expired server")
	}
}

// A server that renews its lease never loses it. A silent server loses its lease after 1 to 1.5
// times its TTL, excluding any time without a leader. This holds even though the leader fails every
// three seconds.
func TestNode_Leases(t *testing.T) {
	testkit.Slow(t)
	for _, s := range []struct {
		name   string
		befall func(r *leaseRound, leader string)
	}{
		{"transfer", func(r *leaseRound, leader string) {
			if err := r.nodes[leader].TransferLeadership(r.timeout(2*time.Second), ""); err != nil {
				r.t.Logf("transfer: %v", err)
			}
		}},
		{"kill", func(r *leaseRound, leader string) {
			r.kill(leader)
			r.note()
			r.leader()
			r.start(leader)
			r.note()
		}},
		{"cut", func(r *leaseRound, leader string) {
			r.cut.Store(r.nodes[leader])
			r.isolate(leader)
			time.Sleep(time.Duration(r.random.IntN(2500)) * time.Millisecond)
			r.net.HealAll()
			r.cut.Store(nil)
		}},
		{"no quorum for a minute", func(r *leaseRound, _ string) {
			if time.Since(r.last) > leaseTTL {
				return // only once per round
			}
			for id := range r.peers {
				r.isolate(id)
			}
			time.Sleep(time.Minute)
			r.net.HealAll()
		}},
		{"all machines suspended", func(r *leaseRound, _ string) { r.clock.pause(time.Minute) }},
	} {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel() // each bubble has its own clock
			for range roundsOf(t, 2) {
				synctest.Test(t, func(t *testing.T) {
					r := newLeaseRound(t)
					time.Sleep(time.Duration(r.random.IntN(3000)) * time.Millisecond)
					for range 10 {
						next := time.Now().Add(3 * time.Second)
						s.befall(r, r.leader().cfg.ID)
						time.Sleep(time.Until(next))
					}
					r.finish()
				})
			}
		})
	}
}

// A renewal reads its result from the node's own state. A call that has started on the leader is not canceled when
// that node steps down and stops serving.
func TestNode_RenewalEndsWhenNodeStopsServing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var delays sync.Map
		c := newDelayedCluster(t, 3, &delays)
		slow := c.followers()[0]
		c.converge()

		delays.Store(slow.cfg.ID, time.Minute)
		start := time.Now()
		err := slow.RenewClient(c.timeout(time.Minute), 1)
		if took := time.Since(start); err == nil || took > 3*time.Second {
			t.Errorf("RenewClient returned %v after %s, want an error within 3s", err, took)
		}
	})
}
