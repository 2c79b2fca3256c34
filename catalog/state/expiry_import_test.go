package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

// An imported partition has no replicas at first, but the servers of its source have accepted rows.
func TestExpiry_ImportedPartitionWaitsForLake(t *testing.T) {
	source := tieredHistory(t)
	source.must(setProperties(catalog.Property{Key: catalog.PropAutoGrace, Value: "0"}))
	source.create("d.t", "20200101")

	h := importInto(t, source)
	table := h.table("d.t")
	expired := []catalog.PartitionID{h.partition("d.t", "20200101").ID}
	h.must(ExpirePartitions{Table: table.ID, Revision: table.Revision, Expired: expired})
	if got := h.last.LakeBacklog(0).Untiered; got != 1 {
		t.Errorf("%d of %d partitions wait for the lake, want 1 of 1", got, h.last.PartitionCount(table.ID))
	}
}
