package state

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/balance"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// checkMemo returns an error if a state has inherited violations that are out of date.
func checkMemo(s *State) error {
	if got, want := s.Violations(), balance.Violations(balanceView{s}); !reflect.DeepEqual(got, want) {
		return fmt.Errorf("the memoized violations are %v, but a scan found %v", got, want)
	}
	return nil
}

// rackedHistory returns a history with database d and one server for each letter, which names the
// server's rack. A dash means that the server has no rack.
func rackedHistory(t *testing.T, racks string) *history {
	h := newHistory(t)
	h.must(NewTerm{Term: 1})
	h.must(catalog.CreateDatabase{Name: "d"})
	for i := range racks {
		h.registerOnRack(i, racks[i:i+1])
	}
	return h
}

func (h *history) registerOnRack(id int, rack string) {
	h.t.Helper()
	c := h.restarted(catalog.ServerID(id))
	if rack != "-" {
		c.Rack = rack
	}
	h.must(c)
}

func (h *history) expireNow(ids ...catalog.ServerID) {
	h.t.Helper()
	h.env.Lease += 10_000
	for _, id := range ids {
		h.must(ExpireServers{Servers: []Expiry{lease(h, int(id))}})
	}
}

func (h *history) dailyTable(path string, buckets, factor int) {
	h.t.Helper()
	c := ordersTable(path, int32(buckets))
	c.Properties = []catalog.Property{replication(factor)}
	h.must(c)
}

// setFactor changes the replication factor of a table whose buckets are all healthy.
func (h *history) setFactor(path string, factor int) {
	old := h.table(path)
	t := *old
	t.Replication = int32(factor)
	h.tx.putTable(old, &t)
	h.last = h.tx.Publish()
}

// describeViolations returns one string for each violation, such as "racks 12 [d.t]".
func describeViolations(s *State) (out []string) {
	for _, v := range s.Violations() {
		var paths []string
		for _, t := range v.Tables {
			paths = append(paths, t.Path)
		}
		out = append(out, fmt.Sprint(v.Goal, " ", v.Buckets, " ", paths))
	}
	return out
}

func (h *history) wantViolations(when string, want ...string) {
	h.t.Helper()
	if got := describeViolations(h.last); !slices.Equal(got, want) {
		h.t.Fatalf("%s: violations = %q, want %q", when, got, want)
	}
}

// rebalance executes one plan, after which all goals must hold.
func (h *history) rebalance() *catalog.RebalancePlan {
	h.t.Helper()
	p := mustPlan(h.t.(*testing.T), h.last, 0)
	h.executePlan(p)
	h.wantViolations("after the rebalance")
	return p
}

// tableLoads counts the replicas and the preferred leaders of a table on the first n servers.
func (h *history) tableLoads(path string, n int) (replicas, leaders []int) {
	replicas = make([]int, n)
	leaders = make([]int, n)
	id := h.table(path).ID
	h.last.eachBucket(func(ref catalog.BucketRef, _ catalog.BucketState, list []catalog.ServerID) {
		if ref.Table != id {
			return
		}
		leaders[list[0]]++
		for _, server := range list {
			replicas[server]++
		}
	})
	return replicas, leaders
}

func widestGap(loads []int) int { return slices.Max(loads) - slices.Min(loads) }

func TestGoals_PartitionCreatedWhileRackIsDown(t *testing.T) {
	for name, c := range map[string]struct {
		racks  string
		factor int
		leave  func(*history)
		rejoin func(*history)
	}{
		"expired": {
			"aabbcc", 3, func(h *history) { h.expireNow(4, 5) },
			func(h *history) { h.registerOnRack(4, "c"); h.registerOnRack(5, "c") },
		},
		"tagged": {
			"aabbcc", 3, func(h *history) { h.must(catalog.TagServer{IDs: ids(4, 5), Tag: catalog.TemporaryOffline}) },
			func(h *history) {
				h.must(catalog.TagServer{IDs: ids(4, 5), Tag: catalog.TemporaryOffline, Remove: true})
			},
		},
		"added later":              {"aabb", 3, func(*history) {}, func(h *history) { h.registerOnRack(4, "c") }},
		"more replicas than racks": {"aaabbb", 5, func(*history) {}, func(h *history) { h.registerOnRack(6, "c") }},
	} {
		t.Run(name, func(t *testing.T) {
			h := rackedHistory(t, c.racks)
			h.dailyTable("d.t", 12, c.factor)
			c.leave(h)
			h.create("d.t", "p")
			h.wantViolations("while nothing can be improved")

			c.rejoin(h)
			if got := describeViolations(h.last); !slices.Contains(got, "racks 12 [d.t]") {
				t.Fatalf("violations = %q, want 12 buckets that violate the rack goal", got)
			}
			if p := h.rebalance(); p.Copies != 12 {
				t.Errorf("the plan copies %d replicas, want one of each bucket", p.Copies)
			}

			for i, b := range h.partition("d.t", "p").Placement.Buckets() {
				perRack := map[string]int{}
				for _, id := range b.Replicas {
					v, _ := h.last.Server(id)
					perRack[v.Rack]++
				}
				if lost := slices.Max(slices.Collect(maps.Values(perRack))); c.factor-lost < int(b.MinISR) {
					t.Errorf("bucket %d on servers %v cannot be written without one of its racks", i, b.Replicas)
				}
			}
		})
	}
}

