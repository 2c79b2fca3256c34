package consensus

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/base/latency"
)

const sampleInterval = 250 * time.Millisecond

// healthyTable returns a member's table after five seconds in an idle cluster that n1 leads.
func healthyTable(self string, voters int) PeerTable {
	const samples = 20
	table := PeerTable{Now: time.Unix(1000, 0), timeout: 2 * sampleInterval}
	for n := 1; n <= voters; n++ {
		id := fmt.Sprint("n", n)
		p := Peer{Member: Member{ID: id, Directory: id, Voter: true}}
		for i := range samples {
			at := table.Now.Add(-time.Duration(samples-1-i) * sampleInterval)
			p.Samples = append(p.Samples, &Sample{PeerStatus: PeerStatus{Term: 1, Leader: "n1"}, Sent: at, Arrived: at})
		}

		if id == self {
			table.Self = p
		} else {
			table.Others = append(table.Others, p)
		}
	}
	return table
}

// keepBusy fills a share of a member's time with operations of the given duration.
func keepBusy(p Peer, s stage, share float64, operation time.Duration) {
	for i, sample := range p.Samples {
		busy := time.Duration(share * float64(i) * float64(sampleInterval))
		sample.Work[s].Usage = latency.Usage{Busy: busy, Operations: int64(busy / operation), Latest: operation}
	}
}

// delayResponses gives a member's latest samples a round-trip time.
func delayResponses(p Peer, count int, roundTrip time.Duration) {
	for _, s := range p.Samples[len(p.Samples)-count:] {
		s.Sent = s.Arrived.Add(-roundTrip)
	}
}

// stall removes the responses that all members have sent between two times ago.
func stall(t PeerTable, from, to time.Duration) {
	for i, p := range t.Others {
		t.Others[i].Samples = slices.DeleteFunc(p.Samples, func(s *Sample) bool {
			ago := t.Now.Sub(s.Arrived)
			return to < ago && ago < from
		})
	}
}

func TestPeerTable_IsSlowFollower_Backlog(t *testing.T) {
	for name, tc := range map[string]struct {
		busyShare, othersBusyShare float64
		samplesBehind              uint64
		want                       bool
	}{
		"busy, but keeps up":    {busyShare: 0.9},
		"briefly behind":        {busyShare: 0.9, samplesBehind: 1},
		"short applies queue":   {busyShare: 1, samplesBehind: 2, want: true},
		"behind, but not busy":  {busyShare: 0.2, samplesBehind: 2},
		"the others are loaded": {busyShare: 1, othersBusyShare: 0.4, samplesBehind: 2},
	} {
		table := healthyTable("n2", 3)
		keepBusy(table.Self, stageApply, tc.busyShare, 20*time.Millisecond)
		for i, s := range table.Self.Samples {
			s.Work[stageApply].Last = 100 + uint64(i) - tc.samplesBehind
		}
		for _, p := range table.Others {
			keepBusy(p, stageApply, tc.othersBusyShare, time.Millisecond)
			for i, s := range p.Samples {
				s.Work[stageApply].Last = 100 + uint64(i)
			}
		}

		if got := table.IsSlowFollower(); got != tc.want {
			t.Errorf("%s: IsSlowFollower() = %t, want %t", name, got, tc.want)
		}
	}
}

func TestPeerTable_IsSlowFollower_Syncs(t *testing.T) {
	const slow = 900 * time.Millisecond
	for name, tc := range map[string]struct {
		othersBusyShare float64
		othersSync      time.Duration
		want            bool
	}{
		"the others are idle":          {othersBusyShare: 0.1, othersSync: 8 * time.Millisecond, want: true},
		"the others are busy but fast": {othersBusyShare: 1, othersSync: 8 * time.Millisecond, want: true},
		"the others are slow too":      {othersBusyShare: 1, othersSync: slow / 2},
	} {
		table := healthyTable("n2", 3)
		keepBusy(table.Self, stageSync, 1, slow)
		for _, p := range table.Others {
			keepBusy(p, stageSync, tc.othersBusyShare, tc.othersSync)
		}

		if got := table.IsSlowFollower(); got != tc.want {
			t.Errorf("%s: IsSlowFollower() = %t, want %t", name, got, tc.want)
		}
	}
}

func TestPeerTable_IsSlowFollower_Stalls(t *testing.T) {
	stallTwice := func(t PeerTable) {
		stall(t, 3*time.Second, 1500*time.Millisecond)
		stall(t, 1500*time.Millisecond, 0)
	}
	for name, tc := range map[string]struct {
		change func(PeerTable)
		want   bool
	}{
		"healthy":    {change: func(PeerTable) {}},
		"two stalls": {change: stallTwice, want: true},
		"the second stall continues": {want: true, change: func(t PeerTable) {
			stall(t, 3*time.Second, time.Second)
			stall(t, time.Second, -1)
		}},
		"one long stall and a short one": {change: func(t PeerTable) {
			stall(t, 3500*time.Millisecond, 500*time.Millisecond)
			stall(t, 500*time.Millisecond, 0)
		}},
		"two stalls long ago": {change: func(t PeerTable) {
			stall(t, 4750*time.Millisecond, 3750*time.Millisecond)
			stall(t, 3750*time.Millisecond, 2750*time.Millisecond)
		}},
		"another voter is slow too": {change: func(t PeerTable) {
			stallTwice(t)
			t.Others[0].Latest().Slow = true
		}},
		"another voter has recovered sooner": {change: func(t PeerTable) {
			stallTwice(t)
			t.Others[0].sampleAt(t.Now.Add(-time.Second)).Slow = true
		}},
		"it has worked off the backlog of a pause": {change: func(t PeerTable) {
			stall(t, 4*time.Second, 2*time.Second)
			stall(t, 2*time.Second, time.Second)
			t.Self.sampleAt(t.Now.Add(-time.Second)).runQueueWait = time.Second
		}},
		"another voter is down": {change: func(t PeerTable) {
			stallTwice(t)
			t.Others[0].Samples = nil
		}},
		"another voter stalls instead": {change: func(t PeerTable) {
			t.Others = t.Others[:1]
			stallTwice(t)
		}},
	} {
		table := healthyTable("n2", 3)
		tc.change(table)
		if got := table.IsSlowFollower(); got != tc.want {
			t.Errorf("%s: IsSlowFollower() = %t, want %t", name, got, tc.want)
		}
	}
}

