package state

import (
	"math"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/syscmd"
)

func TestAutoPartition_KeyType(t *testing.T) {
	for _, tc := range []struct {
		typ    datatype.Type
		format string
		valid  bool
	}{
		{"STRING", "yyyy-MM-dd", true},
		{"CHAR(8)", "yyyyMMdd", true},
		{"INT", "yyyyMMdd", true},
		{"DATE", "yyyy-MM-dd", true},
		{"TIMESTAMP(3)", "yyyyMMdd", false},
		{"TIMESTAMP_LTZ(3)", "yyyy-MM-dd", false},
		{"TIME(0)", "yyyyMMdd", false},
		{"CHAR(8)", "yyyy-MM-dd", false},
		{"INT", "yyyy-MM-dd", false},
		{"SMALLINT", "yyyyMMdd", false},
		{"DOUBLE", "yyyyMMdd", false},
		{"DATE", "yyyyMMdd", false},
	} {
		t.Run(string(tc.typ)+" "+tc.format, func(t *testing.T) {
			h := newHistory(t)
			h.must(catalog.CreateDatabase{Name: "d"})
			create := catalog.CreateTable{
				Table: "d.t", Columns: []catalog.NewColumn{{Name: "dt", Type: tc.typ}}, PartitionKeys: []string{"dt"},
				Properties: []catalog.Property{
					{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropAutoFormat, Value: tc.format},
				},
			}
			if tc.valid {
				h.must(create)
			} else {
				h.mustReject(catalog.ErrInvalidTable, create, "auto partition key 'dt'")
				enable := catalog.AlterTable{Table: "d.t", Set: create.Properties}
				create.Properties = nil
				h.must(create)
				h.mustReject(catalog.ErrInvalidTable, enable, "auto partition key 'dt'")

				exported := *h.table("d.t")
				exported.Properties = enable.Set
				if _, err := newImportedTable(&exported, catalog.MaxLimits()); err != nil {
					t.Errorf("import: %v", err)
				}
			}
		})
	}
}

// sealedHistory returns a history in which partition p of the tiered table d.t is sealed. Server 1 leads its 4 buckets.
func sealedHistory(t *testing.T) *history {
	h := tieredHistory(t)
	h.servers(1)
	h.create("d.t", "p")
	h.must(h.expiry())
	return h
}

func (h *history) expiry() ExpirePartitions {
	t := h.table("d.t")
	return ExpirePartitions{Table: t.ID, Revision: t.Revision, Expired: []catalog.PartitionID{h.partition("d.t", "p").ID}}
}

func (h *history) endReport(bucket catalog.BucketID, end catalog.LogOffset) syscmd.SealedEnd {
	p := h.partition("d.t", "p")
	_, epoch := p.Placement.Leader(int(bucket))
	return syscmd.SealedEnd{
		Bucket:      catalog.BucketRef{Table: p.Table, Partition: catalog.Some(p.ID), Bucket: bucket},
		LeaderEpoch: epoch, Seal: p.Seal(), End: catalog.LogPosition{Offset: end, Epoch: epoch},
	}
}

func (h *history) reportEnds(reports ...syscmd.SealedEnd) []catalog.Code {
	return h.must(syscmd.ReportSealed{Server: 1, Incarnation: h.incarnation(1), Buckets: reports}).Buckets
}

func TestExpiry_RejectsStaleDecisions(t *testing.T) {
	h := sealedHistory(t)
	otherSeal := h.endReport(0, 5)
	otherSeal.Seal--
	otherEpoch := h.endReport(1, 5)
	otherEpoch.LeaderEpoch++

	codes := h.reportEnds(otherSeal, otherEpoch, h.endReport(2, 5))
	want := []catalog.Code{catalog.ErrInvalidUpdateVersion, catalog.ErrFencedLeaderEpoch, catalog.Done}
	if ends := h.partition("d.t", "p").Expiry.Ends; !slices.Equal(codes, want) || slices.Index(ends, atOffset(5)) != 2 {
		t.Errorf("got codes %v and ends %v, want %v and only the end of bucket 2", codes, ends, want)
	}

	planned := h.expiry()
	h.must(catalog.AlterTable{Table: "d.t", Set: []catalog.Property{{Key: catalog.PropAutoRetention, Value: "99"}}})
	h.mustReject(catalog.ErrVersionConflict, planned)
}

