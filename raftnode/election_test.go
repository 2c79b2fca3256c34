package raftnode

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A lost leader is always replaced within two heartbeat timeouts. Unmodified, hashicorp/raft needs
// up to three timeouts for a follower to notice the loss, and more if the first candidate is
// rejected. The two-timeout limit also applies if the heartbeat timeout is longer than the message
// timeout, or if only one follower has the last entry. With five nodes, two candidates may split
// the vote, so a few rounds may exceed the limit.
func TestNode_LostLeaderReplacedInTime(t *testing.T) {
	testkit.Slow(t)
	for _, tt := range []struct {
		name      string
		size      int
		heartbeat time.Duration
		ahead     bool // one follower has one more entry than the others
		late      int  // how many of the 20 rounds may exceed the limit
	}{
		{"3 nodes", 3, 0, false, 0},
		{"3 nodes, one ahead", 3, 0, true, 0},
		{"3 nodes, one ahead, long timeouts", 3, 6 * time.Second, true, 0},
		{"5 nodes", 5, 0, false, 3},
		{"5 nodes, one ahead", 5, 0, true, 3},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, tt.size, func(cfg *Config) { cfg.HeartbeatTimeout = tt.heartbeat })
				var late []string
				for round := range 20 {
					l := c.leader()
					c.converge()
					if tt.ahead {
						for _, f := range c.followers()[1:] {
							c.net.CutBoth(l.cfg.ID, f.cfg.ID)
						}
						go func() { _, _ = l.Propose(c.timeout(time.Second), catalog.PutKV{Key: fmt.Sprint(round)}) }()
						time.Sleep(10 * time.Millisecond)
					}

					cut := time.Now()
					c.isolate(l.cfg.ID)
					next := c.leaderExcept(l.cfg.ID)
					took := time.Since(cut)
					if took < l.cfg.HeartbeatTimeout/2 {
						t.Errorf("round %d: %s became leader too early, %s after %s was partitioned", round, next.cfg.ID, took, l.cfg.ID)
					}
					if took > 2*l.cfg.HeartbeatTimeout {
						late = append(late, fmt.Sprintf("round %d: %s became leader %s after %s was partitioned", round,
							next.cfg.ID, took, l.cfg.ID))
					}

					c.net.HealAll()
					c.until("the old leader steps down", func() bool { return l.role.currentLeadership() == nil })
				}

				if len(late) > tt.late {
					t.Errorf("%d rounds of 20 took longer than two heartbeat timeouts, want at most %d: %q", len(late), tt.late, late)
				}
			})
		})
	}
}

// The leader remains leader if its followers respond slowly but within the timeout. A busy machine
// must not cause an election.
func TestNode_SlowResponsesCauseNoElection(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.converge()
		term := l.Status().Term
		for a := range c.peers {
			for b := range c.peers {
				c.net.Delay(a, b, 150*time.Millisecond)
			}
		}

		time.Sleep(time.Minute)
		if got := l.Status().Term; got != term || l.role.currentLeadership() == nil {
			t.Errorf("term changed from %d to %d while responses took 300ms", term, got)
		}
	})
}

// When the leader's process exits, a node that has every entry becomes leader within milliseconds.
// This holds even if other nodes are missing entries or two of five nodes are down.
func TestNode_DeadLeaderReplacedImmediately(t *testing.T) {
	testkit.Slow(t)
	const soon = 100 * time.Millisecond
	for _, size := range []int{3, 5} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, size, withCertificates(t, size, 100*time.Hour))
				for round := range 12 {
					l := c.leader()
					if round%3 != 0 { // in every third round, the previously killed node has only just restarted
						c.converge()
					}

					ahead := c.followers()[round%(size-1)]
					for _, f := range c.followers() {
						if f != ahead && round%2 == 0 {
							c.net.Cut(l.cfg.ID, f.cfg.ID)
						}
					}

					go func() { _, _ = l.Propose(c.timeout(time.Second), catalog.PutKV{Key: fmt.Sprint(round)}) }()
					time.Sleep(10 * time.Millisecond)
					c.net.HealAll()
					killed := time.Now()
					c.net.Crash(l.cfg.ID)
					next := c.leaderExcept(l.cfg.ID)
					if took := time.Since(killed); took > soon {
						t.Errorf("round %d: %s became leader %s after %s exited, want at most %s", round, next.cfg.ID,
							took, l.cfg.ID, soon)
					}

					c.stop(l.cfg.ID)
					c.start(l.cfg.ID)
				}
			})
		})
	}
}

// Broken connections do not cause an election while the leader's process is running.
func TestNode_LostConnectionsCauseNoElection(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.converge()
		term := l.Status().Term
		for range 20 {
			for _, f := range c.followers() {
				c.net.Reset(l.cfg.ID, f.cfg.ID)
			}
			time.Sleep(300 * time.Millisecond)
		}

		if got := l.Status().Term; got != term || l.role.currentLeadership() == nil {
			t.Errorf("term changed from %d to %d after connections were lost", term, got)
		}
	})
}

// firewalledNetwork is a network whose listeners can refuse new connections while existing
// connections stay open, as if a firewall had been enabled.
type firewalledNetwork struct {
	Network
	listeners []net.Listener
}

func (n *firewalledNetwork) Listen(addr string) (net.Listener, error) {
	l, err := n.Network.Listen(addr)
	n.listeners = append(n.listeners, l)
	return l, err
}

// A leader that is still sending heartbeats is not replaced, even if its port refuses new
// connections and one follower has lost its connection. It is replaced once no follower can call it,
// because none of them could read or forward a write.
func TestNode_ClosedPortCausesNoElection(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		ports := map[string]*firewalledNetwork{}
		var mu sync.Mutex
		c := newCluster(t, 3, func(cfg *Config) {
			mu.Lock()
			defer mu.Unlock()
			n := &firewalledNetwork{Network: cfg.Network}
			ports[cfg.ID] = n
			cfg.Network = n
		})

		l := c.leader()
		c.converge()
		time.Sleep(time.Second) // until both followers have called the leader
		term := l.Status().Term
		for _, port := range ports[l.cfg.ID].listeners {
			mustDo(t, port.Close())
		}

		followers := c.followers()
		for range 20 {
			c.net.Reset(l.cfg.ID, followers[0].cfg.ID)
			time.Sleep(300 * time.Millisecond)
		}

		if got := l.Status().Term; got != term || l.role.currentLeadership() == nil {
			t.Errorf("term changed from %d to %d after connections were lost", term, got)
		}

		c.net.Reset(l.cfg.ID, followers[1].cfg.ID)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if _, err := followers[1].Read(ctx, Linearizable); err != nil {
			t.Errorf("read after both followers lost their connections: %v", err)
		}
	})
}

// withCertificates issues a certificate for each node and returns an option that configures
// the nodes to use them.
func withCertificates(t *testing.T, size int, valid time.Duration) func(*Config) {
	t.Helper()
	return using(t, issuer(t, size, valid))
}
