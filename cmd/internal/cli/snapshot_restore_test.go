package cli

import (
	"path/filepath"
	"strings"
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

func TestSnapshotRestore_ShowsLosses(t *testing.T) {
	t.Parallel()
	r, stop := serve(t, oneNode(t, "n1", t.TempDir()))
	defer stop()

	run := func(line string) string { return r.must(t, strings.Fields(line)...) }
	file := filepath.Join(t.TempDir(), "backup.stave")
	run("database create shop")
	r.must(t, "table", "create", "shop.t", "--column", "id INT", "--column", "day STRING", "--partition-key", "day")
	run("partition create shop.t day=kept")
	run("partition create shop.t day=recreated")
	run("kv put changed 1")
	r.must(t, "snapshot", "save", file)
	run("partition drop shop.t day=recreated")
	run("partition create shop.t day=recreated")
	run("partition create shop.t day=late")
	run("kv put changed 2")

	const want = `the restore removes 2 partitions: "shop.t/late", "shop.t/recreated"
the restore reverts 1 key: "changed"
`
	if got := r.must(t, "snapshot", "restore", file, "--dry-run"); got != want {
		t.Errorf("the dry run printed:\n%swant:\n%s", got, want)
	}
	r.fails(t, command.ExitUsage, []string{"removes 2 partitions", "--yes"}, "snapshot", "restore", file)
}

func TestSnapshotRestore_NamesSettingsThatStay(t *testing.T) {
	t.Parallel()
	r, stop := serve(t, oneNode(t, "n1", t.TempDir()))
	defer stop()

	file := filepath.Join(t.TempDir(), "backup.stave")
	r.must(t, "cluster", "limits", "--quota-bytes", "50000000")
	r.must(t, "cluster", "settings", "--voters", "3", "--remove-after", "1m")
	r.must(t, "snapshot", "save", file)

	result := r.run(t.Context(), "snapshot", "restore", file, "--yes")
	wantText(t, result.errs, "limits --quota-bytes 50000000", "--voters 3 --remove-after 1m0s")
	wantText(t, result.out, "REVISION")
}
