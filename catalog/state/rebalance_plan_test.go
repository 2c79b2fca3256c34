package state

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// spread returns a history that has one server for each element of racks. An element of 0 means
// that the server has no rack. The history has one partition, whose buckets have the given
// replicas.
func spread(t *testing.T, racks []int, replicas [][]catalog.ServerID) *history {
	t.Helper()
	h := newHistory(t)
	h.must(NewTerm{Term: 1})
	h.must(catalog.CreateDatabase{Name: "d"})
	for i, rack := range racks {
		c := syscmd.RegisterServer{ID: catalog.ServerID(i), DirectoryID: dirOf(i), Listeners: []string{"h:1"}, TTL: 10_000}
		if rack > 0 {
			c.Rack = fmt.Sprint("r", rack)
		}
		h.must(c)
	}

	h.dailyTable("d.t", len(replicas), len(replicas[0]))
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: replicas})
	return h
}

func repeat(n int, replicas ...catalog.ServerID) [][]catalog.ServerID {
	out := make([][]catalog.ServerID, n)
	for i := range out {
		out[i] = replicas
	}
	return out
}

func mustPlan(t *testing.T, s *State, limit int) *catalog.RebalancePlan {
	t.Helper()
	p, err := s.PlanRebalance(limit)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// executePlan starts a plan and brings every new replica in sync.
func (h *history) executePlan(p *catalog.RebalancePlan) {
	h.t.Helper()
	id := "plan-" + utoa(uint64(h.rev))
	h.must(catalog.StartRebalance{ID: id, Moves: p.Moves, InFlight: 7})
	for range len(p.Moves) + 2 {
		r := h.last.Rebalance()
		if r.Status != catalog.RebalanceRunning {
			break
		}

		for _, m := range r.Moves {
			if h.last.Phase(m) != catalog.MoveCopying {
				continue
			}
			s, replicas := h.bucket(m.Bucket)
			canBeInSync := func(id catalog.ServerID) bool { return id == s.Leader || h.last.isAlive(id) }
			if s.Leader != catalog.NoServer {
				h.inSync(m.Bucket, serverlist.Filter(replicas, canBeInSync)...)
			}
		}

		if _, due := h.last.RebalanceDue(0); due {
			h.must(StepRebalance{ID: id})
		}
	}

	if r := h.last.Rebalance(); r.Status != catalog.RebalanceCompleted {
		for _, m := range r.Moves {
			if h.last.Phase(m) != catalog.MoveDone {
				b, _ := h.bucket(m.Bucket)
				h.t.Logf("move %v of %+v is not done: %s", m, b, h.last.MoveProblem(m))
			}
		}
		h.t.Fatalf("plan %s has status %d after all replicas caught up", id, r.Status)
	}
}

func TestPlan_Table(t *testing.T) {
	even := [][]catalog.ServerID{{0, 1}, {1, 2}, {2, 3}, {3, 0}}
	for _, c := range []struct {
		name     string
		racks    []int
		replicas [][]catalog.ServerID
		tag      map[catalog.ServerID]catalog.ServerTag
		moves    int
		copies   int
		after    []int // expected number of replicas per server
		leaders  []int
	}{
		{"even", make([]int, 4), even, nil, 0, 0, []int{2, 2, 2, 2}, []int{1, 1, 1, 1}},
		{"new server", make([]int, 5), repeat(20, 0, 1, 2, 3), nil, 17, 16, []int{16, 16, 16, 16, 16}, []int{4, 4, 4, 4, 4}},
		{"leaders only", make([]int, 2), repeat(10, 0, 1), nil, 5, 0, []int{10, 10}, []int{5, 5}},
		{"drain", make([]int, 5), even, map[catalog.ServerID]catalog.ServerTag{1: catalog.PermanentOffline}, 2, 2, []int{2, 0, 2, 2, 2}, []int{
			1, 0, 1, 1, 1,
		}},
		{"upgrade", make([]int, 4), even, map[catalog.ServerID]catalog.ServerTag{
			1: catalog.TemporaryOffline,
		}, 1, 0, []int{2, 2, 2, 2}, []int{1, 0, 2, 1}},
		{"racks", []int{1, 1, 2, 2}, repeat(4, 0, 2), nil, 4, 4, []int{2, 2, 2, 2}, []int{1, 1, 1, 1}},
		{"one server", make([]int, 1), repeat(4, 0), nil, 0, 0, []int{4}, []int{4}},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := spread(t, c.racks, c.replicas)
			for id, tag := range c.tag {
				h.must(catalog.TagServer{IDs: ids(id), Tag: tag})
			}

			p := mustPlan(t, h.last, 0)
			var replicas, leaders []int
			for _, l := range p.Load {
				replicas = append(replicas, l.ReplicasAfter)
				leaders = append(leaders, l.LeadersAfter)
			}

			t.Logf("%d moves, %d copies, replicas %v, leaders %v", len(p.Moves), p.Copies, replicas, leaders)
			if p.Copies != c.copies || len(p.Moves) > c.moves || p.More {
				t.Errorf("plan has %d moves and %d copies, want at most %d moves and exactly %d copies", len(p.Moves),
					p.Copies, c.moves, c.copies)
			}
			if slices.Max(replicas) != slices.Max(c.after) || !slices.Equal(zeros(replicas), zeros(c.after)) {
				t.Errorf("replicas per server after the plan = %v, want %v", replicas, c.after)
			}
			if c.leaders != nil && (slices.Max(leaders) != slices.Max(c.leaders) ||
				!slices.Equal(zeros(leaders), zeros(c.leaders))) {
				t.Errorf("leaders per server after the plan = %v, want %v", leaders, c.leaders)
			}
		})
	}
}

