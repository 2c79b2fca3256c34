package raftnet

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A node has the whole log soon after it is back, however long it was away. Raft's own
// pause between two appends would have grown to ten seconds.
func TestTransport_BackAfterLongAbsence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{raft: func(conf *raft.Config) { conf.CommitTimeout = 50 * time.Millisecond }})
		l := c.leader()
		away := c.others(l)[0]
		for round := range 4 { // each round ends at another moment of raft's pause
			c.isolate(away)
			time.Sleep(time.Minute + time.Duration(round)*3*time.Second)
			if err := l.raft.Apply([]byte("x"), time.Second).Error(); err != nil {
				t.Fatal(err)
			}
			back := time.Now()
			c.net.HealAll()
			await(t, "the log", func() bool { return away.raft.AppliedIndex() >= l.raft.AppliedIndex() })
			// A message that was under way when the network healed may first time out,
			// and the next heartbeat is sent up to half a heartbeat timeout later.
			if took := time.Since(back); took > 3*time.Second {
				t.Errorf("round %d: it had the log %s after it was back", round, took)
			}
		}
		c.close()
	})
}

// awaitReach returns when the node answers again, or with an error when the message is
// no longer needed.
func TestTransport_AwaitReach(t *testing.T) {
	const term = 7
	tests := []struct {
		name  string
		then  func(*Transport, *fakeRaft) // changes the state, if set
		waits bool                        // until the node answers
		fails bool
	}{
		{"nothing", func(*Transport, *fakeRaft) {}, true, false},
		{"another term", func(_ *Transport, s *fakeRaft) { s.term++ }, false, true},
		{"no leader any more", func(_ *Transport, s *fakeRaft) { s.leader = "" }, false, true},
		{"removed", func(_ *Transport, s *fakeRaft) { s.members = nil }, false, true},
		{"gate closed", func(tr *Transport, _ *fakeRaft) { tr.BlockOutbound(true) }, false, true},
		{"transport closed", func(tr *Transport, _ *fakeRaft) { tr.stop() }, false, true},
		{"lost in another term only", func(tr *Transport, _ *fakeRaft) { tr.reach.set(idOf("n2"), term-1, true) }, false, false},
		{"other node lost", func(tr *Transport, _ *fakeRaft) {
			tr.reach.set(idOf("n3"), term, true)
			tr.reach.set(idOf("n2"), term, false)
		}, false, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1, clusterOptions{})
				tr := c.nodes[0].trans
				s := fakeRaft{role: raft.Leader, term: term, leader: "n1", members: []string{"n1", "n2", "n3"}}
				tr.SetRaft(s)
				tr.reach.set(idOf("n2"), term, true)
				done := make(chan error, 1)
				go func() { done <- tr.awaitReach(idOf("n2"), term) }()
				synctest.Wait()
				tt.then(tr, &s)
				tr.SetRaft(s)
				time.Sleep(time.Second)
				synctest.Wait()
				select {
				case err := <-done:
					if tt.waits || tt.fails != (err != nil) {
						t.Errorf("ended with %v", err)
					}
				default:
					if !tt.waits {
						t.Error("goes on waiting")
					}
					tr.reach.set(idOf("n2"), term, false)
					if err := <-done; err != nil {
						t.Error(err)
					}
				}
				c.close()
			})
		})
	}
}

// dials counts how often a directory is resolved in order to dial it.
type dials struct {
	anyNode
	directory string
	n         atomic.Int64
}

func (d *dials) Resolve(directory string) (string, bool) {
	if directory == d.directory {
		d.n.Add(1)
	}
	return d.anyNode.Resolve(directory)
}

// The replication to a node that never answers ends when the node is removed, so that
// messages are not sent to it indefinitely.
func TestTransport_RemovedWhileAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		away := c.others(l)[0]
		tried := &dials{directory: dirOf(away.id)}
		l.mux.cfg.Resolver = tried
		c.isolate(away)
		time.Sleep(5 * time.Second)
		if err := l.raft.RemoveServer(idOf(away.id), 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		before := tried.n.Load()
		if before == 0 {
			t.Error("it was not dialled while it was a member")
		}
		time.Sleep(20 * time.Second)
		if more := tried.n.Load() - before; more != 0 {
			t.Errorf("it was dialled %d times after it was removed", more)
		}
		c.close()
	})
}