func TestExpiry_LaterEndRestartsGracePeriod(t *testing.T) {
	h := sealedHistory(t)
	h.reportEnds(h.endReport(0, 0), h.endReport(1, 0), h.endReport(2, 0))
	h.mustNotChange(h.expiry())

	for _, end := range []catalog.LogOffset{0, 1} {
		h.reportEnds(h.endReport(3, end))
		h.must(h.expiry())
		if inGrace := h.partition("d.t", "p").Expiry.GraceTime != 0; inGrace != (end == 0) {
			t.Errorf("with end %d and nothing in the lake, grace period = %t", end, inGrace)
		}
	}
}

func TestExpiry_RestoreUnseals(t *testing.T) {
	h := sealedHistory(t)
	restored := h.last.PrepareRestore(h.last, catalog.Incarnation{Number: h.last.Incarnation().Number + 1})
	if p, _ := restored.PartitionByID(h.partition("d.t", "p").ID); p.Expiry != nil {
		t.Errorf("expiry = %+v, want none", p.Expiry)
	}
}

// sleep advances both clocks.
func (h *history) sleep(d catalog.Millis) {
	h.env.Lease += d
	h.env.Wall += d
}

// tier commits the same lake offset for all buckets of partition p.
func (h *history) tier(offset catalog.LogOffset) {
	offsets := catalog.LakeOffsets{Partition: catalog.Some(h.partition("d.t", "p").ID)}
	for b := range catalog.BucketID(4) {
		offsets.Buckets = append(offsets.Buckets, catalog.BucketOffset{Bucket: b, Position: atOffset(offset)})
	}
	next := h.last.LakeSnapshot(h.table("d.t").ID).ID + 1
	h.must(catalog.CommitLakeSnapshot{Table: "d.t", ID: next, Offsets: []catalog.LakeOffsets{offsets}})
}

func TestExpiry_DropsAfterLakeAndGracePeriod(t *testing.T) {
	h := sealedHistory(t)
	table := h.table("d.t")
	wantDue := func(when string, want bool) {
		t.Helper()
		now := ClocksAfter(h.last.Cluster().Clocks, h.env)
		wantEqual(t, "due "+when, h.last.ExpiryDue(table, h.partition("d.t", "p"), now), want)
		wantEqual(t, "changed "+when, h.must(h.expiry()).Changed, want)
	}

	ends := []syscmd.SealedEnd{h.endReport(0, 5), h.endReport(1, 5), h.endReport(2, 5), h.endReport(3, 5)}
	h.reportEnds(ends...)
	h.mustNotChange(syscmd.ReportSealed{Server: 1, Incarnation: h.incarnation(1), Buckets: ends})
	h.tier(4)
	wantDue("while the lake is behind", false)

	overdueTime := h.env.Wall + 2*catalog.Millis(defaultLakeFreshness.Milliseconds()) + 1
	wantEqual(t, "backlog", h.last.LakeBacklog(overdueTime-1), LakeBacklog{Untiered: 1})
	backlog := h.last.LakeBacklog(overdueTime)
	wantEqual(t, "overdue partitions and tables", []int{backlog.Overdue, len(backlog.OverdueTables)}, []int{1, 1})

	h.tier(5)
	wantDue("once the lake has all rows", true)
	wantEqual(t, "backlog during the grace period", h.last.LakeBacklog(overdueTime), LakeBacklog{})
	h.sleep(catalog.Millis(defaultGracePeriod.Milliseconds()) - 1)
	wantDue("during the grace period", false)
	h.sleep(1)
	wantDue("after the grace period", true)
	wantEqual(t, "partitions", h.last.PartitionCount(table.ID), 0)

	h.prepare("d.t", 8)
	wantEqual(t, "pending rescales", len(h.last.LakeBacklog(0).PendingRescales), 1)
}

