package state

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// goalOracle evaluates the documentation of Goal by trying every move. It shares no code with the goals.
type goalOracle struct {
	state    *State
	eligible []catalog.ServerID
	racks    map[catalog.ServerID]string
	total    map[catalog.ServerID]int
	ofTable  map[catalog.TableID]map[catalog.ServerID]int
}

func newGoalOracle(s *State) *goalOracle {
	o := &goalOracle{
		state: s, racks: map[catalog.ServerID]string{}, total: map[catalog.ServerID]int{},
		ofTable: map[catalog.TableID]map[catalog.ServerID]int{},
	}

	oneRack := false
	for v := range s.Servers() {
		if v.Live && !v.ShuttingDown && v.Tag == catalog.NoTag {
			o.eligible = append(o.eligible, v.ID)
			oneRack = oneRack || v.Rack == ""
		}
	}
	for v := range s.Servers() {
		o.racks[v.ID] = "rack " + v.Rack
		if oneRack {
			o.racks[v.ID] = "all"
		}
	}

	s.eachBucket(func(ref catalog.BucketRef, _ catalog.BucketState, replicas []catalog.ServerID) {
		if o.ofTable[ref.Table] == nil {
			o.ofTable[ref.Table] = map[catalog.ServerID]int{}
		}
		for _, id := range replicas {
			o.total[id]++
			o.ofTable[ref.Table][id]++
		}
	})
	return o
}

func (o *goalOracle) isRetired(id catalog.ServerID) bool {
	v, ok := o.state.Server(id)
	return !ok || v.Tag == catalog.PermanentOffline
}

func (o *goalOracle) isAway(id catalog.ServerID) bool {
	v, ok := o.state.Server(id)
	return !ok || !v.Live || v.ShuttingDown
}

// violated reports for each goal whether a movable bucket violates it.
func (o *goalOracle) violated(t *catalog.Table, replicas []catalog.ServerID) (out [4]bool) {
	inRackOf := func(id catalog.ServerID) int {
		return len(filter(replicas, func(other catalog.ServerID) bool { return o.racks[other] == o.racks[id] }))
	}
	beyond := func(from, to, least int) bool { return float64(from-to) > max(float64(least), float64(to)/20) }

	tableSlack := min(2, max(1, o.state.PartitionCount(t.ID)))
	totalSlack := 1
	for other := range o.state.Tables("") {
		if o.state.PartitionCount(other.ID) > 1 && totalSlack < 5 {
			totalSlack++
		}
	}

	targets := filter(o.eligible, func(id catalog.ServerID) bool { return !slices.Contains(replicas, id) })
	lacksReplica := len(replicas) < int(t.Replication) || slices.ContainsFunc(replicas, o.isRetired)
	canGrow := lacksReplica && len(targets) > 0
	out[GoalReplicaCount] = canGrow || len(replicas) > int(t.Replication)

	if slices.ContainsFunc(replicas, o.isAway) {
		return out
	}

	own := o.ofTable[t.ID]
	for _, from := range filter(replicas, func(id catalog.ServerID) bool { return slices.Contains(o.eligible, id) }) {
		for _, to := range targets {
			if o.racks[from] != o.racks[to] && inRackOf(from) <= inRackOf(to) {
				continue
			}
			if inRackOf(from) >= inRackOf(to)+2 {
				out[GoalRacks] = true
			}
			if beyond(own[from], own[to], tableSlack) {
				out[GoalEvenTable] = true
			}
			if own[from] > own[to] && beyond(o.total[from], o.total[to], totalSlack) {
				out[GoalEvenTotal] = true
			}
		}
	}
	return out
}

// expectedViolations is the oracle's counterpart of describeViolations.
func expectedViolations(s *State) (out []string) {
	o := newGoalOracle(s)
	var buckets [4]int
	var paths [4][]string
	s.eachBucket(func(ref catalog.BucketRef, b catalog.BucketState, replicas []catalog.ServerID) {
		t, _ := s.TableByID(ref.Table)
		for goal, violated := range o.violated(t, replicas) {
			if violated && b.Leader != catalog.NoServer {
				buckets[goal]++
				paths[goal] = slices.Compact(append(paths[goal], t.Path))
			}
		}
	})

	for goal := range GoalEvenTotal + 1 {
		switch {
		case buckets[goal] == 0:
		case goal == GoalEvenTotal:
			out = append(out, "even-total 0 []")
		case goal == GoalEvenTable:
			out = append(out, fmt.Sprint("even-table 0 ", paths[goal]))
		default:
			out = append(out, fmt.Sprint(goal, " ", buckets[goal], " ", paths[goal]))
		}
	}
	return out
}

