package consensus

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// grownAndWiped grows a cluster from n1, then stops n1 and deletes its directory.
func grownAndWiped(t *testing.T, others ...string) *cluster {
	c := newCluster(t, 1, nil)
	l := c.leader()
	for _, id := range others {
		opened := c.start(id, id)
		time.Sleep(time.Second)
		if err := l.AddMember(t.Context(), id, id+":7001"); err != nil {
			t.Fatal(err)
		}
		opened()
		c.write(l, id, 1)
		c.awaitConvergence()
		if err := l.PromoteMember(id); err != nil {
			t.Fatal(err)
		}
	}

	time.Sleep(time.Second)
	c.stop("n1")
	if err := os.RemoveAll(c.dir + "/n1"); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *cluster) wantRejected(id string) {
	c.t.Helper()
	r := New(c.config(id, id))
	defer r.Close()
	if err := r.Open(c.t.Context()); !errors.Is(err, ErrForgotten) || !strings.Contains(err.Error(), "join the cluster") {
		c.t.Errorf("Open: %v, want ErrForgotten with the advice to join", err)
	}
}

func TestReplica_WipedFounderDoesNotBootstrap(t *testing.T) {
	for name, tt := range map[string]struct {
		others    []string
		down, rtt time.Duration
	}{
		"immediately":      {others: []string{"n2", "n3"}},
		"after a minute":   {others: []string{"n2", "n3"}, down: time.Minute},
		"distant":          {others: []string{"n2", "n3"}, rtt: 600 * time.Millisecond},
		"without a leader": {others: []string{"n2"}, down: 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := grownAndWiped(t, tt.others...)
				for _, id := range tt.others {
					c.net.Delay(id, "n1", tt.rtt/2)
					c.net.Delay("n1", id, tt.rtt/2)
				}
				time.Sleep(tt.down)
				c.wantRejected("n1")
				c.partition([]string{"n1"}, tt.others)
				c.wantRejected("n1") // simulates a supervisor that restarts the node after its removal
			})
		})
	}
}

// A founder that was removed and wiped joins the cluster that is trying to add it again.
func TestReplica_ReplacedFounderJoins(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := grownAndWiped(t, "n2", "n3")
		l := c.leader("n2", "n3")
		c.write(l, "a", 1)
		old, _ := l.Member("n1")
		addr := l.Address(old)
		if err := l.RemoveMember("n1"); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Minute)
		opened := c.start("n1", "n1")
		c.until("n1 is added", func() bool { return l.AddMember(t.Context(), "n1", addr) == nil })
		opened()
		c.write(l, "b", 1)
		c.awaitConvergence()
	})
}

func TestReplica_DuplicateClusterStopsOnContact(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := grownAndWiped(t, "n2", "n3")
		c.partition([]string{"n1"}, []string{"n2", "n3"})
		c.start("n1", "n1")()
		duplicate := c.leader("n1")
		c.leader("n2", "n3")
		c.net.HealAll()
		c.until("the duplicate stops", func() bool { return errors.Is(duplicate.Err(), ErrForgotten) })
		c.stop("n1")
		c.wantRejected("n1")
		c.write(c.leader(), "a", 1)
	})
}

// After disaster recovery, a leftover node from the lost cluster must not stop the replacement
// cluster.
func TestReplica_LeftoverNodeDoesNotStopNewCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := grownAndWiped(t, "n2", "n3")
		c.stop("n2")
		c.stop("n3")
		c.start("n1", "n1")()
		c.start("n3", "n3")()
		time.Sleep(10 * time.Second)
		c.write(c.leader("n1"), "a", 1)
	})
}

// A cluster that was deliberately restored keeps running when the lost majority returns.
func TestReplica_SuccessorReportsOldCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := grownAndWiped(t, "n2", "n3")
		c.tune = func(cfg *Config) { cfg.MayBeSuccessor = func() bool { return true } }
		c.partition([]string{"n1"}, []string{"n2", "n3"})
		c.start("n1", "n1")()
		successor := c.leader("n1")
		c.net.HealAll()
		c.until("DUPLICATE_CLUSTER", func() bool {
			return strings.Contains(fmt.Sprint(successor.Conditions()), "DUPLICATE_CLUSTER")
		})

		c.write(successor, "a", 1)
		c.stop("n2")
		c.stop("n3")
		c.until("no conditions", func() bool { return len(successor.Conditions()) == 0 })
	})
}

// The other cluster's n1 is down, and its members were given this cluster's InitialCluster by mistake.
func TestReplica_MisconfiguredClusterDoesNotStopNamesake(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := grownAndWiped(t, "n2", "n3")
		c.tune = func(cfg *Config) { cfg.InitialCluster = map[string]string{"n1": "production:7001"} }
		c.start("n1", "production")()
		production := c.leader("production")

		for _, id := range []string{"n2", "n3"} {
			c.stop(id)
			c.start(id, id)()
		}
		time.Sleep(30 * time.Second)
		if err := production.Err(); err != nil {
			t.Fatalf("production has stopped: %v", err)
		}
		c.write(production, "a", 1)
	})
}

// A node that started alone reports the initial members that wait for it, but not after they were added and removed.
func TestReplica_IgnoredInitialMembers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		c.leader()
		c.stop("n1")
		c.initial = map[string]string{"n1": "n1:7001", "n2": "n2:7001"}
		c.start("n1", "n1")()
		added := c.start("n2", "n2")

		wantReport := func(when string, want bool) {
			t.Helper()
			time.Sleep(10 * time.Second)
			conditions := fmt.Sprint(c.leader("n1").Conditions())
			if strings.Contains(conditions, "n1, n2 are ignored") != want {
				t.Errorf("%s: the conditions are %s, want ignored members: %t", when, conditions, want)
			}
		}
		wantReport("while n2 waits", true)

		if err := c.leader().AddMember(t.Context(), "n2", "n2:7001"); err != nil {
			t.Fatal(err)
		}
		added()
		wantReport("after n2 was added", false)

		if err := c.leader().RemoveMember("n2"); err != nil {
			t.Fatal(err)
		}
		c.stop("n2")
		wantReport("after n2 was removed", false)

		c.stop("n1")
		c.start("n1", "n1")()
		wantReport("after a restart", false)
	})
}
