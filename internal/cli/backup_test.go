package cli

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/raftnode"
)

// A node makes its first backup soon after the first write, and a cluster can be restored from it.
func TestServer_Backup(t *testing.T) {
	t.Parallel()
	place := filepath.Join(t.TempDir(), "backups")
	r, stop := serve(t, append(oneNode(t, "n1", t.TempDir()), "--backup-to", place, "--backup-every", "1m"))
	defer stop()
	r.must(t, "database", "create", "shop")
	var list []listedBackup
	await(t, "a backup", func() (bool, string) {
		o := r.run(t.Context(), "snapshot", "list", place, "-o", "json")
		return o.code == exitDone && json.Unmarshal([]byte(o.out), &list) == nil && len(list) == 1, o.out + o.errs
	})
	r.must(t, "database", "create", "later")
	r.must(t, "snapshot", "restore", filepath.Join(place, list[0].Name), "--yes")
	if got := r.must(t, "database", "list"); strings.Contains(got, "later") {
		t.Errorf("databases after the restore: %s", got)
	}
}

// Invalid flags for backups are refused before the node starts.
func TestServer_BackupFlags(t *testing.T) {
	for _, c := range []struct{ flags, want string }{
		{"--backup-to /b --backup-every 1s", "--backup-every 1s: want 1m0s or more"},
		{"--backup-to /b --backup-keep 1m", "--backup-keep 1m0s: want --backup-every"},
		{"--backup-to ftp://b", "want a directory, or s3://BUCKET/PREFIX"},
	} {
		runner{}.fails(t, exitUsage, []string{c.want}, append(oneNode(t, "n1", t.TempDir()), strings.Fields(c.flags)...)...)
	}
}

// Each member has a different turn, and the leader has the last one.
func TestBackupTurn(t *testing.T) {
	for leader, want := range map[string][]int{"n1": {2, 0, 1}, "n2": {0, 2, 1}, "n3": {0, 1, 2}, "": {0, 1, 2}} {
		members := []raftnode.MemberStatus{{ID: "n3"}, {ID: "n1"}, {ID: "n2"}}
		for i := range members {
			members[i].Leader = members[i].ID == leader
		}
		var got []int
		for _, id := range []string{"n1", "n2", "n3"} {
			got = append(got, backupTurn(raftnode.Status{ID: id, Leader: leader, Members: members}))
		}
		if !slices.Equal(got, want) {
			t.Errorf("leader %q: turns %v, want %v", leader, got, want)
		}
	}
}