// Tables that take turns in creating partitions get IDs with a fixed stride, from which Fluss's algorithm
// alone chooses the same servers every day.
func TestGoals_DailyTablesStayEven(t *testing.T) {
	testkit.Slow(t)
	for _, c := range []struct {
		racks                              string
		tables, buckets, factor, retention int
	}{
		{"------", 6, 2, 1, 30},
		{"------", 6, 2, 1, 7},
		{"------", 6, 1, 3, 7},
		{"aabbcc", 6, 1, 3, 5},
		{"aabbcc", 12, 3, 2, 3},
		{"---", 3, 1, 3, 7},
		{"-------", 7, 4, 3, 4},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			h := rackedHistory(t, c.racks)
			for i := range c.tables {
				h.dailyTable(fmt.Sprint("d.t", i), c.buckets, c.factor)
			}

			for day := range 30 {
				for i := range c.tables {
					path := fmt.Sprint("d.t", i)
					h.create(path, fmt.Sprint(day))
					replicas, leaders := h.tableLoads(path, len(c.racks))
					if widestGap(replicas) > 1 || widestGap(leaders) > 3 {
						t.Fatalf("day %d: %s has the replicas %v and the leaders %v", day, path, replicas, leaders)
					}
					h.wantViolations(fmt.Sprint("after a creation on day ", day))
				}

				for i := 0; i < c.tables && day >= c.retention; i++ {
					h.must(catalog.DropPartitions{Table: fmt.Sprint("d.t", i), Specs: dt(fmt.Sprint(day - c.retention))})
					h.wantViolations(fmt.Sprint("after a drop on day ", day))
				}
			}
		})
	}
}

// One command repairs each of its partitions with the loads of the earlier ones.
func TestGoals_BackfillOnUnevenRacks(t *testing.T) {
	h := rackedHistory(t, "aaaabbc")
	h.dailyTable("d.t", 5, 2)
	var days []string
	for day := range 365 {
		days = append(days, fmt.Sprint(day))
	}
	h.create("d.t", days...)
	h.wantViolations("after the backfill")
}

func TestGoals_RepairWorkIsLimited(t *testing.T) {
	h := rackedHistory(t, strings.Repeat("abcdefg", 20))
	h.dailyTable("d.t", 1, 3)
	var days []string
	for day := range 2000 {
		days = append(days, fmt.Sprint(day))
	}
	h.create("d.t", days...)
	if work := h.tx.repairWork; work < maxRepairWork || work > maxRepairWork*101/100 {
		t.Errorf("the repairs did %d units of work, want them to stop at %d", work, maxRepairWork)
	}
}

func TestGoals_UnevenTablesWithEvenTotals(t *testing.T) {
	h := rackedHistory(t, "--")
	for i := range 2 {
		path := fmt.Sprint("d.t", i)
		h.dailyTable(path, 6, 1)
		h.must(catalog.CreatePartitions{Table: path, Specs: dt("p"), Assignment: repeat(6, catalog.ServerID(i))})
	}
	h.wantViolations("with one table on each server", "even-table 0 [d.t0 d.t1]")
	h.rebalance()
}

// The named racks still share the replicas of each bucket, and the odd server attracts no more than the others.
func TestGoals_ServerWithoutRack(t *testing.T) {
	mostPerRack := map[string]int{"abc-": 1, "aabbcc-": 1, "-aabbcc-": 1, "aaabbc--": 1, "aaaaabbbbb-": 2, "a-----": 1}
	for racks, most := range mostPerRack {
		t.Run(racks, func(t *testing.T) {
			h := rackedHistory(t, racks)
			h.dailyTable("d.t", 24, 3)
			h.create("d.t", "p")
			h.wantViolations("after the creation")

			for i, b := range h.partition("d.t", "p").Placement.Buckets() {
				inRack := map[byte]int{}
				for _, id := range b.Replicas {
					inRack[racks[id]]++
					if racks[id] != '-' && inRack[racks[id]] > most {
						t.Errorf("bucket %d on servers %v has too many replicas in rack %c", i, b.Replicas, racks[id])
					}
				}
			}

			replicas, _ := h.tableLoads("d.t", len(racks))
			evenShare := 24 * 3 / len(racks)
			for id, n := range replicas {
				if racks[id] == '-' && n > evenShare+3 {
					t.Errorf("replicas = %v, want at most about %d on server %d", replicas, evenShare, id)
				}
			}
		})
	}
}