// In random clusters, the reported violations agree with the oracle, a plan adds or removes replicas
// exactly if there are violations, and the plans end them all.
func TestGoals_PlannerConvergesAndHealthAgrees(t *testing.T) {
	for range 100 {
		seed := rand.Uint64()
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 4))
			h := randomCluster(t, r)
			limit := []int{0, 0, 10}[r.IntN(3)]
			for plans := 0; planOnce(t, h, limit); plans++ {
				if limit == 0 && plans > 0 {
					t.Fatal("the first plan was not limited, but left a violation")
				}
				if plans > 100 {
					t.Fatalf("%d plans left the violations %q", plans, describeViolations(h.last))
				}
			}
		})
	}
}

// planOnce compares the violations with the oracle and a plan. If there are any, it executes the plan
// and returns true.
func planOnce(t *testing.T, h *history, limit int) bool {
	want := expectedViolations(h.last)
	h.wantViolations("compared with the oracle", want...)
	p, err := h.last.PlanRebalance(limit)
	if errors.Is(err, catalog.ErrInvalidReplicationFactor) && len(want) == 0 {
		return false // no server can take the replicas of a retired one
	}
	if err != nil {
		t.Fatal(err)
	}

	changesServers := slices.ContainsFunc(p.Moves, func(m catalog.Move) bool {
		b, _ := h.bucket(m.Bucket)
		return b.Leader != catalog.NoServer && len(addedReplicas(&m))+len(removedReplicas(&m)) > 0
	})
	if !p.More && changesServers != (len(want) > 0) {
		t.Fatalf("the violations are %q, but the plan is %v", want, p.Moves)
	}
	if len(want) == 0 {
		return false
	}

	// Only the move of a replica off a retired server may wait for another server. The operator must then act.
	oracle := newGoalOracle(h.last)
	for _, m := range p.Moves {
		evacuates := slices.ContainsFunc(removedReplicas(&m), oracle.isRetired)
		mayWait := h.last.MoveProblem(m) != "" || slices.ContainsFunc(m.To, oracle.isAway)
		if evacuates && mayWait {
			return false
		}
	}

	h.executePlan(p)
	return true
}

// randomCluster returns a cluster whose tables were placed before some of its servers were added, tagged,
// drained or lost.
func randomCluster(t *testing.T, r *rand.Rand) *history {
	layouts := []string{"-", "ab", "abc", "aaabc", "abcde", "aabbc-"}
	names := layouts[r.IntN(len(layouts))]
	racks := make([]byte, 3+r.IntN(7))
	for i := range racks {
		racks[i] = names[r.IntN(len(names))]
	}

	early := 3 + r.IntN(len(racks)-2)
	h := rackedHistory(t, string(racks[:early]))
	for i := range 1 + r.IntN(6) {
		addRandomTable(h, r, fmt.Sprint("d.t", i), early)
	}
	for id := early; id < len(racks); id++ {
		h.registerOnRack(id, string(racks[id:id+1]))
	}

	for _, i := range r.Perm(len(racks))[:r.IntN(3)] {
		id := catalog.ServerID(i)
		switch r.IntN(5) {
		case 0:
			h.must(catalog.TagServer{IDs: ids(id), Tag: catalog.PermanentOffline})
		case 1:
			h.must(catalog.TagServer{IDs: ids(id), Tag: catalog.TemporaryOffline})
		case 2:
			h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(id)})
		default:
			h.expireNow(id)
		}
	}
	return h
}

func addRandomTable(h *history, r *rand.Rand, path string, servers int) {
	buckets := 1 + r.IntN(12)
	factor := 1 + r.IntN(min(4, servers))
	if r.IntN(3) == 0 {
		h.must(plainTable(path, int32(buckets), replication(factor)))
	} else {
		h.dailyTable(path, buckets, factor)
		for day := range r.IntN(4) {
			c := catalog.CreatePartitions{Table: path, Specs: dt(fmt.Sprint(day))}
			if r.IntN(3) == 0 {
				c.Assignment = randomAssignment(r, buckets, factor, servers)
			}
			h.must(c)
		}
	}

	if r.IntN(4) == 0 {
		h.setFactor(path, 1+r.IntN(5))
	}
}

func randomAssignment(r *rand.Rand, buckets, factor, servers int) [][]catalog.ServerID {
	lists := make([][]catalog.ServerID, buckets)
	for i := range lists {
		for _, id := range r.Perm(servers)[:factor] {
			lists[i] = append(lists[i], catalog.ServerID(id))
		}
	}
	return lists
}