// zeros reports for each element whether it is 0.
func zeros(list []int) (out []bool) {
	for _, n := range list {
		out = append(out, n == 0)
	}
	return out
}

// In random clusters, a completed plan empties the servers that are being decommissioned, never
// reduces the number of racks that a bucket spans, and balances replicas and leaders as far as the
// racks allow. The plan is deterministic, predicts the load of every server, and leaves no work for
// a second plan.
func TestPlan_Properties(t *testing.T) {
	testkit.Slow(t)
	for range 60 {
		seed := rand.Uint64()
		t.Run(fmt.Sprint(seed), func(t *testing.T) { planProperties(t, rand.New(rand.NewPCG(seed, 3))) })
	}
}

func planProperties(t *testing.T, r *rand.Rand) {
	racks := make([]int, 3+r.IntN(6))
	withRacks := r.IntN(2) == 0
	for i := range racks {
		if withRacks {
			racks[i] = 1 + i%3
		}
	}

	factor := 1 + r.IntN(min(3, len(racks)-1))
	lists := make([][]catalog.ServerID, 1+r.IntN(60))
	for i := range lists {
		for len(lists[i]) < factor {
			if id := catalog.ServerID(r.IntN(len(racks)) * r.IntN(len(racks)) / len(racks)); !slices.Contains(lists[i], id) {
				lists[i] = append(lists[i], id)
			}
		}
	}

	h := spread(t, racks, lists)
	tagged := catalog.NoServer
	if r.IntN(2) == 0 {
		tagged = catalog.ServerID(r.IntN(len(racks)))
		h.must(catalog.TagServer{IDs: ids(tagged), Tag: catalog.PermanentOffline})
	}

	p := mustPlan(t, h.last, 0)
	if again := mustPlan(t, h.last, 0); fmt.Sprint(again) != fmt.Sprint(p) {
		t.Fatalf("planning is not deterministic: second plan = %v, first plan = %v", again, p)
	}

	rackCount := func(replicas []catalog.ServerID) int {
		seen := map[int]bool{}
		for _, id := range replicas {
			seen[racks[id]] = true
		}
		return len(seen)
	}

	for _, m := range p.Moves {
		if withRacks && tagged == catalog.NoServer && rackCount(m.To) < rackCount(m.From) {
			t.Errorf("%s went from %d racks to %d in move %+v, want no decrease", m.Bucket,
				rackCount(m.From), rackCount(m.To), m)
		}
		if slices.Contains(m.To, tagged) {
			t.Errorf("%s was left on tagged server %d by move %+v", m.Bucket, tagged, m)
		}
	}

	if len(p.Moves) > 0 {
		h.executePlan(p)
	}

	replicas := map[catalog.ServerID]int{}
	leaders := map[catalog.ServerID]int{}
	h.last.eachBucket(func(ref catalog.BucketRef, _ catalog.BucketState, list []catalog.ServerID) {
		if s, _, _ := h.last.Bucket(ref); s.Leader != list[0] {
			t.Errorf("%s is led by server %d, want the first of replicas %v", ref, s.Leader, list)
		}
		leaders[list[0]]++
		for _, id := range list {
			replicas[id]++
		}
	})

	low := 1 << 30
	high := 0
	for _, l := range p.Load {
		if l.ReplicasAfter != replicas[l.ID] || l.LeadersAfter != leaders[l.ID] {
			t.Errorf("server %d has %d replicas and leads %d buckets, but the plan predicted %+v", l.ID,
				replicas[l.ID], leaders[l.ID], l)
		}
		if l.ID != tagged {
			low = min(low, l.ReplicasAfter)
			high = max(high, l.ReplicasAfter)
		}
	}

	total := len(lists) * factor
	n := len(racks)
	if tagged != catalog.NoServer {
		n--
	}
	if !withRacks && (low < min(total/n, (total*95+100*n-1)/(100*n)) || high > max((total+n-1)/n, total*105/(100*n))) {
		t.Errorf("replicas are unbalanced: each server has %d..%d, with %d in total on %d servers", low, high, total, n)
	}

	if second := mustPlan(t, h.last, 0); second.Copies > 0 && !withRacks {
		t.Errorf("a second plan copies %d replicas, want 0: %+v", second.Copies, second.Moves)
	}
	if tagged != catalog.NoServer {
		h.must(catalog.UnregisterServer{ID: tagged})
	}
}

