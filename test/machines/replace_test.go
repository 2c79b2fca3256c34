package machines

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

// A repeated call must find the address and the role of a node that the interrupted one has removed. It said that the
// address was unknown, removed a replacement that was still starting, and rejected one that was running.
func TestReplaceMachine_ResumesAfterEachStep(t *testing.T) {
	add := func(c *cluster, a *admin.Admin) {
		c.Restart("n2")
		c.check(a.AddMember(c.within(time.Minute), "n2", "n2:7601"))
	}
	laterSteps := map[string]func(*cluster, *admin.Admin){
		"removed": func(c *cluster, _ *admin.Admin) { c.Restart("n2") },
		"added":   add,
		"added, and lost too": func(c *cluster, a *admin.Admin) {
			add(c, a)
			time.Sleep(ttl)
			c.interruptAfterRemoval(admin.Machine{Node: "n2", NodeOnly: true})
			c.Restart("n2")
		},
		"promoted": func(c *cluster, a *admin.Admin) {
			add(c, a)
			c.check(a.PromoteMember(c.within(time.Minute), "n2"))
		},
	}

	for name, step := range laterSteps {
		for kind, m := range map[string]admin.Machine{"node": {Node: "n2", NodeOnly: true}, "machine": {Node: "n2", Server: machine(2).Server}} {
			t.Run(kind+" "+name, func(t *testing.T) {
				if kind == "machine" || name != "added" {
					testkit.Slow(t)
				}
				synctest.Test(t, func(t *testing.T) {
					c := startCluster(t, 3)
					a := c.interruptAfterRemoval(m)
					step(c, a)

					a.Progress = func(message string) {
						if strings.HasPrefix(message, "removed") {
							t.Errorf("the repeated call has %s", message)
						}
					}
					c.check(a.ReplaceMachine(c.within(time.Minute), m, m))
					c.expectMachines(1, 2, 3)

					_, _, err := c.Client().Get(t.Context(), "stave/replacements/n2")
					if !errors.Is(err, catalog.ErrKeyNotExist) {
						t.Errorf("reading the record of the replacement returned %v, want that it does not exist", err)
					}
				})
			})
		}
	}
}

// interruptAfterRemoval wipes a machine, and interrupts its replacement once the old node is no longer a member.
func (c *cluster) interruptAfterRemoval(m admin.Machine) *admin.Admin {
	c.Wipe(m.Node)
	ctx, interrupt := context.WithCancel(c.within(time.Minute))
	a := admin.New(c.Client())
	a.Progress = func(message string) {
		if strings.HasPrefix(message, "removed the old node") {
			interrupt()
		}
	}
	expectError(c.t, a.ReplaceMachine(ctx, m, m), "add "+m.Node)
	return admin.New(c.Client())
}

func TestReplaceMachine_ResumesAsNonVoter(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		node := admin.Machine{Node: "n2", NodeOnly: true}
		c.Wipe("n2")
		a := admin.New(c.Client())
		err := a.ReplaceMachine(c.within(10*time.Second), node, admin.Machine{Node: "n2", NonVoter: true})
		expectError(t, err, "add n2")
		c.Restart("n2")
		c.check(a.ReplaceMachine(c.within(time.Minute), node, node))

		// Only the cluster knows the role of the node that is replaced this time.
		a = c.interruptAfterRemoval(node)
		c.Restart("n2")
		c.check(a.ReplaceMachine(c.within(time.Minute), node, node))

		members := testkit.Must(a.Members(t.Context()))(t)
		if members[1].ID != "n2" || members[1].Voter {
			t.Errorf("the members are %+v, want n2 as a non-voter", members)
		}
	})
}

// Such a cluster rejects the key that records the replacement.
func TestReplaceMachine_AwaitsRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{t: t}
		c.awaitRestore.Store(true)
		c.Cluster = stavetest.NewEmbeddedCluster(t, 3, c.program)
		c.WaitReady()
		time.Sleep(ttl)

		node := admin.Machine{Node: "n2", RaftAddr: "n2:7601"}
		a := c.interruptAfterRemoval(node)
		c.Restart("n2")
		c.check(a.ReplaceMachine(c.within(time.Minute), node, node))
	})
}

// The wait for the new node is an ordinary step, but it suggested a recovery from the loss of the quorum.
func TestReplaceMachine_SuggestsRecoveryOnlyWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		var messages []string
		a := admin.New(c.Client())
		a.Progress = func(message string) { messages = append(messages, message) }
		reports := func(text string) bool {
			return slices.ContainsFunc(messages, func(message string) bool { return strings.Contains(message, text) })
		}

		c.Wipe("n2")
		node := admin.Machine{Node: "n2", NodeOnly: true}
		expectError(t, a.ReplaceMachine(c.within(40*time.Second), node, node), "add n2")
		if !reports("waiting to add n2") || reports("stave recover") {
			t.Errorf("with a quorum, the messages are %q", messages)
		}

		c.Crash("n3")
		expectError(t, a.ReplaceMachine(c.within(40*time.Second), node, node), "read the members")
		if !reports("stave recover") {
			t.Errorf("without a quorum, the messages are %q", messages)
		}
	})
}
