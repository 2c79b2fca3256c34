package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// The rows of a forgotten table were not reported if another table had its ID.
func TestInventory_OtherCreationIsOrphan(t *testing.T) {
	h, known := replicated(t, 3, catalog.StorageSynced)
	inventory := func(creations ...uint64) catalog.Command {
		return syscmd.ReportUnassigned{
			Incarnation: h.incarnation(0), Replicas: []catalog.BucketRef{known}, Creations: creations,
		}
	}
	creation, _ := h.last.creationOf(known)

	h.mustNotChange(inventory())
	h.mustNotChange(inventory(0))
	h.mustNotChange(inventory(creation))
	h.must(inventory(creation + 1))
	wantEqual(t, "orphans", h.server(0).Orphans, []catalog.BucketRef{known})
}
