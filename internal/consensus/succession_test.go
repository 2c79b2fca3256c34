package consensus

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// follower returns the status of a follower of n1 in term 1, which agrees that n1 has failed.
func follower(id string, last uint64, changes ...func(*Sample)) *Sample {
	s := &Sample{Member: Member{ID: id, Directory: id, Voter: true}}
	s.PeerStatus = PeerStatus{Term: 1, Leader: "n1", Last: last, LastTerm: 1, Eligible: true, LeaderFailed: true}
	for _, change := range changes {
		change(s)
	}
	return s
}

func TestChooseReplacement(t *testing.T) {
	disagrees := func(s *Sample) { s.LeaderFailed = false }
	isSlow := func(s *Sample) { s.Slow = true }
	isBlocked := func(s *Sample) { s.Eligible = false }
	hasNoLeader := func(s *Sample) { s.Leader = "" }
	isCampaigning := func(s *Sample) { s.Campaigning = true }
	isInNextTerm := func(s *Sample) { s.Term++ }

	for name, tc := range map[string]struct {
		samples []*Sample // the first one is this replica's
		fault   leaderFault
		quorum  int
		want    string
	}{
		"lowest ID":         {samples: []*Sample{follower("n3", 5), follower("n2", 5)}, want: "n2"},
		"newest log":        {samples: []*Sample{follower("n2", 5), follower("n3", 6)}, want: "n3"},
		"not slow":          {samples: []*Sample{follower("n2", 5, isSlow), follower("n3", 5)}, want: "n3"},
		"slow but needed":   {samples: []*Sample{follower("n2", 6, isSlow), follower("n3", 5)}, want: "n2"},
		"blocked supporter": {samples: []*Sample{follower("n3", 5), follower("n2", 5, isBlocked)}, want: "n3"},
		"blocked and ahead": {samples: []*Sample{follower("n3", 5), follower("n2", 6, isBlocked)}},
		"just started":      {samples: []*Sample{follower("n3", 5), follower("n2", 5, hasNoLeader)}, want: "n3"},
		"alone":             {samples: []*Sample{follower("n2", 5)}},
		"other disagrees":   {samples: []*Sample{follower("n2", 6), follower("n3", 5, disagrees)}},
		"election running":  {samples: []*Sample{follower("n2", 5), follower("n3", 5, hasNoLeader, isInNextTerm)}},
		"election starting": {samples: []*Sample{follower("n3", 5), follower("n2", 5, hasNoLeader, isCampaigning)}},
		"resignation needs no agreement": {
			samples: []*Sample{follower("n2", 5), follower("n3", 5, disagrees)}, fault: faultResigned, want: "n2",
		},
		"the best has yet to agree": {
			samples: []*Sample{follower("n3", 5), follower("n2", 5, disagrees), follower("n4", 5), follower("n5", 5)},
			quorum:  3, want: "n2",
		},
		"two of five": {samples: []*Sample{follower("n2", 5), follower("n3", 5)}, quorum: 3},
	} {
		got := ""
		if chosen := chooseReplacement(tc.samples[0], tc.samples, tc.fault, max(tc.quorum, 2)); chosen != nil {
			got = chosen.Member.ID
		}
		if got != tc.want {
			t.Errorf("%s: chooseReplacement() = %q, want %q", name, got, tc.want)
		}
	}
}

