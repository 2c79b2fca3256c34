package state

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func TestInventory_OrphansAreReplicasOfUnknownObjects(t *testing.T) {
	h, known := replicated(t, 3, catalog.StorageSynced)
	inventory := func(refs ...catalog.BucketRef) catalog.Command {
		return syscmd.ReportUnassigned{Incarnation: h.incarnation(0), Replicas: refs}
	}
	orphans := []catalog.BucketRef{{Table: 99}, {Table: known.Table, Partition: catalog.Some[catalog.PartitionID](99)}}

	h.mustNotChange(inventory(known, catalog.BucketRef{Table: known.Table}))
	h.must(inventory(orphans[0], known, orphans[1]))
	wantEqual(t, "orphans", h.server(0).Orphans, orphans)
	wantEqual(t, "servers with orphans", h.last.ServersWithOrphans(), 1)
	h.mustNotChange(inventory(orphans...))

	h.must(inventory(slices.Repeat(orphans, syscmd.MaxOrphans)...))
	wantEqual(t, "number of orphans", len(h.server(0).Orphans), syscmd.MaxOrphans)
	h.must(inventory())
	wantEqual(t, "servers with orphans", h.last.ServersWithOrphans(), 0)
}
