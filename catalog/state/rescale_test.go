package state

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/internal/syscmd"
)

// Each partition keeps the bucket count that it was created with.
func TestRescale_BeforeAndAfter(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	h.create("shop.orders", "p1")
	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 4})
	h.create("shop.orders", "p2")
	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 3})
	h.create("shop.orders", "p3")
	if d := cmp.Diff(map[string]int32{"p1": 2, "p2": 4, "p3": 3}, h.counts("shop.orders")); d != "" {
		t.Error(d)
	}

	got := h.table("shop.orders")
	var history [][2]int
	for _, e := range got.History {
		history = append(history, [2]int{int(e.Epoch), int(e.Buckets)})
	}

	if d := cmp.Diff([][2]int{{0, 2}, {1, 4}, {2, 3}}, history); d != "" || got.Epoch != 2 {
		t.Errorf("layout epoch = %d, want 2; history diff: %s", got.Epoch, d)
	}
}

// A rescale sets the legacy count once, even if the table has no partitions.
func TestRescale_BeforeAnyPartition(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 6})
	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 8})
	if got := h.table("shop.orders"); got.LegacyCount != catalog.Some[int32](4) || got.Epoch != 2 || got.Buckets != 8 {
		t.Errorf("legacy count = %v, epoch = %d, buckets = %d, want 4, 2 and 8", got.LegacyCount, got.Epoch, got.Buckets)
	}
}

// Rescaling from 4 to 6 to 8 buckets leaves legacy partitions at 4.
func TestRescale_LegacyPartitions(t *testing.T) {
	h := newHistory(t)
	importLegacy(h, 4, "l1", "l2")
	want := map[string]int32{"l1": 4, "l2": 4}
	for i, n := range []int32{6, 8} {
		h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: n})
		name := "n" + itoa(int64(i))
		h.create("shop.orders", name)
		want[name] = n
		if d := cmp.Diff(want, h.counts("shop.orders")); d != "" {
			t.Errorf("after rescale to %d: -want +got\n%s", n, d)
		}
	}

	if got := h.table("shop.orders"); got.LegacyCount != catalog.Some[int32](4) {
		t.Errorf("legacy count = %v, want 4", got.LegacyCount)
	}
}

// A rescale to the current bucket count succeeds without incrementing the epoch.
func TestRescale_SameCountIsNoOp(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	res := h.mustNotChange(catalog.RescaleTable{Table: "shop.orders", Buckets: 4})
	if res.BucketCount != 4 || res.LayoutEpoch != 0 {
		t.Errorf("result = %+v, want 4 buckets at epoch 0", res)
	}
	if got := h.table("shop.orders"); got.LegacyCount.Set || got.Epoch != 0 {
		t.Errorf("table has unexpected fields: %+v", got)
	}
}

// Each rejection has the expected code, and the expected epoch is checked first.
func TestRescale_Rejections(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.must(plainTable("shop.plain", 4))
	id := h.table("shop.orders").ID
	h.mustReject(catalog.ErrInvalidAlterTable, catalog.RescaleTable{Table: "shop.plain", Buckets: 8}, "shop.plain",
		"not partitioned")
	for _, n := range []int32{0, -1, -1 << 31} {
		h.mustReject(catalog.ErrInvalidAlterTable, catalog.RescaleTable{Table: "shop.orders", Buckets: n},
			"bucket count "+itoa(int64(n))+" must be at least 1")
	}

	h.mustReject(catalog.ErrBucketMaxNum, catalog.RescaleTable{Table: "shop.orders", Buckets: 4097}, "4097", "4096")
	h.mustReject(catalog.ErrTableNotExist, catalog.RescaleTable{Table: "shop.none", Buckets: 8})
	h.mustReject(catalog.ErrTableNotExist,
		catalog.RescaleTable{Table: "shop.orders", TableID: catalog.Some(id + 1), Buckets: 8})
	res := h.mustReject(catalog.ErrVersionConflict,
		catalog.RescaleTable{Table: "shop.orders", Buckets: -5, ExpectedEpoch: catalog.Some[catalog.Epoch](3)})
	if res.Rejection.Current != 0 {
		t.Errorf("current epoch in the rejection = %d, want 0", res.Rejection.Current)
	}

	h.must(
		catalog.RescaleTable{
			Table:         "shop.orders",
			TableID:       catalog.Some(id),
			Buckets:       8,
			ExpectedEpoch: catalog.Some[catalog.Epoch](0),
		},
	)
	res = h.mustReject(catalog.ErrVersionConflict,
		catalog.RescaleTable{Table: "shop.orders", Buckets: 8, ExpectedEpoch: catalog.Some[catalog.Epoch](0)})
	if res.Rejection.Current != 1 {
		t.Errorf("current epoch in the rejection = %d, want 1", res.Rejection.Current)
	}
}