// Any one partition may take all writes.
func TestGoals_LeadersAreEvenInEachPartition(t *testing.T) {
	testkit.Slow(t)
	for _, c := range []struct {
		before, added string
		buckets       int
	}{
		{"---", "---", 12}, {"abc", "abc", 12}, {"---", "-", 12}, {"---", "--", 10}, {"----", "--", 6}, {"---", "---", 3},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			servers := len(c.before + c.added)
			h := rackedHistory(t, c.before)
			h.dailyTable("d.t", c.buckets, 3)
			for day := range 31 {
				h.create("d.t", fmt.Sprint(day))
			}
			for i := range c.added {
				h.registerOnRack(len(c.before)+i, c.added[i:i+1])
			}
			h.rebalance()

			for day := range 31 {
				leaders := make([]int, servers)
				for _, b := range h.partition("d.t", fmt.Sprint(day)).Placement.Buckets() {
					leaders[b.Replicas[0]]++
				}
				if slices.Max(leaders)-slices.Min(leaders) > 1 {
					t.Errorf("the leaders of day %d are %v", day, leaders)
				}
			}
			if _, total := h.tableLoads("d.t", servers); slices.Max(total)-slices.Min(total) > 1+slices.Max(total)/10 {
				t.Errorf("the leaders of all days are %v", total)
			}
		})
	}
}

// The newest partition takes the writes, so an empty server gets only its share of it. A rebalance then
// evens out each partition, so that retention does not undo its work.
func TestGoals_AddedServers(t *testing.T) {
	h := rackedHistory(t, "abcabc")
	h.dailyTable("d.t", 12, 3)
	for day := range 10 {
		h.create("d.t", fmt.Sprint(day))
	}
	for i, rack := range []string{"a", "b", "c"} {
		h.registerOnRack(6+i, rack)
	}

	h.create("d.t", "10")
	if replicas, _ := h.tableLoads("d.t", 9); !slices.Equal(replicas[6:], []int{4, 4, 4}) {
		t.Errorf("replicas = %v, want 4 on each new server", replicas)
	}

	h.wantViolations("with new servers", "even-table 0 [d.t]", "even-total 0 []")
	if p := h.rebalance(); p.Copies != 120 {
		t.Errorf("the plan copies %d replicas, want 120", p.Copies)
	}
	for day := range 10 {
		h.must(catalog.DropPartitions{Table: "d.t", Specs: dt(fmt.Sprint(day))})
		h.wantViolations(fmt.Sprint("after the drop of day ", day))
	}
}

func TestGoals_RebalanceConvertsToReplicationFactor(t *testing.T) {
	h := rackedHistory(t, "aabbcc")
	h.dailyTable("d.t", 6, 1)
	h.create("d.t", "p", "q")
	for _, step := range []struct{ factor, want, copies int }{{3, 3, 24}, {9, 6, 36}, {2, 2, 0}} {
		h.setFactor("d.t", step.factor)
		h.wantViolations(fmt.Sprint("with factor ", step.factor), "replica-count 12 [d.t]")
		if p := h.rebalance(); p.Copies != step.copies {
			t.Errorf("factor %d: the plan copies %d replicas, want %d", step.factor, p.Copies, step.copies)
		}

		h.last.eachBucket(func(ref catalog.BucketRef, b catalog.BucketState, replicas []catalog.ServerID) {
			if len(replicas) != step.want || int(b.MinISR) != step.want/2+1 {
				t.Errorf("factor %d: %s has the replicas %v and the minimum ISR %d", step.factor, ref, replicas, b.MinISR)
			}
		})
	}
}

func TestGoals_SurplusSparesLastInSyncReplica(t *testing.T) {
	h := spread(t, make([]int, 3), repeat(1, 0, 1, 2))
	h.setFactor("d.t", 1)
	h.expireNow(0, 1)
	h.must(catalog.TagServer{IDs: ids(2), Tag: catalog.TemporaryOffline})
	h.rebalance()
	if b, replicas := h.bucket(partitionRef(h, "p", 0)); b.Leader != 2 || !slices.Equal(replicas, ids(2)) {
		t.Errorf("leader = %d, replicas = %v, want only server 2", b.Leader, replicas)
	}
}

func TestGoals_GrowthStaysWithinReplicaLimit(t *testing.T) {
	h := rackedHistory(t, "---")
	h.dailyTable("d.t", 3, 1)
	h.create("d.t", "p")
	h.must(catalog.SetLimits{Limits: catalog.Limits{Replicas: 7}})
	h.setFactor("d.t", 3)
	h.rebalance()
	if n := h.partition("d.t", "p").Placement.ReplicaCount(); n != 6 {
		t.Errorf("the partition has %d replicas, want 2 of each bucket", n)
	}
	h.must(catalog.SetLimits{Limits: catalog.Limits{Replicas: 9}})
	h.wantViolations("with a higher limit", "replica-count 3 [d.t]")
}

func TestViolations_SurviveUnrelatedCommands(t *testing.T) {
	h := spread(t, make([]int, 2), repeat(4, 0))
	memo := h.last.violations
	h.must(syscmd.RegisterClient{})
	h.editServer(0, func(v *catalog.Server) { v.RenewTime++ })
	if h.last.violations != memo {
		t.Error("a command that does not concern placement discarded the memoized violations")
	}
}
