package state

import (
	"math/rand/v2"
	"slices"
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

// A table that is tiered to Paimon can be rescaled after its lake table has been rescaled.
func TestRescale_Lakes(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	c := ordersTable("d.paimon", 2)
	c.Properties = []catalog.Property{{Key: catalog.PropLakeFormat, Value: "paimon"}}
	h.must(c)
	// The table is not tiered, so there is no lake table to rescale.
	h.must(catalog.RescaleTable{Table: "d.paimon", Buckets: 3})
	h.must(catalog.AlterTable{Table: "d.paimon", Set: []catalog.Property{{Key: catalog.PropLakeEnabled, Value: "true"}}})
	if pending := h.table("d.paimon").PendingRescale; pending.Buckets != 3 {
		t.Errorf("pending rescale = %+v, want one to 3 buckets, which the lake table has missed", pending)
	}

	h.rescaleWithLake("d.paimon", 3)
	h.mustReject(catalog.ErrInvalidAlterTable, catalog.RescaleTable{Table: "d.paimon", Buckets: 4}, "prepare")
	h.mustNotChange(catalog.RescaleTable{Table: "d.paimon", Buckets: 3})
	h.rescaleWithLake("d.paimon", 4)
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

// Every rejection happens before the lake is changed, and none afterward.
func TestRescale_ConfirmIgnoresQuotaAndLimits(t *testing.T) {
	h := tieredHistory(t)
	pending := h.prepare("d.t", 8)
	h.must(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Bytes: 1, Buckets: 2}})
	h.must(confirmation("d.t", pending))
	if got := h.table("d.t"); got.Buckets != 8 || got.Epoch != 1 {
		t.Errorf("table has %d buckets at epoch %d, want 8 at epoch 1", got.Buckets, got.Epoch)
	}

	h.mustReject(catalog.ErrNoSpace, catalog.RescaleTable{Table: "d.t", Buckets: 2, Step: catalog.RescalePrepare})
	reopened := h.must(catalog.RescaleTable{Table: "d.t", Buckets: 2, Step: catalog.RescaleFail}).PendingRescale
	if canceled := h.prepare("d.t", 8); reopened.Buckets != 8 || canceled != reopened {
		t.Errorf("pending rescales are %+v and %+v, want the same one to 8 buckets", reopened, canceled)
	}
}

func TestRescale_PendingBlocksShortcuts(t *testing.T) {
	h := tieredHistory(t)
	replaced := h.prepare("d.t", 6)
	pending := h.prepare("d.t", 8)

	off := []catalog.Property{{Key: catalog.PropLakeEnabled, Value: "false"}}
	h.mustReject(catalog.ErrInvalidAlterTable, catalog.AlterTable{Table: "d.t", Set: off}, "pending rescale to 8")
	h.mustReject(catalog.ErrInvalidAlterTable, catalog.RescaleTable{Table: "d.t", Buckets: 4}, "prepare")
	h.mustReject(catalog.ErrInvalidArgument, catalog.RescaleTable{Table: "d.t", Buckets: 4, Step: 9}, "step is 9")

	put := []catalog.Op{{Key: "k"}}
	h.mustReject(catalog.ErrVersionConflict,
		catalog.Txn{RescaleTable: catalog.Some(confirmation("d.t", replaced)), Ops: put}, "stay pending")
	h.must(catalog.Txn{RescaleTable: catalog.Some(confirmation("d.t", pending)), Ops: put})
}

