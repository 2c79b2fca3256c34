package state

import (
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/rowhash"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

// corruptibleState returns a valid state with rows that exercise every invariant, and a transaction
// in which a test can violate one of them.
func corruptibleState(t *testing.T) (*State, *Txn) {
	t.Helper()
	h := newHistory(t)
	h.must(NewTerm{Term: 1, Leader: "n1"})
	h.must(ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 9, Random: 9}})
	h.servers(1, 2, 3)
	h.must(catalog.CreateDatabase{Name: "shop"})
	c := ordersTable("shop.orders", 2)
	c.Properties = []catalog.Property{replication(2)}
	h.must(c)
	h.must(plainTable("shop.plain", 3))
	h.create("shop.orders", "p0")
	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 4})
	h.create("shop.orders", "p1", "gone")
	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt("gone")})
	h.must(syscmd.ImportBatch{
		Import: importID,
		Last:   true,
		Tables: []syscmd.ImportTable{exportedTable(5, "shop.legacy", 3)},
		Partitions: []syscmd.ImportPartition{
			legacyRow(5, 20, "l"),
		},
	})

	h.must(catalog.RescaleTable{Table: "shop.legacy", Buckets: 6})
	h.must(catalog.PutKV{Key: "k", Value: []byte("v")})
	h.must(catalog.AllocateIDs{Counter: "n", Count: 3})
	id := h.client()
	h.as(id, 1, 0).must(catalog.PutKV{Key: "k2"})
	h.as(0, 0, 0)
	return h.last, h.last.Begin()
}

// editPartition replaces a partition with a modified copy, keeping the indexes and the hash
// consistent.
func editPartition(tx *Txn, table, name string, change func(*catalog.Partition)) {
	t, _ := tx.state.Table(table)
	p, _ := tx.state.Partition(t.ID, name)
	n := *p
	tx.deletePartition(p)
	change(&n)
	tx.putPartition(nil, &n)
}

// editBucket changes the second bucket of a partition.
func editBucket(tx *Txn, change func(*catalog.Bucket)) {
	editPartition(tx, "shop.orders", "p1", func(p *catalog.Partition) {
		buckets := bucketsOf(p.Placement)
		change(&buckets[1])
		p.Placement = catalog.NewPlacement(buckets)
	})
}

func editTable(tx *Txn, path string, change func(*catalog.Table)) {
	t, _ := tx.state.Table(path)
	n := *t
	n.History = slices.Clone(t.History)
	change(&n)
	tx.putTable(t, &n)
}

