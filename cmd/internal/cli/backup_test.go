package cli

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A node takes its first backup soon after the first write, and a cluster can be restored from it.
func TestServer_Backup(t *testing.T) {
	t.Parallel()
	place := filepath.Join(t.TempDir(), "backups")
	r, stop := serve(t, append(oneNode(t, "n1", t.TempDir()), "--backup-to", place, "--backup-interval", "1m"))
	defer stop()

	r.must(t, "database", "create", "shop")
	var list []listedBackup
	testkit.AwaitState(t, "a backup", func() (bool, string) {
		o := r.run(t.Context(), "snapshot", "list", place, "-o", "json")
		return o.code == command.ExitOK && json.Unmarshal([]byte(o.out), &list) == nil && len(list) == 1, o.out + o.errs
	})

	r.must(t, "database", "create", "later")
	r.must(t, "snapshot", "restore", filepath.Join(place, list[0].Name), "--yes")
	if got := r.must(t, "database", "list"); strings.Contains(got, "later") {
		t.Errorf("a database created after the backup survived the restore: %s", got)
	}
}

// Invalid backup flags are rejected before the node starts.
func TestServer_BackupFlags(t *testing.T) {
	for _, c := range []struct{ flags, want string }{
		{"--backup-to /b --backup-interval 1s", "--backup-interval is 1s, must be at least 1m"},
		{"--backup-to /b --backup-retention 1m", "--backup-retention is 1m0s, must be at least --backup-interval"},
		{"--backup-interval 5m", "no effect without --backup-to"},
		{"--backup-to ftp://b", "must be a directory or s3://BUCKET/PREFIX"},
	} {
		runner{}.fails(
			t,
			command.ExitUsage,
			[]string{c.want},
			append(oneNode(t, "n1", t.TempDir()), strings.Fields(c.flags)...)...)
	}
}

func TestServer_RejectsUnwritableBackupDirectory(t *testing.T) {
	o := runner{}.run(testkit.Context(t), append(oneNode(t, "n1", t.TempDir()), "--backup-to", "/dev/null/backups")...)
	if o.code != command.ExitFailure || !strings.Contains(o.errs, "--backup-to cannot be written") {
		t.Errorf("exit code %d: %s", o.code, o.errs)
	}
}