// In a saturated cluster, a node stopped serving after each garbage collection, and its clients overloaded the others.
func TestPeerTable_SharesOverload(t *testing.T) {
	for _, isLoaded := range []bool{false, true} {
		for _, wasSlow := range []bool{false, true} {
			table := healthyTable("n2", 3)
			earlier := table.Now.Add(-3 * time.Second)
			table.Others[0].sampleAt(earlier).Slow = wasSlow
			if isLoaded {
				table.Self.sampleAt(earlier).runQueueWait = 2 * maxTimeSlice
			}

			if got := table.SharesOverload(table.Others[0]); got != (isLoaded && wasSlow) {
				t.Errorf("SharesOverload() = %t if this node is loaded: %t, and the other was slow: %t", got, isLoaded, wasSlow)
			}
		}
	}
}

func TestPeerTable_IsBottleneck(t *testing.T) {
	const slow = 100 * time.Millisecond
	for name, tc := range map[string]struct {
		stage  stage
		change func(PeerTable)
		want   bool
	}{
		"slow applies":  {stage: stageApply, change: func(PeerTable) {}, want: true},
		"slow syncs":    {stage: stageSync, change: func(PeerTable) {}, want: true},
		"fast syncs":    {stage: stageSync, change: func(t PeerTable) { keepBusy(t.Self, stageSync, 1, time.Millisecond) }},
		"often idle":    {stage: stageApply, change: func(t PeerTable) { keepBusy(t.Self, stageApply, 0.4, slow) }},
		"just elected":  {stage: stageApply, change: func(t PeerTable) { t.Self.Latest().Term++ }},
		"follower busy": {stage: stageApply, change: func(t PeerTable) { keepBusy(t.Others[0], stageApply, 0.3, slow/10) }},
		"follower down": {stage: stageApply, change: func(t PeerTable) { t.Others[0].err = io.EOF }},
		"more work than its followers": {stage: stageApply, change: func(t PeerTable) {
			for _, s := range t.Self.Samples {
				s.runQueueWait = 2 * maxTimeSlice
			}
		}},
		"one long wait for other work": {stage: stageApply, want: true, change: func(t PeerTable) {
			t.Self.Latest().runQueueWait = time.Second
		}},
		"follower behind": {stage: stageApply, change: func(t PeerTable) {
			t.Self.Latest().Work[stageApply].Last = 1
		}},
		"follower as slow, but done": {stage: stageApply, change: func(t PeerTable) {
			keepBusy(t.Others[0], stageApply, 0, slow)
		}},
	} {
		table := healthyTable("n1", 3)
		keepBusy(table.Self, tc.stage, 0.9, slow)
		tc.change(table)
		if got := table.isBottleneck(tc.stage); got != tc.want {
			t.Errorf("%s: isBottleneck() = %t, want %t", name, got, tc.want)
		}
	}
}

func TestPeerTable_IsSlow(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(PeerTable)
		want   bool
	}{
		"healthy":           {change: func(PeerTable) {}},
		"saturated":         {change: func(t PeerTable) { keepBusy(t.Self, stageApply, 0.9, time.Millisecond) }, want: true},
		"one member stalls": {change: func(t PeerTable) { delayResponses(t.Others[0], 1, sampleInterval) }},
		"it stalls itself": {want: true, change: func(t PeerTable) {
			delayResponses(t.Others[0], 1, sampleInterval)
			delayResponses(t.Others[1], 1, sampleInterval)
		}},
		"its process has not run": {want: true, change: func(t PeerTable) { stall(t, time.Second, 0) }},
		"it is far away": {change: func(t PeerTable) {
			delayResponses(t.Others[0], len(t.Others[0].Samples), sampleInterval)
			delayResponses(t.Others[1], len(t.Others[1].Samples), sampleInterval)
		}},
	} {
		table := healthyTable("n2", 3)
		tc.change(table)
		if got := table.isSlow(); got != tc.want {
			t.Errorf("%s: isSlow() = %t, want %t", name, got, tc.want)
		}
	}
}

func TestPeerTable_DescribeSlowLinks(t *testing.T) {
	table := healthyTable("n2", 3)
	delayResponses(table.Others[0], 1, time.Minute)
	if got := table.describeSlowLinks(); got != "" {
		t.Errorf("after one late response, describeSlowLinks() = %q, want none", got)
	}

	for i, suspect := range []string{"n1", "n2"} {
		delayResponses(table.Others[i], 2, 2*time.Second)
		if got := table.describeSlowLinks(); !strings.HasSuffix(got, "CPU of "+suspect) {
			t.Errorf("with %d slow members, describeSlowLinks() = %q, want %s as the suspect", i+1, got, suspect)
		}
	}

	table = healthyTable("n2", 3)
	delayResponses(table.Others[0], 2, 2*time.Second)
	delayResponses(table.Others[1], 1, 2*time.Second)
	if got := table.describeSlowLinks(); !strings.HasSuffix(got, "CPU of n2") {
		t.Errorf("while the second member is becoming slow, describeSlowLinks() = %q, want n2 as the suspect", got)
	}
}
