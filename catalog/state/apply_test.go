package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/syscmd"
)

// TestApply_RescaleThenCreate checks Stave's central rule: a rescale changes the bucket count of
// new partitions only.
func TestApply_RescaleThenCreate(t *testing.T) {
	tx := New().Begin()
	rev := catalog.Revision(0)
	do := func(c catalog.Command) catalog.Result {
		t.Helper()
		rev++
		r, _ := tx.Apply(rev, Envelope{Wall: 1000}, c)
		if err := r.Err(); err != nil {
			t.Fatalf("%s: %v", c.Kind(), err)
		}
		if err := tx.Publish().Check(); err != nil {
			t.Fatalf("Check failed after %s: %v", c.Kind(), err)
		}
		return r
	}

	do(catalog.CreateDatabase{Name: "shop"})
	do(catalog.CreateTable{
		Table: "shop.orders", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](2),
	})

	spec := func(v string) []catalog.PartitionSpec { return []catalog.PartitionSpec{{{Key: "dt", Value: v}}} }
	do(catalog.CreatePartitions{Table: "shop.orders", Specs: spec("p1")})
	do(catalog.RescaleTable{Table: "shop.orders", Buckets: 4})
	do(catalog.CreatePartitions{Table: "shop.orders", Specs: spec("p2")})
	if r := do(catalog.RescaleTable{Table: "shop.orders", Buckets: 3}); r.LayoutEpoch != 2 {
		t.Errorf("epoch after two rescales = %d, want 2", r.LayoutEpoch)
	}

	do(catalog.CreatePartitions{Table: "shop.orders", Specs: spec("p3")})
	s := tx.Publish()
	table, _ := s.Table("shop.orders")
	for name, want := range map[string]int32{"p1": 2, "p2": 4, "p3": 3} {
		p, ok := s.Partition(table.ID, name)
		if !ok {
			t.Fatalf("partition %s is missing", name)
		}
		if got, err := catalog.EffectiveCount(table, p); got != want || err != nil {
			t.Errorf("effective count of %s = %d, %v, want %d", name, got, err, want)
		}
	}
}

// The state hash does not depend on how commands are batched, and does not change when the state is
// reloaded from its rows.
func TestApply_DeterministicReplay(t *testing.T) {
	log := replayLog()
	apply := func(s *State, from, to, batch int) *State {
		tx := s.Begin()
		for i := from; i < to; i++ {
			tx.Apply(catalog.Revision(i+1), Envelope{Wall: catalog.Millis(i), Lease: catalog.Millis(i)}, log[i])
			if (i+1)%batch == 0 {
				tx.Publish()
			}
		}
		return tx.Publish()
	}

	want := apply(New(), 0, len(log), 1)
	if err := want.Check(); err != nil {
		t.Fatal(err)
	}

	for _, batch := range []int{2, 7, len(log)} {
		if got := apply(New(), 0, len(log), batch); got.Hash() != want.Hash() {
			t.Errorf("with batches of %d commands, hash = %x, want %x", batch, got.Hash(), want.Hash())
		}
	}

	for cut := 0; cut <= len(log); cut += 5 {
		s := reload(t, apply(New(), 0, cut, 3))
		if got := apply(s, cut, len(log), 4); got.Hash() != want.Hash() {
			t.Errorf("after a reload at command %d, hash = %x, want %x", cut, got.Hash(), want.Hash())
		}
	}
}

func replayLog() []catalog.Command {
	log := []catalog.Command{
		NewTerm{Term: 1, Leader: "n1"},
		ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 1, Random: 2}, Level: 1},
		catalog.CreateDatabase{Name: "shop"},
		ordersTable("shop.orders", 2),
		catalog.CreatePartitions{Table: "shop.orders", Specs: dt("u1", "u2")},
		plainTable("shop.plain", 3, replication(2)),
	}

	for i := range catalog.ServerID(4) {
		log = append(log, syscmd.RegisterServer{
			ID: i, DirectoryID: "d", Listeners: []string{"h:1"}, Rack: "r" + itoa(int64(i%2)), TTL: 10_000,
		})
	}

	for i := range 20 {
		log = append(log,
			catalog.CreatePartitions{Table: "shop.orders", Specs: dt("p"+itoa(int64(i)), "q"+itoa(int64(i)))},
			catalog.RescaleTable{Table: "shop.orders", Buckets: int32(i%5 + 1)}, syscmd.AssignPending{MaxReplicas: 3},
			catalog.DropPartitions{Table: "shop.orders", Specs: dt("p" + itoa(int64(i/2))), IfExists: true}, catalog.PutKV{
				Key: itoa(int64(i % 3)), Value: []byte{byte(i)},
			},
			catalog.AllocateIDs{Counter: "n", Count: 3},
		)
	}

	return append(
		log,
		syscmd.ImportBatch{
			Import:    importID,
			Databases: []catalog.Database{{Name: "imp"}},
			Tables:    []syscmd.ImportTable{exportedTable(50, "imp.t", 4)},
		},
		syscmd.ImportBatch{
			Import:     importID,
			Skip:       2,
			Partitions: []syscmd.ImportPartition{legacyRow(50, 500, "l")},
		},
		catalog.DropTable{
			Table: "shop.plain",
		},
	)
}

// reload copies every row of a state into a new one.
func reload(t interface {
	Helper()
	Fatal(...any)
	Fatalf(string, ...any)
}, s *State,
) *State {
	t.Helper()
	l := NewLoader()
	for o := range s.Rows() {
		row := NewObject(o.Object())
		if data, err := codec.Marshal(o); err != nil || codec.Unmarshal(data, row) != nil {
			t.Fatalf("%s %+v cannot be decoded", o.Object(), o)
		}
		if p, ok := o.(*catalog.Partition); ok {
			row.(*catalog.Partition).Expiry = p.Expiry // a snapshot stores these separately
			row.(*catalog.Partition).Reshard = p.Reshard
		}
		l.Add(row)
		if client, ok := o.(*Client); ok {
			for seq, res := range client.Results() {
				if err := l.AddResult(client.ID, seq, res); err != nil {
					t.Fatal(err)
				}
			}
		}
	}

	out, err := l.Finish(s.Revision())
	if err != nil {
		t.Fatal(err)
	}
	if out.Hash() != s.Hash() {
		t.Fatalf("hash of the reloaded state = %x, want %x", out.Hash(), s.Hash())
	}
	return out
}

func TestResult_TruncationReleasesIDs(t *testing.T) {
	all := make([]catalog.IDRange, maxSpecs)
	r := catalog.Result{Partitions: all}
	trimResult(&r)
	if &r.Partitions[0] == &all[0] {
		t.Errorf("a result trimmed to %d ID ranges still keeps all %d in memory", len(r.Partitions), len(all))
	}
}
