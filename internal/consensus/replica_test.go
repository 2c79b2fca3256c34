package consensus

import (
	"fmt"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// Replicas with a minimal state machine agree on a log, even after all of them restart.
func TestReplica_AgreesOnALog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		for round := range 3 {
			l := c.leader()
			for i := range 10 {
				if err := propose(l, fmt.Sprint(round, "-", i), time.Second); err != nil {
					t.Fatal(err)
				}
			}

			if got := c.awaitConvergence(); len(got) != 10*(round+1) {
				t.Fatalf("replicas have %d entries after %d rounds, want 10 per round", len(got), round+1)
			}

			var waits []func()
			for id := range c.initial {
				c.stop(id)
			}

			for id := range c.initial {
				waits = append(waits, c.start(id, id))
			}

			for _, wait := range waits {
				wait()
			}
		}
	})
}

// replace moves a node to a new machine using the documented procedure: remove it, start it with a
// new directory at another address, add it, and promote it.
func (c *cluster) replace(l *Replica, id, host string) {
	c.t.Helper()
	if err := l.RemoveMember(id); err != nil {
		c.t.Fatal(err)
	}
	c.add(l, id, host)
}

func (c *cluster) add(l *Replica, id, host string) {
	c.t.Helper()
	wait := c.start(id, host)
	time.Sleep(time.Second)
	if err := l.AddMember(c.t.Context(), id, host+":7001"); err != nil {
		c.t.Fatal(err)
	}
	wait()
	time.Sleep(time.Second)
	if err := l.PromoteMember(id); err != nil {
		c.t.Fatal(err)
	}
}

// A machine is lost, its node is replaced under the same ID, and the lost machine returns. The lost
// machine must never vote again, even for a member that has restarted and cannot reach any other
// node.
func TestReplica_ReplacedMachineComesBack(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		if err := propose(l, "first", time.Second); err != nil {
			t.Fatal(err)
		}

		c.awaitConvergence()
		var others []string
		for id := range c.initial {
			if id != l.cfg.ID {
				others = append(others, id)
			}
		}

		other, lost := others[0], others[1]
		c.partition([]string{lost}, []string{l.cfg.ID, other, "new"})
		c.replace(l, lost, "new")
		if err := propose(l, "together", time.Second); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		c.partition([]string{l.cfg.ID, "new"}, []string{other, lost})
		c.stop(other)
		c.start(other, other)()
		c.net.Heal(other, lost)
		time.Sleep(10 * time.Second)
		for _, host := range []string{other, lost} {
			if err := propose(c.replicas[host], "forked", time.Second); err == nil {
				t.Errorf("%s acknowledged an entry without a quorum", host)
			}
		}

		if err := propose(c.leader(l.cfg.ID, "new"), "kept", time.Second); err != nil {
			t.Errorf("the majority did not accept an entry: %v", err)
		}

		c.net.HealAll()
		back := c.replicas[lost]
		c.until("the lost machine knows that it was removed", func() bool {
			list := back.Conditions()
			return len(list) == 1 && list[0].Code == "REMOVED"
		})

		c.stop(lost)
		c.awaitConvergence()
	})
}

// A new machine replaces a removed machine while a partitioned member still lists the removed one.
// The new machine waits to be added, because the newer configuration takes precedence.
func TestReplica_ReplacedWhileMemberBehind(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 4, nil)
		l := c.leader()
		var others []string
		for id := range c.initial {
			if id != l.cfg.ID {
				others = append(others, id)
			}
		}
		lost, behind := others[0], others[1]
		c.stop(lost)
		c.partition([]string{behind}, []string{l.cfg.ID, others[2]})
		c.replace(l, lost, "new")
	})
}

// Every initial member is replaced by a node with a different ID, and then all nodes restart before
// the first snapshot. They must find each other.
func TestReplica_AllReplacedAllRestarted(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		for i, old := range []string{"n1", "n2", "n3"} {
			id := fmt.Sprintf("n%d", i+4)
			c.add(c.leader(), id, id)
			if c.leader().cfg.ID == old {
				if err := c.leader().TransferLeadership(t.Context(), id); err != nil {
					t.Fatal(err)
				}
			}
			if err := c.leader().RemoveMember(old); err != nil {
				t.Fatal(err)
			}
			c.stop(old)
		}

		if err := propose(c.leader(), "kept", time.Second); err != nil {
			t.Fatal(err)
		}

		c.awaitConvergence()
		ids := []string{"n4", "n5", "n6"}
		for _, id := range ids {
			c.stop(id)
		}

		for _, id := range ids {
			c.start(id, id)()
		}

		if err := propose(c.leader(), "after", time.Second); err != nil {
			t.Fatal(err)
		}
		c.awaitConvergence()
	})
}

