package cli

import (
	"path/filepath"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
)

func TestSnapshotRestore_GracePeriod(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	file := filepath.Join(t.TempDir(), "backup.stave")
	register := []string{"tablet", "register", "1", "--listener", "h:1", "--ttl", "10m"}
	r.must(t, "snapshot", "save", file)
	r.must(t, register...)
	if got := decode[restoreResult](t,
		r.must(t, "snapshot", "restore", file, "--yes", "-o", "json")); got.ServerGraceMs == 0 || got.SessionGraceMs != 0 {
		t.Errorf("restore output = %+v, want a grace period for tablet servers only", got)
	}

	r.fails(t, command.ExitFailure, []string{"GRACE_PERIOD", "retry in"}, register...)
	r.fails(t, command.ExitUsage, []string{"--grace-period 2h"}, "snapshot", "restore", file, "--yes", "--grace-period",
		"2h")
	r.must(t, "snapshot", "restore", file, "--yes", "--grace-period", "0s")
	r.must(t, register...)
}
