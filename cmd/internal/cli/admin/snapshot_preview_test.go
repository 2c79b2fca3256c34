package admin

import (
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testlayout"
)

// A restore keeps the successor of a reshard, but cannot bring back rows that were purged.
func TestRestorePreview_AfterReshardAndPurge(t *testing.T) {
	for partition, name := range map[string]string{"": `table: "d.t"`, "p": `partition: "d.t/p"`} {
		w := testlayout.New(t)
		w.AddCopyingServer()
		if partition == "" {
			w.RemovePartitionKey()
		} else {
			w.Create(partition)
		}

		saved := w.State()
		source := w.StartReshard(partition, 5)
		for range 2 {
			w.EndReshardPhase(source)
			for _, l := range previewOf(w.State(), saved).Losses {
				if l.Effect != "reverts" {
					t.Errorf("the restore of %s has the loss %v, want none", name, l)
				}
			}
		}

		w.Must(catalog.DropTable{Table: "d.t"})
		w.Must(catalog.Purge{Table: "d.t"})
		preview := previewOf(w.State(), saved)
		want := "the restore has no rows for 1 " + name + "; they were deleted after the snapshot"
		if !slices.ContainsFunc(preview.lines(), func(line string) bool { return strings.HasPrefix(line, want) }) {
			t.Errorf("preview = %q, want a line that starts with %q", preview.lines(), want)
		}
	}
}
