package raftnode

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Unreachable voters are removed one at a time after the configured period, provided that other
// voters have replaced them. For each unreachable member, a message explains what will happen to
// that member.
func TestNextRemoval(t *testing.T) {
	voter := func(id string, unreachableFor time.Duration) memberView {
		return memberView{Member: consensus.Member{ID: id, Voter: true}, unreachableFor: unreachableFor}
	}
	const long = 11 * time.Minute
	three := []memberView{voter("n1", 0), voter("n2", 0), voter("n3", long)}
	four := append(slices.Clone(three), voter("n4", 0))
	for _, c := range []struct {
		name     string
		settings catalog.MemberSettings
		members  []memberView
		remove   string
		next     []string // a substring of each message
	}{
		{"all reachable", catalog.MemberSettings{Voters: 1}, []memberView{voter("n1", 0), voter("n2", 0)}, "", nil},
		{"removal disabled", catalog.MemberSettings{}, four, "", []string{
			"n3 has been unreachable for 11m0s and will not be removed automatically; if it is permanently lost, " +
				"run 'stave replace n3', or 'stave cluster remove n3'",
		}},
		{"no replacement", catalog.MemberSettings{Voters: 3}, three, "", []string{
			"n3 has been unreachable for 11m0s and will not be removed until 3 other voters are reachable (currently 2)",
		}},
		{"replaced", catalog.MemberSettings{Voters: 3}, four, "n3", []string{
			"n3 has been unreachable for 11m0s and is being removed",
		}},
		{"fewer voters required", catalog.MemberSettings{Voters: 2}, three, "n3", []string{"is being removed"}},
		{
			"replaced by a non-voter",
			catalog.MemberSettings{Voters: 3},
			append(slices.Clone(three), memberView{Member: consensus.Member{ID: "n4"}}), "",
			[]string{"(currently 2)"},
		},
		{
			"early",
			catalog.MemberSettings{Voters: 3},
			[]memberView{voter("n1", 0), voter("n2", 9*time.Minute), voter("n3", 0), voter("n4", 0)},
			"",
			[]string{"n2 has been unreachable for 9m0s and will be removed in 1m0s"},
		},
		{
			"custom RemoveAfter elapsed",
			catalog.MemberSettings{Voters: 3, RemoveAfter: 10_000},
			[]memberView{voter("n1", 0), voter("n2", 10*time.Second), voter("n3", 0), voter("n4", 0)},
			"n2",
			[]string{"is being removed"},
		},
		{
			"one at a time",
			catalog.MemberSettings{Voters: 3},
			[]memberView{voter("n1", long), voter("n2", long), voter("n3", 0), voter("n4", 0), voter("n5", 0)},
			"n1",
			[]string{
				"n1 has been unreachable for 11m0s and is being removed",
				"n2 has been unreachable for 11m0s and will be removed after n1",
			},
		},
		{
			"no quorum without it",
			catalog.MemberSettings{Voters: 1},
			[]memberView{voter("n1", 0), voter("n2", long), voter("n3", long)},
			"",
			[]string{
				"n2 has been unreachable for 11m0s and will not be removed until 2 other voters are reachable (currently 1)", "n3 ",
			},
		},
		{
			"non-voter",
			catalog.MemberSettings{Voters: 1},
			[]memberView{voter("n1", 0), {Member: consensus.Member{ID: "n2"}, unreachableFor: long}},
			"",
			[]string{
				"n2 has been unreachable for 11m0s and will not be removed automatically because it is a non-voter; " +
					"run 'stave cluster remove n2'",
			},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			remove, next := nextRemoval(c.settings, c.members)
			if remove != c.remove || len(next) != len(c.next) {
				t.Fatalf("got removal %q and messages %q, want %q and %q", remove, next, c.remove, c.next)
			}
			for i, want := range c.next {
				if !strings.Contains(next[i].Message, want) {
					t.Errorf("got message %q, want %q", next[i].Message, want)
				}
			}
		})
	}
}

// A voter's machine is lost. Once another node has replaced the voter, the leader removes the lost
// voter. Every node reports the pending removal in advance.
func TestNode_LostVoterRemoved(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.propose(c.leader(), catalog.SetMemberSettings{
			Voters: catalog.Some[uint32](3), RemoveAfter: catalog.Some(catalog.MinRemoveAfter),
		})

		nothing := func() bool { // the leader has polled the members and no change is pending
			l := c.leader()
			next := l.membership.outlook.Load()
			return next != nil && len(next.Next) == 0 && len(l.NextChanges(t.Context())) == 0
		}
		c.until("all members are announced", nothing)
		lost := c.followers()[0].cfg.ID
		c.stop(lost)
		time.Sleep(20 * time.Second)
		for id, n := range c.nodes {
			if next := n.NextChanges(t.Context()); len(next) != 1 ||
				!strings.HasPrefix(next[0].Message, lost+" has been unreachable for") ||
				!strings.Contains(next[0].Message, "(currently 2)") {
				t.Errorf("NextChanges on %s = %q, want one message about the lost voter", id, next)
			}
		}

		c.join("n4")
		c.until("n4 is a voter", func() bool {
			_, err := c.leader().PromoteMember(c.timeout(10*time.Second), "n4")
			return err == nil
		})
		c.until("the member is removed", func() bool { _, known := c.leader().replica.Member(lost); return !known })
		c.until("its record is gone", func() bool { _, left := c.leader().fsm.State().Member(lost); return !left })
		c.until("nothing more is due", nothing)
	})
}

// Time during which the leader's machine was suspended does not count toward how long a member has
// been unreachable.
func TestNode_RemovalAfterSuspension(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		clock := &pausedClock{origin: time.Now()}
		c := newCluster(t, 3, useClock(clock))
		c.propose(c.leader(), catalog.SetMemberSettings{
			Voters: catalog.Some[uint32](2), RemoveAfter: catalog.Some(catalog.MinRemoveAfter),
		})

		lost := c.followers()[0].cfg.ID
		member := func() bool { _, known := c.leader().replica.Member(lost); return known }
		c.stop(lost)
		time.Sleep(4 * time.Second)
		clock.pause(time.Hour)
		time.Sleep(3 * time.Second)
		if !member() {
			t.Error("the member was removed after only seven seconds")
		}
		c.until("the member is removed", func() bool { return !member() })
	})
}

func TestNextRemoval_SuggestsNothingDuringARestart(t *testing.T) {
	for _, isVoter := range []bool{false, true} {
		restarting := memberView{Member: consensus.Member{ID: "n3", Voter: isVoter}, unreachableFor: 20 * time.Second}
		_, next := nextRemoval(catalog.MemberSettings{}, []memberView{restarting})
		if want := "n3 has been unreachable for 20s and may be restarting"; len(next) != 1 || next[0].Message != want {
			t.Errorf("voter = %t: the messages are %q, want %q", isVoter, next, want)
		}
	}
}

// A voter that responds but cannot write does not help to commit entries.
func TestNode_FailureToleranceExcludesFullDisk(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		l := c.leader()
		tolerates := func(want int) {
			c.until(fmt.Sprint("the failure tolerance is ", want), func() bool {
				got, ok := l.membership.leaderOutlook(t.Context())
				return ok && int(got.Tolerance) == want
			})
		}

		tolerates(1)
		repair := disks[c.followers()[0].cfg.ID].Fail(syscall.ENOSPC)
		defer repair()

		c.propose(l, catalog.CreateDatabase{Name: "shop"})
		tolerates(0)
		repair()
		tolerates(1)
	})
}
