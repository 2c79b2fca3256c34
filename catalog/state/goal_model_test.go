package state

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testgoals"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func newGoalOracle(s *State) *testgoals.Oracle {
	var tables []testgoals.Table
	for t := range s.TablesByID() {
		tables = append(tables, testgoals.Table{Table: t, Partitions: slices.Collect(s.Partitions(t.ID, ""))})
	}
	return testgoals.New(slices.Collect(s.Servers()), tables)
}

// expectedViolations is the oracle's counterpart of describeViolations.
func expectedViolations(s *State) (out []string) {
	for i, v := range newGoalOracle(s).Violations() {
		switch goal := Goal(i); {
		case v.Buckets == 0:
		case goal == GoalEvenTotal:
			out = append(out, "even-total 0 []")
		case goal == GoalEvenTable:
			out = append(out, fmt.Sprint("even-table 0 ", v.Tables))
		default:
			out = append(out, fmt.Sprint(goal, " ", v.Buckets, " ", v.Tables))
		}
	}
	return out
}

// In random clusters, the reported violations agree with the oracle, a plan adds or removes replicas
// exactly if there are violations, and the plans end them all.
func TestGoals_PlannerConvergesAndHealthAgrees(t *testing.T) {
	testkit.Slow(t)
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
		evacuates := slices.ContainsFunc(removedReplicas(&m), oracle.IsRetired)
		mayWait := h.last.MoveProblem(m) != "" || slices.ContainsFunc(m.To, oracle.IsAway)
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