// When one invariant is violated, Check reports that invariant's number and no other.
func TestCheck_ReportsViolatedInvariant(t *testing.T) {
	for name, c := range map[string]struct {
		want  string
		spoil func(tx *Txn)
	}{
		"I1 legacy count at epoch 0": {"I1", func(tx *Txn) {
			editTable(tx, "shop.plain", func(t *catalog.Table) { t.LegacyCount = catalog.Some[int32](3) })
		}},
		"I2 assignment length": {"I2", func(tx *Txn) {
			editPartition(tx, "shop.orders", "p1", func(p *catalog.Partition) { p.Placement = catalog.NewPlacement(bucketsOf(p.Placement)[:3]) })
		}},
		"I2 no replicas": {"I2", func(tx *Txn) {
			editBucket(tx, func(b *catalog.Bucket) {
				*b = catalog.Bucket{BucketState: catalog.BucketState{Leader: catalog.NoServer, MinISR: 1}}
			})
		}},
		"I3 history end": {"I3", func(tx *Txn) { editTable(tx, "shop.legacy", func(t *catalog.Table) { t.Buckets = 7 }) }},
		"I3 partition from the future": {"I3", func(tx *Txn) {
			editPartition(tx, "shop.legacy", "l", func(p *catalog.Partition) { p.Epoch = 9 })
		}},
		"I4 count not in history": {"I4", func(tx *Txn) {
			editPartition(tx, "shop.orders", "p1", func(p *catalog.Partition) { p.Epoch = 0 })
		}},
		"I5 no count, not legacy": {"I5", func(tx *Txn) {
			editPartition(tx, "shop.legacy", "l", func(p *catalog.Partition) { p.Legacy = false })
		}},
		"I5 count and legacy": {"I5", func(tx *Txn) {
			editPartition(tx, "shop.legacy", "l", func(p *catalog.Partition) { p.Buckets = 3 })
		}},
		"I6 table counter":     {"I6", func(tx *Txn) { tx.state.cluster.NextTable = 5 }},
		"I6 partition counter": {"I6", func(tx *Txn) { tx.state.cluster.NextPartition = 20 }},
		"I6 client counter":    {"I6", func(tx *Txn) { tx.state.cluster.NextClient = 1 }},
		"I6 ID of a dropped partition": {"I6", func(tx *Txn) {
			editPartition(tx, "shop.orders", "p1", func(p *catalog.Partition) { p.ID = 2 })
		}},
		"I7 table gone": {"I7", func(tx *Txn) {
			t, _ := tx.state.Table("shop.legacy")
			set, _ := tree.Get(&tx.state.parts, t.ID)
			tx.deleteTable(t)
			tree.Set(&tx.state.parts, tx.state.gen, t.ID, set)
		}},
		"I7 database gone": {"I7", func(tx *Txn) {
			d, _ := tx.state.Database("shop")
			tx.deleteDatabase(d)
		}},
		"I8 leader not in ISR": {"I8", func(tx *Txn) { editBucket(tx, func(b *catalog.Bucket) { b.Leader = 77 }) }},
		"I8 ISR outside the replicas": {"I8", func(tx *Txn) {
			editBucket(tx, func(b *catalog.Bucket) { b.ISR = append(b.ISR, 77) })
		}},
		"I8 replica listed twice": {"I8", func(tx *Txn) {
			editBucket(tx, func(b *catalog.Bucket) { b.Replicas = slices.Repeat(b.Replicas, 2) })
		}},
		"I8 ISR without a leader": {"I8", func(tx *Txn) { editBucket(tx, func(b *catalog.Bucket) { b.Leader = catalog.NoServer }) }},
		"I8 eligible despite a full ISR": {"I8", func(tx *Txn) {
			editBucket(tx, func(b *catalog.Bucket) {
				b.Replicas = serverlist.With(b.Replicas, 9)
				b.Eligible = ids(9)
			})
		}},
		"I10 hosted objects": {"I10", func(tx *Txn) {
			id, _, _ := tree.First(&tx.state.hosts)
			*tx.ownHosted(id).objects.word(tx.state.gen, 640) |= 1
		}},
		"I10 hosted counts": {"I10", func(tx *Txn) {
			id, _, _ := tree.First(&tx.state.hosts)
			tx.ownHosted(id).leaders++
		}},
		"I9 coordinator epoch": {"I9", func(tx *Txn) { tx.state.cluster.Coordinator = -2 }},
		"I10 name index": {"I10", func(tx *Txn) {
			t, _ := tx.state.Table("shop.orders")
			set := tx.ownPartitions(t.ID)
			p, _ := tree.Get(&set.byName, "p1")
			tree.Delete(&set.byName, tx.state.gen, "p1")
			tree.Set(&set.byName, tx.state.gen, "p2", p)
		}},
		"I10 legacy counter": {"I10", func(tx *Txn) {
			t, _ := tx.state.Table("shop.legacy")
			tx.ownPartitions(t.ID).legacy = 0
		}},
		"I10 epoch counter": {"I10", func(tx *Txn) {
			t, _ := tx.state.Table("shop.orders")
			tree.Set(&tx.ownPartitions(t.ID).perEpoch, tx.state.gen, 0, 2)
		}},
		"I10 unassigned index": {"I10", func(tx *Txn) {
			t, _ := tx.state.Table("shop.legacy")
			tree.Delete(&tx.ownPartitions(t.ID).unplaced, tx.state.gen, 20)
		}},
		"I10 key of a row": {"I10", func(tx *Txn) {
			v, _ := tree.Get(&tx.state.kv, "k")
			tree.Delete(&tx.state.kv, tx.state.gen, "k")
			tree.Set(&tx.state.kv, tx.state.gen, "kk", v)
		}},
		"I10 client window": {"I10", func(tx *Txn) {
			c, _ := tree.Get(&tx.state.clients, 1)
			tx.touch(c, Envelope{})
			c, _ = tree.Get(&tx.state.clients, 1)
			tx.state.hash -= *rowhash.Of(c)
			c.Watermark = 1
			*rowhash.Of(c) = tx.hash.row(c)
			tx.state.hash += *rowhash.Of(c)
		}},
		"I11 sum": {"I11", func(tx *Txn) { tx.state.hash++ }},
		"I11 row": {"I11", func(tx *Txn) {
			v, _ := tree.Get(&tx.state.kv, "k")
			n := *v
			n.Value = []byte("w")
			tree.Set(&tx.state.kv, tx.state.gen, "k", &n)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			healthy, b := corruptibleState(t)
			if err := healthy.Check(); err != nil {
				t.Fatalf("the check failed before the state was corrupted: %v", err)
			}
			c.spoil(b)
			expectOnly(t, c.want, b.Publish().Check())
			expectRecoverable(t, b.Publish())
		})
	}
}

// expectOnly checks that there is at least one violation, and that all violations are of the given
// invariant.
func expectOnly(t *testing.T, want string, err error) {
	t.Helper()
	if err == nil {
		t.Fatalf("no violation reported, want %s", want)
	}
	for _, line := range strings.Split(err.Error(), "\n") {
		if !strings.HasPrefix(line, want+":") {
			t.Errorf("got violation %q, want only violations of %s", line, want)
		}
	}
}

