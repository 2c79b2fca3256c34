package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestIdleClientsOnlyPing(t *testing.T) {
	run(t, 10, func(_ *testing.T, f *fleet) {
		f.watchAll()
		time.Sleep(time.Second)

		f.messages.Store(0)
		time.Sleep(30 * time.Second)
		f.wantPerClient("messages in 30 s", f.messages.Load(), 3)
		f.wantPerClient("dials", f.dials.Load(), 0)
	})
}

// event is something that happens to a cluster. It returns once the nodes are back.
type event struct {
	happen func(*fleet)
	// dials is the limit for each client.
	dials float64
}

var events = map[string]event{
	"leadership transfer": {happen: func(f *fleet) {
		leader := f.Server(f.Leader()).Node()
		testkit.NoError(f.t, leader.TransferLeadership(f.t.Context(), f.Followers()[0]))
	}},
	"leader pauses":   {happen: func(f *fleet) { f.pause(f.Leader()) }},
	"follower pauses": {happen: func(f *fleet) { f.pause(f.Followers()[0]) }},

	// Only the clients of that node need another one. They are a third on average.
	"leader crashes": {dials: 0.75, happen: func(f *fleet) { f.Kill(f.Leader()) }},
	"election takes long": {dials: 1.5, happen: func(f *fleet) {
		leader := f.Leader()
		followers := f.Followers()
		for _, id := range followers {
			f.Disk(id).SetSyncTime(1800 * time.Millisecond)
		}
		f.Kill(leader)

		time.Sleep(5 * time.Second)
		for _, id := range followers {
			f.Disk(id).SetSyncTime(0)
		}
	}},
	"leader is cut off": {dials: 0.75, happen: func(f *fleet) {
		leader := f.Leader()
		f.Network.SetPaused(leader, true)
		f.t.Cleanup(func() { f.Network.SetPaused(leader, false) })
		time.Sleep(3 * time.Second)
	}},

	"all nodes restart": {dials: 1, happen: func(f *fleet) {
		for _, id := range f.IDs() {
			f.Network.Crash(id)
		}
		for _, id := range f.IDs() {
			f.Kill(id)
		}
		time.Sleep(2 * time.Second)
		f.StartNodes(f.IDs()...)
	}},
}

func (f *fleet) pause(id string) {
	f.Network.SetPaused(id, true)
	time.Sleep(2 * time.Second)
	f.Network.SetPaused(id, false)
}

func TestEventsCauseLittleWork(t *testing.T) {
	testkit.Slow(t)
	const (
		interval = 2 * time.Second
		recovery = 5 * time.Second
	)
	for name, e := range events {
		t.Run(name, func(t *testing.T) {
			run(t, 30, func(t *testing.T, f *fleet) {
				f.watchAll()
				sessions := make([]*client.Session, len(f.clients))
				f.each(func(i int, c *client.Client) { sessions[i], _ = c.OpenSession(t.Context(), 10*time.Second) })

				var writes, failures atomic.Int64
				load, stop := context.WithCancel(t.Context())
				var writers sync.WaitGroup
				writers.Go(func() {
					f.each(func(i int, c *client.Client) {
						time.Sleep(interval * time.Duration(i) / time.Duration(len(f.clients)))
						for load.Err() == nil {
							ctx, cancel := context.WithTimeout(t.Context(), interval)
							writes.Add(1)
							if err := put(ctx, i, c); err != nil {
								failures.Add(1)
							}
							<-ctx.Done()
							cancel()
						}
					})
				})

				time.Sleep(interval)
				e.happen(f)
				time.Sleep(recovery)
				failures.Store(0)
				time.Sleep(2 * interval)
				stop()
				writers.Wait()

				f.wantPerClient("failures after the recovery", failures.Load(), 0)
				f.wantPerClient("dials", f.dials.Load(), e.dials)
				f.wantPerClient("cancellations", f.cancellations.Load()/3, 1)
				for i, s := range sessions {
					if err := s.Err(); err != nil {
						t.Errorf("the session of client %d was lost: %v", i, err)
					}
				}
			})
		})
	}
}

