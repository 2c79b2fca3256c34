package raftnet

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A node catches up soon after it returns, no matter how long it was unreachable. The library's own
// backoff between appends would have grown to ten seconds.
func TestTransport_BackAfterLongAbsence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{raft: func(conf *raft.Config) { conf.CommitTimeout = 50 * time.Millisecond }})
		l := c.leader()
		away := c.others(l)[0]
		for round := range 4 { // each round ends at a different point in the backoff
			c.isolate(away)
			time.Sleep(time.Minute + time.Duration(round)*3*time.Second)
			if err := l.raft.Apply([]byte("x"), time.Second).Error(); err != nil {
				t.Fatal(err)
			}

			back := time.Now()
			c.net.HealAll()
			poller.Await(t, "the node catches up", func() bool { return away.raft.AppliedIndex() >= l.raft.AppliedIndex() })

			// A message that was in flight when the network healed may have to time out first, and
			// the next heartbeat is sent up to half a heartbeat timeout later.
			if took := time.Since(back); took > 3*time.Second {
				t.Errorf("round %d: the node caught up too late, %s after it returned", round, took)
			}
		}
		c.close()
	})
}

// awaitReachable returns when the node responds again, or fails when the message is no longer
// needed.
func TestTransport_AwaitReachable(t *testing.T) {
	const term = 7
	tests := []struct {
		name  string
		then  func(*Transport, *fakeRaft) // changes the state, if set
		waits bool                        // whether the call blocks until the node responds
		fails bool
	}{
		{"nothing", func(*Transport, *fakeRaft) {}, true, false},
		{"another term", func(_ *Transport, s *fakeRaft) { s.term++ }, false, true},
		{"no longer the leader", func(_ *Transport, s *fakeRaft) { s.leader = "" }, false, true},
		{"removed", func(_ *Transport, s *fakeRaft) { s.members = nil }, false, true},
		{"outbound blocked", func(tr *Transport, _ *fakeRaft) { tr.BlockOutbound(true) }, false, true},
		{"transport closed", func(tr *Transport, _ *fakeRaft) { tr.stop() }, false, true},
		{"lost in another term only", func(tr *Transport, _ *fakeRaft) {
			tr.reachability.set(idOf("n2"), term-1, true)
		}, false, false},
		{"other node lost", func(tr *Transport, _ *fakeRaft) {
			tr.reachability.set(idOf("n3"), term, true)
			tr.reachability.set(idOf("n2"), term, false)
		}, false, false},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1, clusterOptions{})
				tr := c.nodes[0].trans
				s := fakeRaft{role: raft.Leader, term: term, leader: "n1", members: []string{"n1", "n2", "n3"}}
				tr.SetRaft(s)
				tr.reachability.set(idOf("n2"), term, true)
				done := make(chan error, 1)
				go func() { done <- tr.awaitReachable(idOf("n2"), term) }()
				synctest.Wait()
				tt.then(tr, &s)
				tr.SetRaft(s)
				time.Sleep(time.Second)
				synctest.Wait()
				select {
				case err := <-done:
					if tt.waits || tt.fails != (err != nil) {
						t.Errorf("awaitReachable returned unexpectedly with %v", err)
					}
				default:
					if !tt.waits {
						t.Error("awaitReachable is still waiting, want it to have returned")
					}
					tr.reachability.set(idOf("n2"), term, false)
					if err := <-done; err != nil {
						t.Error(err)
					}
				}
				c.close()
			})
		})
	}
}

// dialCounter counts how often a directory is resolved for dialing.
type dialCounter struct {
	anyNode
	directory string
	n         atomic.Int64
}

func (d *dialCounter) Resolve(directory string) (string, bool) {
	if directory == d.directory {
		d.n.Add(1)
	}
	return d.anyNode.Resolve(directory)
}

// Replication to an unresponsive node stops when the node is removed, so that it is not dialed
// indefinitely.
func TestTransport_RemovedWhileUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		away := c.others(l)[0]
		tried := &dialCounter{directory: dirOf(away.id)}
		l.mux.cfg.Resolver = tried
		c.isolate(away)
		time.Sleep(5 * time.Second)
		if err := l.raft.RemoveServer(idOf(away.id), 0, 0).Error(); err != nil {
			t.Fatal(err)
		}

		time.Sleep(5 * time.Second)
		before := tried.n.Load()
		if before == 0 {
			t.Error("the node was not dialed while it was a member")
		}

		time.Sleep(20 * time.Second)
		if more := tried.n.Load() - before; more != 0 {
			t.Errorf("the node was dialed %d times after its removal", more)
		}
		c.close()
	})
}