// A table that is tiered to Iceberg, Hudi or Lance cannot be rescaled. Setting the lake format
// without enabling tiering does not prevent a rescale, but the rescaled table can then no longer be
// tiered.
func TestRescale_FixedCountLakeFormats(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	on := []catalog.Property{
		{Key: catalog.PropLakeEnabled, Value: "true"},
	}
	off := []catalog.Property{
		{Key: catalog.PropLakeEnabled, Value: "false"},
	}

	for _, format := range []string{"iceberg", "hudi", "lance", "Iceberg"} {
		name := "d." + format
		c := ordersTable(name, 2)
		c.Properties = []catalog.Property{{Key: catalog.PropLakeFormat, Value: format}}
		h.must(c)
		h.must(catalog.AlterTable{Table: name, Set: on})
		h.mustReject(
			catalog.ErrInvalidAlterTable,
			catalog.RescaleTable{Table: name, Buckets: 4, Step: catalog.RescalePrepare},
			"tiered to",
		)
		h.must(catalog.AlterTable{Table: name, Set: off})
		h.must(catalog.RescaleTable{Table: name, Buckets: 4})
		h.mustReject(catalog.ErrInvalidAlterTable, catalog.AlterTable{Table: name, Set: on}, "layout epoch 1", "tiered to")
		// Everything else may be altered.
		h.must(catalog.AlterTable{Table: name, Set: []catalog.Property{{Key: "k", Value: "v"}}})
	}
}

// If a Paimon table has no bucket key, its bucket option is -1, which is a mode rather than a
// count. The lake table needs no rescale.
func TestRescale_PaimonWithoutBucketKey(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(catalog.CreateTable{
		Table:         "d.log",
		Columns:       []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys: []string{"dt"},
		Buckets:       catalog.Some[int32](2),
		Properties: []catalog.Property{
			{Key: catalog.PropLakeFormat, Value: "paimon"},
			{Key: catalog.PropLakeEnabled, Value: "true"},
		},
	})

	if got := h.table("d.log"); got.PropagatesRescale() {
		t.Errorf("PropagatesRescale() = true for table %+v, want false", got)
	}
	h.must(catalog.RescaleTable{Table: "d.log", Buckets: 4})
}

// A table with the aggregation merge engine can be rescaled. TestAggregation_RestartAfterRescale in
// package routing covers the restart of its writers.
func TestRescale_Aggregation(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	c := ordersTable("d.sums", 2)
	c.Properties = []catalog.Property{{Key: tablerules.PropMergeEngine, Value: "aggregation"}}
	h.must(c)
	h.must(catalog.RescaleTable{Table: "d.sums", Buckets: 3})
}

// The bucket count is not a property. An attempt to set or reset it as a property is rejected with
// a message that points to the rescale command.
func TestAlter_BucketNum(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.mustReject(catalog.ErrInvalidAlterTable,
		catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: "bucket.num", Value: "8"}}}, "bucket.num",
		"rescale the table")
	h.mustReject(catalog.ErrInvalidAlterTable, catalog.AlterTable{Table: "shop.orders", Reset: []string{"bucket.num"}},
		"bucket.num", "rescale the table")
}

func (h *history) prepare(path string, buckets int32) catalog.PendingRescale {
	h.t.Helper()
	return h.must(catalog.RescaleTable{Table: path, Buckets: buckets, Step: catalog.RescalePrepare}).PendingRescale
}

func confirmation(path string, p catalog.PendingRescale) catalog.RescaleTable {
	return catalog.RescaleTable{Table: path, Buckets: p.Buckets, Step: catalog.RescaleConfirm, Token: p.Token}
}

func (h *history) rescaleWithLake(path string, buckets int32) {
	h.t.Helper()
	r := h.must(confirmation(path, h.prepare(path, buckets)))
	if r.BucketCount != buckets || !r.PendingRescale.IsZero() {
		h.t.Fatalf("result of the confirmation = %+v, want %d buckets and no pending rescale", r, buckets)
	}
}

// tieredHistory returns a history with the table d.t, which has 4 buckets and is tiered to Paimon.
func tieredHistory(t *testing.T) *history {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(historicalTable("d.t", 4, "false"))
	return h
}

// Sending the same rescale ten times increments the epoch once, and every retry returns the
// original result.
func TestRescale_Retries(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	client := h.firstID(syscmd.RegisterClient{})
	h.env.Client = catalog.ClientID(client)
	h.env.Sequence = 1
	first := h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 4})
	for range 9 {
		if d := cmp.Diff(first, h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 4})); d != "" {
			t.Fatalf("the retry returned a different result: %s", d)
		}
	}

	if got := h.table("shop.orders"); got.Epoch != 1 || len(got.History) != 2 {
		t.Errorf("epoch = %d, history = %v, want epoch 1 and 2 entries", got.Epoch, got.History)
	}
	if first.Revision == h.rev || !first.Changed {
		t.Errorf("result = %+v at current revision %d, want a change at an earlier revision", first, h.rev)
	}
}