// Each call takes longer than a node may be silent.
func TestSlowResponsesCauseNoWork(t *testing.T) {
	get := func(ctx context.Context, _ int, c *client.Client) error {
		_, _, err := c.Get(ctx, "client/0")
		return err
	}
	for name, tc := range map[string]struct {
		setup    setup
		call     func(context.Context, int, *client.Client) error
		messages float64
	}{
		"write":                    {setup: plaintext, call: put, messages: 1},
		"read":                     {setup: plaintext, call: get, messages: 1},
		"write with TLS":           {setup: secured, call: put, messages: 1},
		"unbatched write with TLS": {setup: unbatched, call: put, messages: 2}, // gRPC may write the headers first
	} {
		t.Run(name, func(t *testing.T) {
			runWith(t, tc.setup, 10, func(t *testing.T, f *fleet) {
				const slowness = 7 * time.Second
				call := tc.call
				f.each(func(i int, c *client.Client) { testkit.NoError(t, call(t.Context(), i, c)) }) // opens the streams

				time.Sleep(time.Second) // until all nodes have applied those calls
				f.puts.Store(0)
				f.applyTime.Store(int64(slowness))
				var blocker sync.WaitGroup
				defer blocker.Wait()
				blocker.Go(func() { f.mustPut(t.Context(), 0, f.clients[0]) })
				for f.puts.Load() < 3 { // until all nodes are blocked
					time.Sleep(10 * time.Millisecond)
				}
				f.applyTime.Store(0)

				f.messages.Store(0)
				start := time.Now()
				f.each(func(i int, c *client.Client) {
					if err := call(t.Context(), i, c); err != nil {
						t.Errorf("client %d: %v", i, err)
					}
				})

				if took := time.Since(start); took < slowness/2 {
					t.Fatalf("the calls took %s, want about %s", took, slowness)
				}
				f.wantPerClient("messages", f.messages.Load(), tc.messages)
				f.wantPerClient("dials", f.dials.Load(), 0)
			})
		})
	}
}

// delayResponses delays everything that the nodes send to the clients, including handshakes and heartbeats.
func (f *fleet) delayResponses(d time.Duration) {
	for _, id := range f.IDs() {
		f.Network.Delay(id, "fleet", d)
	}
}

func (f *fleet) openSessions() {
	f.each(func(i int, c *client.Client) {
		time.Sleep(time.Duration(i) * 170 * time.Millisecond) // so that a fault meets every phase of the renewals
		if _, err := c.OpenSession(f.t.Context(), 10*time.Second); err != nil {
			f.t.Error(err)
		}
	})
}

// Once a renewal had timed out, its client bore less silence than the nodes' heartbeats need, and kept dialing.
func TestLateRenewalsCauseNoDials(t *testing.T) {
	run(t, 20, func(t *testing.T, f *fleet) {
		const stall = 25 * time.Second
		f.openSessions()
		f.delayResponses(800 * time.Millisecond)
		f.applyTime.Store(int64(stall))

		ctx, cancel := context.WithTimeout(t.Context(), 2*stall)
		defer cancel()
		f.mustPut(ctx, 0, f.clients[0])
		f.wantPerClient("dials", f.dials.Load(), 0)
	})
}

// Each client took its node for dead again at every call.
func TestStarvedNodesCauseFewDials(t *testing.T) {
	const (
		interval = 8 * time.Second
		calls    = 8
	)
	for name, hold := range map[string]func(*fleet){
		"nothing": func(*fleet) {}, "watches": (*fleet).watchAll, "sessions": (*fleet).openSessions,
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 10, func(t *testing.T, f *fleet) {
				hold(f)
				f.delayResponses(4 * time.Second)
				f.each(func(i int, c *client.Client) {
					for range calls {
						ctx, cancel := context.WithTimeout(t.Context(), interval)
						f.mustPut(ctx, i, c)
						<-ctx.Done()
						cancel()
					}
				})
				f.wantPerClient("dials", f.dials.Load(), 2)

				// One prompt response restores the usual failover.
				f.delayResponses(0)
				f.each(func(i int, c *client.Client) {
					time.Sleep(interval)
					f.mustPut(t.Context(), i, c)
				})
				paused := f.Followers()[0]
				f.Network.SetPaused(paused, true)
				defer f.Network.SetPaused(paused, false)
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				f.each(func(i int, c *client.Client) { f.mustPut(ctx, i, c) })
			})
		})
	}
}