// A replica that leaves a server moves to a rack that has no other replica of the bucket, even if a
// server in another rack has fewer replicas.
func TestPlan_DrainKeepsRacks(t *testing.T) {
	h := spread(t, []int{1, 1, 2, 2}, append(repeat(4, 1, 2), ids(0, 2)))
	h.must(catalog.TagServer{IDs: ids(0), Tag: catalog.PermanentOffline})
	h.executePlan(mustPlan(t, h.last, 0))
	for i := range 5 {
		if _, replicas := h.bucket(partitionRef(h, "p", i)); !slices.Contains(replicas, 1) {
			t.Errorf("bucket %d has replicas %v, want one of them on rack 1", i, replicas)
		}
	}
}

// A plan that reaches its move limit sets More, and subsequent plans finish the work. The plan is
// rejected if no server can take the replicas.
func TestPlan_MoveLimit(t *testing.T) {
	h := spread(t, make([]int, 4), repeat(30, 0, 1, 2))
	h.must(catalog.TagServer{IDs: ids(0), Tag: catalog.PermanentOffline})
	for left := 30; left > 0; left -= 8 {
		p := mustPlan(t, h.last, 8)
		stopsEarly := left > 8 && !p.More
		if len(p.Moves) != min(8, left) || stopsEarly {
			t.Fatalf("plan has %d moves and More = %v, and %d replicas are left to move; "+
				"want 8 moves and More = true, except in the last plan",
				len(p.Moves), p.More, left)
		}
		h.executePlan(p)
		if n := h.last.hostedBy(0).replicas; n != max(0, left-8) {
			t.Fatalf("server 0 has %d replicas after the last plan, want 0", n)
		}
	}

	h.must(catalog.TagServer{IDs: ids(1), Tag: catalog.PermanentOffline})
	p := mustPlan(t, h.last, 0) // server 1 can lose only its leadership
	if p.Copies != 0 || !p.More {
		t.Errorf("plan has %d copies and More = %v, although no server can take the replicas", p.Copies, p.More)
	}

	h.executePlan(p)
	h.mustRejectPlan(catalog.ErrInvalidReplicationFactor, "off server 1", "there are 2")
	h.must(catalog.TagServer{IDs: ids(1), Tag: catalog.PermanentOffline, Remove: true})
	ref := partitionRef(h, "p", 0)
	_, replicas := h.bucket(ref)
	h.inSync(ref, replicas[0])
	h.must(catalog.StartRebalance{ID: "r", Moves: []catalog.Move{{Bucket: ref, From: replicas, To: replicas[1:]}}})
	h.mustRejectPlan(catalog.ErrRebalanceFailure, "rebalance r is running")
	if _, err := New().PlanRebalance(0); err != nil {
		t.Errorf("PlanRebalance on an empty state failed: %v", err)
	}
}

func (h *history) mustRejectPlan(code catalog.Code, texts ...string) {
	h.t.Helper()
	_, err := h.last.PlanRebalance(0)
	if !errors.Is(err, code) {
		h.t.Fatalf("PlanRebalance() = %v, want %v", err, code)
	}
	for _, text := range texts {
		if !strings.Contains(err.Error(), text) {
			h.t.Errorf("PlanRebalance error %v does not contain %q", err, text)
		}
	}
}

// A plan can start even if there is no replacement for an unregistered server. The affected buckets
// keep their replica on that server, but their preferred leaders still change.
func TestPlan_UnregisteredStays(t *testing.T) {
	h := spread(t, []int{0, 0, 0}, repeat(2, 0, 1, 2))
	h.env.Lease += 10_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, 2)}})
	h.must(catalog.UnregisterServer{ID: 2, Abandon: true})
	h.executePlan(mustPlan(t, h.last, 0))
	a, replicas := h.bucket(partitionRef(h, "p", 0))
	b, _ := h.bucket(partitionRef(h, "p", 1))
	if a.Leader == b.Leader || !slices.Contains(replicas, 2) {
		t.Errorf("leaders = %d and %d, replicas = %v, want different leaders and server 2 among the replicas",
			a.Leader, b.Leader, replicas)
	}
}