func TestPeerTable_LeaderFault(t *testing.T) {
	silentFor := func(share float64) func(*PeerTable) {
		return func(table *PeerTable) {
			for i, s := range table.Self.Samples {
				s.leaderSilence = time.Duration(share * float64(i) * float64(sampleInterval))
			}
		}
	}
	overdue := func(table *PeerTable) { table.Others[0].awaitedSince = table.Now.Add(-2500 * time.Millisecond) }
	justElected := func(table *PeerTable) { table.Self.Latest().Term++ }
	followedAnother := func(table *PeerTable) {
		for _, s := range table.Self.Samples[:len(table.Self.Samples)-1] {
			s.Leader = table.Others[1].Directory
		}
	}
	resigned := func(table *PeerTable) { table.Others[0].Latest().Resigned = true }
	exited := func(table *PeerTable) { table.Others[0].hasExited = true }
	transferring := func(table *PeerTable) { table.Others[0].transferredAt = table.Now }
	distant := func(table *PeerTable) { table.slack = time.Second }

	for name, tc := range map[string]struct {
		changes []func(*PeerTable)
		want    leaderFault
	}{
		"healthy":                     {},
		"resigned":                    {changes: []func(*PeerTable){resigned}, want: faultResigned},
		"resigned in an earlier term": {changes: []func(*PeerTable){resigned, justElected}},
		"exited":                      {changes: []func(*PeerTable){exited}, want: faultExited},
		"often silent":                {changes: []func(*PeerTable){silentFor(0.4)}},
		"mostly silent":               {changes: []func(*PeerTable){silentFor(0.6)}, want: faultSilent},
		"silent predecessor":          {changes: []func(*PeerTable){silentFor(1), followedAnother, justElected}},
		"silent in its previous term": {changes: []func(*PeerTable){silentFor(1), justElected}, want: faultSilent},
		"unresponsive":                {changes: []func(*PeerTable){overdue}, want: faultUnresponsive},
		"behind a transfer":           {changes: []func(*PeerTable){overdue, transferring}},
		"far away":                    {changes: []func(*PeerTable){overdue, distant}},
		"overdue before its election": {changes: []func(*PeerTable){overdue, justElected}},
	} {
		table := healthyTable("n2", 3)
		for _, change := range tc.changes {
			change(&table)
		}
		if got := table.leaderFault(); got != tc.want {
			t.Errorf("%s: leaderFault() = %q, want %q", name, got, tc.want)
		}
	}
}

// A stall that is shorter than a heartbeat timeout causes no election by itself, and neither does a longer one once the
// followers have taken it for the round-trip time.
func TestReplica_StallingLeaderIsReplaced(t *testing.T) {
	testkit.Slow(t)
	for name, tc := range map[string]struct {
		nodes, stalling int
		stall, gap      time.Duration
		wantReplaced    bool
	}{
		"568ms stalls":        {nodes: 3, stalling: 1, stall: 568 * time.Millisecond, gap: 26 * time.Millisecond, wantReplaced: true},
		"300ms stalls":        {nodes: 3, stalling: 1, stall: 300 * time.Millisecond, gap: 20 * time.Millisecond, wantReplaced: true},
		"a follower does too": {nodes: 5, stalling: 2, stall: 400 * time.Millisecond, gap: 20 * time.Millisecond, wantReplaced: true},
		"rare stalls":         {nodes: 3, stalling: 1, stall: 300 * time.Millisecond, gap: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, tc.nodes, nil)
				leader := c.leader()
				time.Sleep(2 * time.Second)
				followers := c.followers(leader)
				stalling := append(followers[:tc.stalling-1:tc.stalling-1], leader.cfg.ID)
				healthy := c.replicas[followers[len(followers)-1]]
				setStalled := func(isStalled bool) {
					for _, id := range stalling {
						c.net.SetPaused(id, isStalled)
					}
				}

				for start := time.Now(); time.Since(start) < 2500*time.Millisecond; {
					setStalled(true)
					time.Sleep(tc.stall)
					setStalled(false)
					time.Sleep(tc.gap)
				}

				successor := healthy.Leader()
				isReplaced := successor != "" && !slices.Contains(stalling, successor)
				if isReplaced != tc.wantReplaced {
					t.Errorf("the leader is %q while %q stall, want replaced = %t", successor, stalling, tc.wantReplaced)
				}
			})
		})
	}
}

// Raft handles no vote request while it is receiving a snapshot.
func TestReplica_SnapshotTransferDoesNotBlockElection(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Snapshots.Threshold = 2 })
		leader := c.leader()
		followers := c.followers(leader)
		late := followers[0]
		c.stop(late)
		for range 30 {
			testkit.NoError(t, propose(leader, strings.Repeat("x", 20_000), time.Second))
			time.Sleep(5 * time.Second)
		}

		for _, id := range followers {
			c.net.Throttle(leader.cfg.ID, id, 80_000)
		}
		c.start(late, late)()
		c.until("the transfer starts", func() bool {
			return leader.current.Load().trans.Follower(c.replicas[late].DirectoryID(), leader.Status().Term).Snapshot > 0
		})

		time.Sleep(time.Second)

		start := time.Now()
		c.partition([]string{leader.cfg.ID}, followers)
		c.write(c.leader(followers...), "b", 1)
		if took := time.Since(start); took > 5*time.Second {
			t.Errorf("the next write took %s, want at most 5s", took)
		}
	})
}