func TestExpiry_SkipsPartitionsThatMustStay(t *testing.T) {
	h := sealedHistory(t)
	h.must(ordersTable("d.other", 1))
	h.create("d.other", "p")
	h.must(catalog.AlterTable{Table: "d.t", Set: []catalog.Property{{Key: catalog.PropHistorical, Value: "true"}}})
	cmd := h.expiry()
	cmd.Retained = cmd.Expired
	cmd.Expired = []catalog.PartitionID{
		99,
		h.partition("d.other", "p").ID,
		h.partition("d.t", catalog.HistoricalPartition).ID,
	}

	wantEqual(t, "unsealed partitions", h.last.UnsealedCount(cmd.Table), 1)
	h.must(cmd)
	wantEqual(t, "unsealed partitions afterward", h.last.UnsealedCount(cmd.Table), 2)
	h.mustNotChange(cmd)

	// After a jump, the wall clock may be wrong.
	h.env.Wall += 100 * AgeHold
	h.mustNotChange(h.expiry())
	wantEqual(t, "clock jumped", ClockJumped(new(h.last.Cluster())), true)
}

func TestExpiry_PredictsEarlierDeletion(t *testing.T) {
	h := sealedHistory(t)
	table := h.table("d.t")
	for change, want := range map[catalog.Property]bool{
		{Key: catalog.PropLakeEnabled, Value: "false"}: true,
		{Key: catalog.PropGracePeriod, Value: "23h"}:   true,
		{Key: catalog.PropGracePeriod, Value: "24h"}:   false,
	} {
		altered, _ := h.last.PreviewAlter(table, catalog.AlterTable{Set: []catalog.Property{change}})
		wantEqual(t, change.Key+"="+change.Value, h.last.DeletesSooner(table, altered, h.partition("d.t", "p")), want)
	}
}

func TestLakeOffsets_ListsTieredPartitions(t *testing.T) {
	h := sealedHistory(t)
	h.create("d.t", "untiered")
	untiered := h.partition("d.t", "untiered")
	h.must(h.commit(untiered, 0, catalog.BucketSnapshot{ID: 1}))
	h.tier(3)
	h.must(
		catalog.CommitLakeSnapshot{
			Table:   "d.t",
			ID:      9,
			Offsets: []catalog.LakeOffsets{{Partition: catalog.Some(untiered.ID)}},
		},
	)

	p := h.partition("d.t", "p")
	want := []*catalog.RemoteStorage{
		{Table: p.Table, Partition: catalog.Some(p.ID), Offsets: slices.Repeat([]catalog.LogPosition{atOffset(3)}, 4)},
	}
	wantEqual(t, "offsets", slices.Collect(h.last.LakeOffsets(p.Table, 0)), want)
	wantEqual(t, "offsets of later partitions", slices.Collect(h.last.LakeOffsets(p.Table, p.ID+1)), nil)
}

func TestExpiry_EndComesFromLeaderOfSealedPartition(t *testing.T) {
	h := sealedHistory(t)
	h.must(plainTable("d.plain", 1))
	ofTable := h.endReport(0, 5)
	ofTable.Bucket = catalog.BucketRef{Table: h.table("d.plain").ID}
	wantEqual(t, "table", h.reportEnds(ofTable), []catalog.Code{catalog.ErrInvalidUpdateVersion})

	h.servers(2)
	res := h.mustNotChange(syscmd.ReportSealed{
		Server: 2, Incarnation: h.incarnation(2), Buckets: []syscmd.SealedEnd{h.endReport(0, 5)},
	})
	wantEqual(t, "other server", res.Buckets, []catalog.Code{catalog.ErrFencedLeaderEpoch})
}