// The lake table keeps a count from after the snapshot.
func TestRescale_PendingAfterRestore(t *testing.T) {
	h := tieredHistory(t)
	snapshot := h.last
	restore := func(into *State) catalog.PendingRescale {
		to := catalog.Incarnation{Number: snapshot.Incarnation().Number + 1}
		table, _ := into.PrepareRestore(snapshot, to).Table("d.t")
		return table.PendingRescale
	}
	if got := restore(h.last); !got.IsZero() {
		t.Errorf("without a later rescale, pending rescale = %+v, want none", got)
	}

	h.rescaleWithLake("d.t", 8)
	for name, into := range map[string]*State{"same cluster": h.last, "replacement": New()} {
		if got := restore(into); got.Buckets != 4 || got.Token <= h.last.Revision() {
			t.Errorf("%s: pending rescale = %+v, want 4 buckets and a new token", name, got)
		}
	}
}

// Three callers rescale concurrently, and each may crash at any step. The lake table must have the table's count
// whenever no rescale is pending. Without fencing, that only holds once every write has been reported.
func TestRescale_RacingCallers(t *testing.T) {
	type phase int
	const (
		preparing phase = iota
		writing
		reporting
		done
	)
	type caller struct {
		phase   phase
		pending catalog.PendingRescale
	}

	for seed := range uint64(400) {
		r := rand.New(rand.NewPCG(seed, 0))
		h := tieredHistory(t)
		isFenced := seed%2 == 0
		lake := catalog.PendingRescale{Buckets: 4}
		callers := make([]caller, 3)

		for range 40 {
			c := &callers[r.IntN(len(callers))]
			mayCrash := isFenced || c.phase != reporting
			if mayCrash && r.IntN(10) == 0 {
				c.phase = done
			}

			switch c.phase {
			case preparing:
				c.pending = h.prepare("d.t", 4+r.Int32N(3))
				c.phase = writing
			case writing:
				if !isFenced || c.pending.Token >= lake.Token {
					lake = c.pending
				}
				c.phase = reporting
			case reporting:
				report := confirmation("d.t", c.pending)
				if r.IntN(5) == 0 {
					report.Step = catalog.RescaleFail
				}
				c.pending = h.must(report).PendingRescale
				c.phase = writing
				if c.pending.IsZero() || report.Step == catalog.RescaleFail {
					c.phase = done
				}
			case done:
				c.phase = preparing
			}

			table := h.table("d.t")
			isUnreported := slices.ContainsFunc(callers, func(c caller) bool { return c.phase == reporting })
			mayBeOverwritten := isUnreported && !isFenced
			mayDiffer := !table.PendingRescale.IsZero() || mayBeOverwritten
			if !mayDiffer && lake.Buckets != table.Buckets {
				t.Fatalf("seed %d: the lake has %d buckets and the table %d", seed, lake.Buckets, table.Buckets)
			}
		}
	}
}

// A rescale is rejected if the table was dropped and recreated between the read and the commit.
func TestRescale_RecreatedTable(t *testing.T) {
	h := newHistory(t)
	was := h.orders(2)
	h.must(catalog.DropTable{Table: "shop.orders", TableID: catalog.Some(was.ID)})
	now := h.orders(5)
	for _, c := range []catalog.Command{
		catalog.RescaleTable{Table: "shop.orders", TableID: catalog.Some(was.ID), Buckets: 8},
		catalog.CreatePartitions{Table: "shop.orders", TableID: catalog.Some(was.ID), Specs: dt("p")},
		catalog.DropPartitions{Table: "shop.orders", TableID: catalog.Some(was.ID), Specs: dt("p"), IfExists: true},
		catalog.AlterTable{Table: "shop.orders", TableID: catalog.Some(was.ID), Comment: catalog.Some("x")},
		catalog.DropTable{Table: "shop.orders", TableID: catalog.Some(was.ID)},
	} {
		h.mustReject(catalog.ErrTableNotExist, c, "ID 0", "current ID is 1")
	}

	h.mustNotChange(catalog.DropTable{Table: "shop.orders", TableID: catalog.Some(was.ID), IfExists: true})
	if got := h.table("shop.orders"); got != now || got.Epoch != 0 || h.last.PartitionCount(now.ID) != 0 {
		t.Errorf("the new table was modified: %+v", got)
	}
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
