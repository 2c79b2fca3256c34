package snapshots

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testfill"
)

// Only some rows of a record have these fields, and TestPartitionColumns_EveryField does not fill Reshard.
func TestPartitionColumns_Reshards(t *testing.T) {
	reshard := testfill.New[catalog.Reshard](1, true)
	origin := testfill.New[catalog.Origin](2, true)
	want := []any{
		&catalog.Partition{Name: "a", Reshard: reshard},
		&catalog.Partition{Name: "b"},
		&catalog.Partition{Name: "c", Origin: &catalog.Origin{}},
		&catalog.Partition{Name: "d", Reshard: reshard, Origin: origin},
		&catalog.Partition{Name: "e"},
	}

	got, _ := recode(t, want)
	if diff := cmp.Diff(want, got, exact); diff != "" {
		t.Errorf("partitions changed (-want +got):\n%s", diff)
	}
}
