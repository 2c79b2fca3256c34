package state

import (
	"math"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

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

func TestImport_SkipsLeaderEpochsOfSource(t *testing.T) {
	source := sealedHistory(t)
	source.restoreInto(source.last) // raises the epochs
	_, exported := source.partition("d.t", "p").Placement.Leader(0)

	h := importInto(t, source)
	h.servers(1)
	h.assignAll()
	if _, epoch := h.partition("d.t", "p").Placement.Leader(0); epoch < exported+epochGap {
		t.Errorf("the imported bucket has leader epoch %d, want at least %d above %d", epoch, epochGap, exported)
	}

	counters := syscmd.ImportCounters{NextLeaderEpoch: maxImportedEpoch + 1}
	tooHigh := syscmd.ImportBatch{Import: importID, Counters: catalog.Some(counters)}
	h.mustReject(catalog.ErrTooLarge, tooHigh, "leader epoch")
}
