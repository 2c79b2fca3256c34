package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/balance"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// million returns a state with 1,000,000 buckets of 3 replicas each. They belong to 15,625
// partitions of 8 tables and are spread over 100 servers in 5 racks.
func million(t testing.TB) *State {
	t.Helper()
	tx := New().Begin()
	rev := catalog.Revision(0)
	do := func(c catalog.Command) {
		rev++
		if r, _ := tx.Apply(rev, Envelope{Wall: 1}, c); r.Rejection.Code != catalog.Done {
			t.Fatalf("%s: %v", c.Kind(), r.Err())
		}
	}

	do(NewTerm{Term: 1})
	do(catalog.CreateDatabase{Name: "d"})
	for i := range 100 {
		do(syscmd.RegisterServer{
			ID: catalog.ServerID(i), DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000, Rack: "r" + itoa(int64(i%5)),
		})
	}

	left := 15_625
	for i := range 8 {
		c := ordersTable("d.t"+itoa(int64(i)), 64)
		c.Properties = []catalog.Property{replication(3)}
		do(c)
		for n := min(left, 1954); n > 0; {
			var values []string
			for ; len(values) < 300 && n > 0; n-- {
				values = append(values, utoa(uint64(100_000+left)))
				left--
			}
			do(catalog.CreatePartitions{Table: c.Table, Specs: dt(values...)})
		}
	}
	return tx.Publish()
}

// BenchmarkLoseServer measures the loss of one of 100 servers that host 1,000,000 buckets. A single
// command elects new leaders for the 10,000 buckets that the server led and removes the server from
// 20,000 other ISRs.
func BenchmarkLoseServer(b *testing.B) {
	s := million(b)
	v, _ := s.Server(42)
	b.ResetTimer()
	for range b.N {
		batch := s.Begin()
		_, ev := batch.Apply(s.Revision()+1, Envelope{Lease: 20_000}, ExpireServers{
			Servers: []Expiry{{42, v.Incarnation, v.RenewRevision}},
		})
		if len(ev.Changes) < 1000 {
			b.Fatalf("event has %d changes, want at least 1000", len(ev.Changes))
		}
	}
}

// BenchmarkPlanRebalance computes a plan that empties one of 100 servers with
// 1,000,000 buckets.
func BenchmarkPlanRebalance(b *testing.B) {
	s := million(b)
	batch := s.Begin()
	batch.Apply(s.Revision()+1, Envelope{}, catalog.TagServer{IDs: []catalog.ServerID{42}, Tag: catalog.PermanentOffline})
	s = batch.Publish()
	b.ResetTimer()
	for range b.N {
		p, err := s.PlanRebalance(0)
		if err != nil || len(p.Moves) != catalog.MaxMoves {
			b.Fatal(err)
		}
	}
}

// BenchmarkStepRebalance measures one step of a plan with 4,096 moves.
func BenchmarkStepRebalance(b *testing.B) {
	s := million(b)
	batch := s.Begin()
	batch.Apply(s.Revision()+1, Envelope{}, catalog.TagServer{IDs: []catalog.ServerID{42}, Tag: catalog.PermanentOffline})
	p, err := batch.View().PlanRebalance(0)
	if err != nil {
		b.Fatal(err)
	}

	batch.Apply(s.Revision()+2, Envelope{}, catalog.StartRebalance{ID: "r", Moves: p.Moves})
	s = batch.Publish()
	b.ResetTimer()
	for range b.N {
		if _, due := s.RebalanceDue(0); due {
			b.Fatal("a rebalance step is unexpectedly due")
		}
	}
}

// After 10,000 creations on 100 servers, the number of buckets that each server leads is within 5%
// of an even share. The same is true for replicas, unless the racks differ in size. In that case,
// each rack gets the same number of replicas.
func TestPlacement_Even(t *testing.T) {
	testkit.Slow(t)
	for name, racks := range map[string]int{"no racks": 0, "5 racks": 5, "uneven racks": 7} {
		t.Run(name, func(t *testing.T) {
			tx := New().Begin()
			rev := catalog.Revision(0)
			do := func(c catalog.Command) {
				rev++
				if r, _ := tx.Apply(rev, Envelope{Wall: 1}, c); r.Rejection.Code != catalog.Done {
					t.Fatalf("%s: %v", c.Kind(), r.Err())
				}
			}

			do(catalog.CreateDatabase{Name: "d"})
			for i := range 100 {
				c := syscmd.RegisterServer{ID: catalog.ServerID(i), DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000}
				if racks > 0 {
					c.Rack = "r" + itoa(int64(i%racks))
				}
				do(c)
			}

			c := ordersTable("d.t", 4)
			c.Properties = []catalog.Property{replication(3)}
			do(c)
			for i := range 10_000 {
				do(catalog.CreatePartitions{Table: "d.t", Specs: dt(utoa(uint64(100_000 + i)))})
			}

			leaders := make([]int, 100)
			replicas := make([]int, 100)
			tx.View().eachBucket(func(ref catalog.BucketRef, _ catalog.BucketState, list []catalog.ServerID) {
				s, _, _ := tx.View().Bucket(ref)
				leaders[s.Leader]++
				for _, id := range list {
					replicas[id]++
				}
			})

			for i := range 100 {
				if n := leaders[i]; n < 380 || n > 420 {
					t.Errorf("server %d leads %d buckets, want about 400", i, n)
				}
				if n := replicas[i]; racks != 7 && (n < 1140 || n > 1260) {
					t.Errorf("server %d holds %d replicas, want about 1200", i, n)
				}
			}
		})
	}
}

// BenchmarkViolations evaluates the goals for 1,000,000 buckets.
func BenchmarkViolations(b *testing.B) {
	s := million(b)
	for b.Loop() {
		if got := balance.Violations(balanceView{s}); len(got) > 0 {
			b.Fatalf("violations = %v, want none", got)
		}
	}
}