// When one two-state invariant is violated, checkStep reports that invariant's number and no other.
func TestCheckStep_ReportsViolatedInvariant(t *testing.T) {
	for name, c := range map[string]struct {
		want  string
		spoil func(tx *Txn)
	}{
		"I1 own count": {"I1", func(tx *Txn) {
			editPartition(tx, "shop.orders", "p1", func(p *catalog.Partition) { p.Buckets = 2 })
		}},
		"I1 legacy count lost at a rescale": {"I1", func(tx *Txn) {
			editTable(tx, "shop.legacy", func(t *catalog.Table) {
				t.Epoch = 2
				t.Buckets = 8
				t.LegacyCount = catalog.Some[int32](6)
			})
		}},
		"I3 count without epoch": {"I3", func(tx *Txn) { editTable(tx, "shop.orders", func(t *catalog.Table) { t.Buckets = 9 }) }},
		"I3 epoch by two": {"I3", func(tx *Txn) {
			editTable(tx, "shop.orders", func(t *catalog.Table) {
				t.Epoch = 3
				t.Buckets = 9
			})
		}},
		"I3 epoch back": {"I3", func(tx *Txn) {
			editTable(tx, "shop.orders", func(t *catalog.Table) {
				t.Epoch = 0
				t.Buckets = 2
			})
		}},
		"I3 epoch without count": {"I3", func(tx *Txn) { editTable(tx, "shop.orders", func(t *catalog.Table) { t.Epoch = 2 }) }},
		"I6 counter back":        {"I6", func(tx *Txn) { tx.state.cluster.NextPartition-- }},
		"I6 named counter back": {"I6", func(tx *Txn) {
			c, _ := tree.Get(&tx.state.counters, "n")
			tx.putCounter(c, &catalog.Counter{Name: "n", Next: 2})
		}},
		"I6 partition ID again": {"I6", func(tx *Txn) {
			tx.putPartition(nil, &catalog.Partition{ID: 2, Table: 0, Name: "again", Buckets: 4, Epoch: 1})
		}},
		"I6 table ID again": {"I6", func(tx *Txn) {
			tx.putTable(nil, &catalog.Table{ID: 2, Path: "shop.x", Buckets: 1, Schemas: []catalog.Schema{{}}})
		}},
		"I9 epoch without a term":  {"I9", func(tx *Txn) { tx.state.cluster.Coordinator++ }},
		"I9 term without an epoch": {"I9", func(tx *Txn) { tx.state.cluster.Term++ }},
		"I9 epoch by two": {"I9", func(tx *Txn) {
			tx.state.cluster.Term++
			tx.state.cluster.Coordinator += 2
		}},
		"I9 clock back": {"I9", func(tx *Txn) { tx.state.cluster.Wall-- }},
	} {
		t.Run(name, func(t *testing.T) {
			healthy, b := corruptibleState(t)
			if err := checkStep(healthy, healthy); err != nil {
				t.Fatalf("the check failed before the state was corrupted: %v", err)
			}
			c.spoil(b)
			expectOnly(t, c.want, checkStep(healthy, b.Publish()))
		})
	}
}

// A partition has no effective bucket count in two cases: it has neither its own count nor the
// legacy flag, or it is a legacy partition and its table was rescaled but has no legacy count.
func TestEffectiveCount_NeverGuesses(t *testing.T) {
	for _, c := range []struct {
		name string
		t    catalog.Table
		p    catalog.Partition
		want int32
	}{
		{"own count", catalog.Table{Buckets: 4, Epoch: 3, LegacyCount: catalog.Some[int32](2)}, catalog.Partition{Buckets: 7}, 7},
		{"legacy at epoch 0", catalog.Table{Buckets: 4}, catalog.Partition{Legacy: true}, 4},
		{"legacy with legacy count", catalog.Table{Buckets: 8, Epoch: 2, LegacyCount: catalog.Some[int32](4)}, catalog.Partition{Legacy: true}, 4},
		{"legacy without legacy count", catalog.Table{Buckets: 8, Epoch: 1}, catalog.Partition{Legacy: true}, 0},
		{"neither, epoch 0", catalog.Table{Buckets: 8}, catalog.Partition{}, 0},
		{"neither, epoch 1", catalog.Table{Buckets: 8, Epoch: 1, LegacyCount: catalog.Some[int32](4)}, catalog.Partition{}, 0},
	} {
		got, err := catalog.EffectiveCount(&c.t, &c.p)
		if got != c.want || (err != nil) != (c.want == 0) {
			t.Errorf("%s: EffectiveCount() = %d, %v, want %d", c.name, got, err, c.want)
		}
		if err != nil && !strings.HasPrefix(err.Error(), "STALE_METADATA") {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
