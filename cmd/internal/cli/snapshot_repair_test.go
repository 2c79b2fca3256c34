package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// The file is a Raft snapshot of commit cc196e5c, which dropped database d but kept table d.t. The table
// has 200 buckets with lake offsets, which that build hashed as one list.
func TestSnapshotRepair_RestoresOrphanedTable(t *testing.T) {
	const broken = "testdata/orphaned-table.stave"
	repaired := filepath.Join(t.TempDir(), "repaired.stave")
	runner{}.fails(t, command.ExitFailure, []string{"I7", "snapshot repair"}, "snapshot", "verify", broken)

	got := runner{}.run(t.Context(), "snapshot", "repair", broken, repaired)
	if !strings.Contains(got.out, "recreated database d") || got.errs != "" {
		t.Fatalf("repair printed %q and %q, want only the recreated database", got.out, got.errs)
	}
	runner{}.fails(t, command.ExitUsage, []string{"new file"}, "snapshot", "repair", broken, repaired)

	r, stop := serve(t, oneNode(t, "n1", filepath.Join(t.TempDir(), "new")))
	defer stop()
	r.must(t, "snapshot", "restore", repaired, "--yes", "--as-copy")
	r.must(t, "table", "describe", "d.t")
	r.must(t, "snapshot", "save", repaired)
	r.fails(t, command.ExitUsage, []string{"new file"}, "snapshot", "save", repaired, "--unverified")
}
