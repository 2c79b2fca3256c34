package state

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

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
		{Key: catalog.PropAutoGrace, Value: "23h"}:     true,
		{Key: catalog.PropAutoGrace, Value: "24h"}:     false,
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