// A node restarts with its directory at a new address that no other node knows.
func TestReplica_NewAddress(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		if err := propose(l, "first", time.Second); err != nil {
			t.Fatal(err)
		}

		c.awaitConvergence()
		moved := "n1"
		if l.cfg.ID == moved {
			moved = "n2"
		}

		c.stop(moved)
		before := c.tune
		c.tune = func(cfg *Config) {
			before(cfg)
			cfg.MovedFrom = cfg.ID + ":7001"
			cfg.Listen = "elsewhere:7001"
			cfg.Advertise = "elsewhere:7001"
			cfg.Network = c.net.Host("elsewhere")
		}

		c.start(moved, moved)()
		if err := propose(c.leader(), "second", time.Second); err != nil {
			t.Fatal(err)
		}
		c.awaitConvergence()

		r := c.replicas[moved]
		if got := r.Address(Member{ID: moved, Directory: r.DirectoryID()}); got != "elsewhere:7001" {
			t.Errorf("%s lists itself at %s, want its new address", moved, got)
		}
	})
}

// A node is added, and all other nodes immediately restart at new addresses. Only the leader knew
// the new node's address, and the new node does not know yet that it was added.
func TestReplica_AllMoveAfterAdd(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		wait := c.start("n4", "n4")
		time.Sleep(time.Second)
		if err := c.leader().AddMember(t.Context(), "n4", "n4:7001"); err != nil {
			t.Fatal(err)
		}

		c.partition([]string{"n4"}, []string{"n1", "n2", "n3"})
		for id := range c.initial {
			c.stop(id)
		}

		moved := map[string]string{}
		for id := range c.initial {
			moved[id] = "new-" + id + ":7001"
		}

		c.tune = func(cfg *Config) {
			cfg.Listen = moved[cfg.ID]
			cfg.Advertise = moved[cfg.ID]
			cfg.MovedFrom = cfg.ID + ":7001"
			cfg.Network = c.net.Host("new-" + cfg.ID)
			cfg.InitialCluster = moved // these nodes are configured with the new addresses, but n4 is not
		}
		for id := range c.initial {
			defer c.start(id, id)()
		}

		wait()
		c.until("n4 has a leader again", func() bool {
			return c.replicas["n4"].Leader() != "" && c.replicas["n4"].Status().Role == "follower"
		})
	})
}

// All nodes restart at new addresses while a node that has just joined has no entries yet. No other
// node can find the new node. The new node knows no members, so it must find the other nodes
// through its configuration.
func TestReplica_AllMoveBeforeFirstEntry(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 3)
		wait := c.start("n4", "n4")
		time.Sleep(time.Second)
		c.net.Delay(l.cfg.ID, "n4", 300*time.Millisecond) // n4 learns that it was added before it receives an entry
		if err := l.AddMember(t.Context(), "n4", "n4:7001"); err != nil {
			t.Fatal(err)
		}

		wait()
		moved := map[string]string{}
		for id := range c.initial {
			moved[id] = "new-" + id + ":7001"
		}

		c.tune = func(cfg *Config) {
			cfg.MovedFrom = cfg.ID + ":7001"
			host := "new-" + cfg.ID
			cfg.Listen = host + ":7001"
			cfg.Advertise = host + ":7001"
			cfg.Network = c.net.Host(host)
			cfg.InitialCluster = moved
		}
		hosts := []string{"n4", "n1", "n2", "n3"}
		for _, id := range hosts {
			c.stop(id)
		}

		var opening []func()
		for _, id := range hosts {
			opening = append(opening, c.start(id, id))
		}

		for _, wait := range opening {
			wait()
		}
		c.until("n4 follows", func() bool { return c.replicas["n4"].Status().Last > 0 })
	})
}

// A node that has just joined restarts at a new address before it has any entries. The other nodes
// know only its old address, and it knows only the nodes that it has contacted.
func TestReplica_NewAddressBeforeFirstEntry(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 3)
		wait := c.start("n4", "n4")
		time.Sleep(time.Second)
		c.net.Delay(l.cfg.ID, "n4", 300*time.Millisecond) // n4 learns that it was added before it receives an entry
		if err := l.AddMember(t.Context(), "n4", "n4:7001"); err != nil {
			t.Fatal(err)
		}

		wait()
		c.stop("n4")
		c.net.Delay(l.cfg.ID, "n4", 0)
		before := c.tune
		c.tune = func(cfg *Config) {
			before(cfg)
			cfg.MovedFrom = cfg.ID + ":7001"
			cfg.Listen = "elsewhere:7001"
			cfg.Advertise = "elsewhere:7001"
			cfg.Network = c.net.Host("elsewhere")
		}

		c.start("n4", "n4")()
		c.awaitConvergence()
	})
}