// A pause that was shorter than the time between a client's calls held nothing back.
func TestOverloadShedsInfrequentCalls(t *testing.T) {
	const (
		clients  = 20
		interval = 4 * time.Second
		calls    = 5
	)
	run(t, clients, func(t *testing.T, f *fleet) {
		f.applyTime.Store(int64(calls * interval))
		var sent atomic.Int64
		f.each(func(i int, c *client.Client) {
			for range calls {
				ctx, cancel := context.WithTimeout(t.Context(), interval/2)
				if err := put(ctx, i, c); errors.Is(err, catalog.ErrOutcomeUnknown) {
					sent.Add(1)
				}
				cancel()
				time.Sleep(interval / 2)
			}
		})
		f.applyTime.Store(0)
		f.wantPerClient("writes that were sent", sent.Load(), calls-1)
	})
}

// The nodes rejected the renewals that were in flight, and each of their clients then sent another one, or dialed.
func TestElectionCostsNoRenewal(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		for range 20 {
			follower := f.Configs[f.Followers()[0]].APIAddr
			c := testkit.Must(client.New([]string{follower}, client.WithDialer(f.dial)))(t)
			defer c.Close()
			testkit.Must(c.OpenSession(t.Context(), 10*time.Second))(t)
			time.Sleep(170 * time.Millisecond)
		}

		count := func(during func()) int64 {
			end := time.After(10 * time.Second)
			f.messages.Store(0)
			during()
			<-end
			return f.messages.Load()
		}

		usual := count(func() {})
		withElection := count(func() {
			leader := f.Leader()
			for _, id := range f.IDs() {
				f.Network.CutBoth(leader, id)
			}
		})
		if withElection > usual {
			t.Errorf("the clients sent %d messages, want at most the usual %d", withElection, usual)
		}
	})
}

// A follower that is cut off from the other nodes keeps responding, and takes a while to notice.
func TestShortSessionsLeaveIsolatedFollower(t *testing.T) {
	const (
		phases  = 8
		stagger = 170 * time.Millisecond // so that the fault meets every phase of the renewals
	)
	run(t, 1, func(t *testing.T, f *fleet) {
		follower := f.Followers()[0]
		var locks []client.Lock
		var names []string
		for phase := range phases {
			for _, ttl := range []time.Duration{2 * time.Second, 4 * time.Second} {
				c := testkit.Must(client.New([]string{f.Configs[follower].APIAddr}, client.WithDialer(f.dial)))(t)
				defer c.Close()

				name := fmt.Sprint("ttl-", ttl, "-phase-", phase)
				session := testkit.Must(c.OpenSession(t.Context(), ttl))(t)
				locks = append(locks, testkit.Must(session.Lock(t.Context(), name))(t))
				names = append(names, name)
			}
			time.Sleep(stagger)
		}

		for _, id := range f.IDs() {
			f.Network.CutBoth(follower, id)
		}
		time.Sleep(10 * time.Second)
		for i, lock := range locks {
			if err := context.Cause(lock.Context()); err != nil {
				t.Errorf("%s: %v", names[i], err)
			}
		}
	})
}

// A cache expects a report every second, which a slow node must keep sending.
func TestSlowClusterKeepsItsCaches(t *testing.T) {
	run(t, 10, func(t *testing.T, f *fleet) {
		for _, c := range f.clients {
			cache := testkit.Must(c.OpenCache(t.Context(), "client/"))(t)
			defer cache.Close()
		}

		f.applyTime.Store(int64(9 * time.Second))
		f.mustPut(t.Context(), 0, f.clients[0])
		f.applyTime.Store(0)
		time.Sleep(10 * time.Second)
		f.wantPerClient("dials", f.dials.Load(), 0)
	})
}

// The clients call in a closed loop, and the cluster needs twice their timeout for one call of each.
func TestOverloadKeepsCompletingWork(t *testing.T) {
	testkit.Slow(t)
	const (
		clients  = 100
		timeout  = 250 * time.Millisecond
		capacity = 200 // writes per second
		warmUp   = 3 * time.Second
		duration = 8 * time.Second
	)
	run(t, clients, func(t *testing.T, f *fleet) {
		f.applyTime.Store(int64(time.Second / capacity))
		start := time.Now()
		var completed [duration/time.Second + 1]atomic.Int64
		f.each(func(i int, c *client.Client) {
			for time.Since(start) < duration {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				if err := put(ctx, i, c); err == nil {
					completed[time.Since(start)/time.Second].Add(1)
				}
				cancel()
			}
		})

		for second := warmUp / time.Second; second < duration/time.Second; second++ {
			if got := completed[second].Load(); got < capacity/2 {
				t.Errorf("%d writes completed in second %d, want at least %d", got, second, capacity/2)
			}
		}
		f.wantPerClient("dials", f.dials.Load(), 0)
	})
}