// When the history exceeds maxHistory entries, the epochs that have no partitions are removed from
// it. All other epochs are kept.
func TestRescale_HistoryLimit(t *testing.T) {
	tx := New().Begin()
	rev := catalog.Revision(0)
	do := func(c catalog.Command) {
		t.Helper()
		rev++
		if r, _ := tx.Apply(rev, Envelope{}, c); r.Rejection.Code != catalog.Done {
			t.Fatalf("%s: %v", c.Kind(), r.Err())
		}
	}

	do(catalog.CreateDatabase{Name: "shop"})
	do(ordersTable("shop.orders", 1))
	for i := range maxHistory + 200 {
		if i%400 == 7 {
			do(catalog.CreatePartitions{Table: "shop.orders", Specs: dt(itoa(int64(i)))})
		}
		do(catalog.RescaleTable{Table: "shop.orders", Buckets: int32(2 + i%2)})
	}

	s := tx.Publish()
	if err := s.Check(); err != nil {
		t.Fatal(err)
	}

	table, _ := s.Table("shop.orders")
	if n := len(table.History); n > maxHistory || table.Epoch != maxHistory+200 {
		t.Errorf("history has %d entries at epoch %d, want at most maxHistory entries at epoch maxHistory+200", n,
			table.Epoch)
	}

	for i, want := range []catalog.Epoch{7, 407, 807} {
		if got := table.History[i].Epoch; got != want {
			t.Errorf("history entry %d has epoch %d, want %d because that epoch has a partition", i, got, want)
		}
	}
}

func setTarget(size, lowest, highest string) catalog.AlterTable {
	return catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{
		{Key: catalog.PropTargetSize, Value: size},
		{Key: catalog.PropMinBuckets, Value: lowest},
		{Key: catalog.PropMaxBuckets, Value: highest},
	}}
}

func TestSizeTarget_RejectsInvalidProperties(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.mustReject(catalog.ErrInvalidConfig, setTarget("1.5GiB", "1", "8"), catalog.PropTargetSize, "1.5GiB", "whole number")
	h.mustReject(catalog.ErrInvalidConfig, setTarget("1GiB", "0", "8"), catalog.PropMinBuckets)
	h.mustReject(catalog.ErrInvalidConfig, setTarget("1GiB", "9", "8"), "is 9, want at most", "which is 8")

	h.must(setTarget("1GiB", "2", "8"))
	h.mustReject(catalog.ErrInvalidConfig,
		catalog.AlterTable{Table: "shop.orders", Reset: []string{catalog.PropTargetSize}}, "reset them together")
}

func TestSizeTarget_LimitsManualRescale(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.must(setTarget("1GiB", "2", "8"))
	h.mustReject(
		catalog.ErrInvalidAlterTable,
		catalog.RescaleTable{Table: "shop.orders", Buckets: 1},
		"below",
		"which is 2",
	)
	h.mustReject(
		catalog.ErrInvalidAlterTable,
		catalog.RescaleTable{Table: "shop.orders", Buckets: 9},
		"above",
		"which is 8",
	)
	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 8})
}

// An operator can change the table between the leader's decision and its command.
func TestSizeTarget_RejectsOvertakenEstimate(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	estimate := catalog.SizeEstimate{TargetBytes: 1 << 30, PartitionBytes: 8 << 30, Partitions: 7}
	rescale := catalog.RescaleTable{Table: "shop.orders", Buckets: 8, Estimate: estimate}

	h.must(setTarget("1GiB", "1", "8"))
	h.mustReject(catalog.ErrVersionConflict, rescale)

	h.must(catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{
		{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropAutoRetention, Value: "-1"},
	}})
	h.must(setTarget("2GiB", "1", "8"))
	h.mustReject(catalog.ErrVersionConflict, rescale)

	h.must(setTarget("1GiB", "1", "8"))
	h.must(rescale)
	if got := h.table("shop.orders").History[1].Estimate; got != estimate {
		t.Errorf("the history has the estimate %+v, want %+v", got, estimate)
	}
}

func TestSizeTarget_LowestCountIsTheDefault(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.must(catalog.CreateTable{
		Table: "shop.users", Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}},
		Properties: setTarget("1GiB", "3", "8").Set,
	})
	if got := h.table("shop.users").Buckets; got != 3 {
		t.Errorf("the table has %d buckets, want 3", got)
	}
}