func TestExpiry_PartitionWithoutReplicasNeedsNoLake(t *testing.T) {
	h := tieredHistory(t)
	h.create("d.t", "p")
	h.must(h.expiry())
	p := h.partition("d.t", "p")
	wantEqual(t, "start of the grace period", p.Expiry.GraceTime, h.env.Wall)

	table := h.table("d.t")
	untiered, _ := h.last.PreviewAlter(table, catalog.AlterTable{Reset: []string{catalog.PropLakeEnabled}})
	wantEqual(t, "deleted sooner without the lake", h.last.DeletesSooner(table, untiered, p), false)
}

// After a log has gone back, new rows reuse offsets that the lake has already passed.
func TestExpiry_LakePositionMustEqualEnd(t *testing.T) {
	in := func(epoch catalog.LeaderEpoch, offset catalog.LogOffset) catalog.LogPosition {
		return catalog.LogPosition{Offset: offset, Epoch: epoch}
	}
	for name, c := range map[string]struct {
		end, lake          catalog.LogPosition
		untiered, diverged int
	}{
		"all rows":                   {end: in(7, 60), lake: in(7, 60)},
		"no rows":                    {end: in(catalog.UnknownEpoch, 0), lake: in(2, 100)},
		"lake is behind":             {end: in(7, 60), lake: in(7, 59), untiered: 1},
		"fewer rows than before":     {end: in(7, 60), lake: in(2, 100), untiered: 1, diverged: 1},
		"as many rows as before":     {end: in(7, 100), lake: in(2, 100), untiered: 1, diverged: 1},
		"more rows than before":      {end: in(7, 160), lake: in(2, 100), untiered: 1},
		"beyond the end":             {end: in(7, 60), lake: in(7, 61), untiered: 1, diverged: 1},
		"epoch that the log lacks":   {end: in(7, 60), lake: in(8, 50), untiered: 1, diverged: 1},
		"offsets of an old snapshot": {in(catalog.UnknownEpoch, 60), in(catalog.UnknownEpoch, 60), 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			h := sealedHistory(t)
			last := h.endReport(3, c.end.Offset)
			last.End.Epoch = c.end.Epoch
			h.reportEnds(h.endReport(0, 0), h.endReport(1, 0), h.endReport(2, 0), last)

			h.tier(1000) // the next commit moves the position back
			h.must(catalog.CommitLakeSnapshot{Table: "d.t", ID: 2, Offsets: []catalog.LakeOffsets{
				{Partition: last.Bucket.Partition, Buckets: []catalog.BucketOffset{{Bucket: 3, Position: c.lake}}},
			}})
			h.must(h.expiry())

			backlog := h.last.LakeBacklog(h.env.Wall + math.MaxInt32)
			wantEqual(t, "untiered partitions", backlog.Untiered, c.untiered)
			wantEqual(t, "diverged partitions", backlog.Diverged, c.diverged)
		})
	}
}

// An imported partition has no replicas at first, but the servers of its source have accepted rows.
func TestExpiry_ImportedPartitionWaitsForLake(t *testing.T) {
	source := tieredHistory(t)
	source.must(setProperties(catalog.Property{Key: catalog.PropGracePeriod, Value: "0"}))
	source.create("d.t", "20200101")

	h := importInto(t, source)
	table := h.table("d.t")
	expired := []catalog.PartitionID{h.partition("d.t", "20200101").ID}
	h.must(ExpirePartitions{Table: table.ID, Revision: table.Revision, Expired: expired})
	if got := h.last.LakeBacklog(0).Untiered; got != 1 {
		t.Errorf("%d of %d partitions wait for the lake, want 1 of 1", got, h.last.PartitionCount(table.ID))
	}
}
