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

// When the leader's process exits, a node that has every entry becomes leader within milliseconds.
// This holds even if other nodes are missing entries or two of five nodes are down.
func TestNode_DeadLeaderReplacedImmediately(t *testing.T) {
	testkit.FullOnly(t)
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
