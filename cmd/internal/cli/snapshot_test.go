package cli

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// A snapshot can be verified offline, and restoring it brings back its state.
func TestSnapshot(t *testing.T) {
	t.Chdir(t.TempDir())
	r, _ := newDev(t, 1)
	r.must(t, "database", "create", "shop")
	saved := decode[savedState](t, r.must(t, "snapshot", "save", "backup.stave", "-o", "json"))
	h := decode[snapshotHeader](t, runner{}.must(t, "snapshot", "verify", "backup.stave", "-o", "json"))
	if h.Revision != saved.Revision || h.Incarnation != saved.Incarnation || h.Rows.Databases != 1 {
		t.Errorf("verify reported %+v, which does not match the saved snapshot %+v", h, saved)
	}

	whole := testkit.Must(os.ReadFile("backup.stave"))(t)
	testkit.NoError(t, os.WriteFile("cut.stave", whole[:len(whole)-1], 0o600))
	cut := runner{}.run(t.Context(), "snapshot", "verify", "cut.stave", "-o", "json")
	if cut.code != command.ExitFailure || decode[snapshotHeader](t, cut.out) != h {
		t.Errorf("for a truncated file, verify returned %+v, want its header and a failure", cut)
	}

	if err := os.WriteFile("piped.stave", []byte(r.must(t, "snapshot", "save", "-")), 0o600); err != nil {
		t.Fatal(err)
	}

	runner{}.must(t, "snapshot", "verify", "piped.stave")
	if _, err := os.Stat("-"); err == nil {
		t.Error("a file named - was created")
	}

	r.must(t, "database", "create", "ads")
	r.fails(t, command.ExitUsage, []string{"backup.stave", "--yes"}, "snapshot", "restore", "backup.stave")
	for _, answer := range []string{"", "no\n", "y\n"} {
		var errs syncBuffer
		inv := r.invocation(io.Discard, &errs)
		inv.Stdin = strings.NewReader(answer)
		inv.AtTerminal = true
		if code := run(t.Context(), inv, []string{"snapshot", "restore", "backup.stave"}); code != command.ExitFailure ||
			!strings.Contains(errs.String(), "Type yes") {
			t.Errorf("with input %q, restore exited with code %d, want a prompt and a failure: %s", answer, code, errs.String())
		}
	}

	if got := message[pb.ListDatabasesResponse](t,
		r.must(t, "database", "list", "-o", "json")).GetDatabases(); len(got) != 2 {
		t.Errorf("unconfirmed restores changed the databases: %+v", got)
	}

	back := decode[restoreResult](t, r.must(t, "snapshot", "restore", "backup.stave", "--yes", "-o", "json"))
	if back.SourceRevision != saved.Revision || back.SourceIncarnation != saved.Incarnation ||
		back.Incarnation == saved.Incarnation || back.Revision <= saved.Revision {
		t.Errorf("restore reported %+v for snapshot %+v, want a new incarnation at a higher revision", back, saved)
	}
	if got := message[pb.ListDatabasesResponse](t,
		r.must(t, "database", "list", "-o", "json")).GetDatabases(); len(got) != 1 || got[0].Name != "shop" {
		t.Errorf("databases after the restore = %+v, want only shop", got)
	}

	whole, err := os.ReadFile("backup.stave")
	if err != nil {
		t.Fatal(err)
	}

	for name, data := range map[string][]byte{
		"cut": whole[:len(whole)-1], "flipped": append([]byte{whole[0] ^ 1}, whole[1:]...), "empty": nil,
	} {
		if err := os.WriteFile("broken.stave", data, 0o600); err != nil {
			t.Fatal(err)
		}
		r.fails(t, command.ExitFailure, []string{"CORRUPT_MESSAGE", "broken.stave"}, "snapshot", "restore", "broken.stave")
		runner{}.fails(t, command.ExitFailure, []string{"CORRUPT_MESSAGE", "broken.stave"}, "snapshot", "verify",
			"broken.stave")
		if got := message[pb.ListDatabasesResponse](t,
			r.must(t, "database", "list", "-o", "json")).GetDatabases(); len(got) != 1 {
			t.Errorf("the rejected restore of a %s file changed the databases: %+v", name, got)
		}
	}
}

// fingerprint lists every file in a directory, along with each file's content and modification
// time.
func fingerprint(t *testing.T, dir string) string {
	t.Helper()
	var out strings.Builder
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		info, err := e.Info()
		if err != nil {
			return err
		}

		fmt.Fprintln(&out, path, info.Mode(), info.ModTime())
		if !info.IsDir() {
			data, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			fmt.Fprintf(&out, "%x\n", sha256.Sum256(data))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out.String()
}

// Only one data directory of a cluster survives, and its node cannot start. 'snapshot save
// --data-dir' recovers all writes from that directory, with or without a Raft snapshot, and the
// result can be restored into a new cluster. The directory is not modified. A directory that is in
// use is rejected.
func TestSnapshotSave_DataDir(t *testing.T) {
	testkit.Slow(t)
	for _, threshold := range []string{"0", "20"} {
		t.Run("threshold "+threshold, func(t *testing.T) {
			t.Parallel()
			dir := filepath.Join(t.TempDir(), "data")
			file := filepath.Join(t.TempDir(), "left.stave")
			args := append(oneNode(t, "n1", dir), "--snapshot-threshold", threshold, "--snapshot-interval", "100ms")
			r, stop := serve(t, args)
			r.must(t, "database", "create", "shop")
			for i := range 50 {
				r.must(t, "kv", "put", fmt.Sprintf("k%02d", i), "v")
			}

			if threshold != "0" {
				testkit.AwaitState(t, "a snapshot", func() (bool, string) {
					// The pattern is valid.
					found, _ := filepath.Glob(filepath.Join(dir, "snapshots", "snapshots", "*-*", "state.bin"))
					return len(found) > 0, "none"
				})
				r.must(t, "kv", "put", "last", "v")
			}

			want := r.must(t, "export")
			runner{}.fails(t, command.ExitFailure, []string{"in use", "stop the node"}, "snapshot", "save", file, "--data-dir",
				dir)
			stop()

			before := fingerprint(t, dir)
			saved := decode[savedDirectory](t, runner{}.must(t, "snapshot", "save", file, "--data-dir", dir, "-o", "json"))
			if after := fingerprint(t, dir); after != before {
				t.Errorf("the data directory was modified; after:\n%s\nbefore:\n%s", after, before)
			}
			if left, err := os.ReadDir(filepath.Dir(file)); err != nil || len(left) != 1 {
				t.Errorf("the snapshot's directory contains %v with error %v, want only the snapshot", left, err)
			}
			if (saved.CommittedIndex > 0) != (threshold != "0") || saved.LogIndex < saved.CommittedIndex || saved.LogTerm == 0 {
				t.Errorf("saved snapshot has an inconsistent log position: %+v", saved)
			}

			runner{}.must(t, "snapshot", "verify", file)
			piped := runner{}.run(t.Context(), "snapshot", "save", "-", "--data-dir", dir)
			if data, err := os.ReadFile(file); piped.out != string(data) || !strings.Contains(piped.errs, "LOG TERM") {
				t.Errorf("stdout has %d bytes, want the file's %d (%v); stderr: %s", len(piped.out), len(data), err, piped.errs)
			}

			ended, end := context.WithCancel(t.Context())
			end()
			scratch := t.TempDir()
			if _, _, err := raftnode.ReplayDir(ended, dir, scratch); !errors.Is(err, context.Canceled) {
				t.Errorf("ReplayDir with a canceled context = %v, want context.Canceled", err)
			}
			if left, err := os.ReadDir(scratch); err != nil || len(left) > 0 {
				t.Errorf("the scratch directory contains %v with error %v, want it empty", left, err)
			}

			fresh, stop := serve(t, oneNode(t, "n1", filepath.Join(t.TempDir(), "new")))
			defer stop()

			fresh.must(t, "snapshot", "restore", file, "--yes", "--as-copy")
			if got := fresh.must(t, "export"); rowsOf(got) != rowsOf(want) {
				t.Errorf("restored:\n%s\nwant\n%s", got, want)
			}
		})
	}

	runner{}.fails(t, command.ExitFailure, []string{"is not a node's data directory"}, "snapshot", "save",
		filepath.Join(t.TempDir(), "f"), "--data-dir", t.TempDir())
}

// rowsOf returns an export without its first line, which differs between clusters.
func rowsOf(export string) string {
	_, rows, _ := strings.Cut(export, "\n")
	return rows
}

func TestSnapshotRestore_DrillsOnACopy(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	file := filepath.Join(t.TempDir(), "backup.stave")
	clusterID := func(r runner) string {
		return message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json")).GetCluster().GetClusterId()
	}

	original, stopOriginal := serve(t, oneNode(t, "n1", dir))
	original.must(t, "kv", "put", "key", "original")
	original.must(t, "snapshot", "save", file)
	originalID := clusterID(original)
	original.fails(
		t,
		command.ExitFailure,
		[]string{"cannot become a copy"},
		"snapshot",
		"restore",
		file,
		"--as-copy",
		"--yes",
	)

	copied, stop := serve(t, oneNode(t, "n1", t.TempDir()))
	defer stop()
	copied.fails(t, command.ExitFailure, []string{"its node is running"}, "snapshot", "restore", dir, "--as-copy", "--yes")
	stopOriginal()

	before := fingerprint(t, dir)
	for _, source := range []string{dir, file} {
		copied.must(t, "kv", "put", "key", "copy")
		copied.must(t, "snapshot", "restore", source, "--as-copy", "--yes")
		if clusterID(copied) == originalID {
			t.Errorf("the copy of %s has the original's ID", source)
		}
		if got := copied.must(t, "kv", "get", "key"); !strings.Contains(got, "original") {
			t.Errorf("the copy of %s returned %q, want the original's value", source, got)
		}
	}
	if fingerprint(t, dir) != before {
		t.Error("the original directory was modified")
	}
}

// The file is a Raft snapshot of commit cc196e5c, which dropped database d but kept table d.t. The table
// has 200 buckets with lake offsets, which that build hashed as one list.
func TestSnapshotRepair_RestoresOrphanedTable(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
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
	r.must(t, "snapshot", "save", repaired, "--overwrite")
	r.fails(t, command.ExitUsage, []string{"new file"}, "snapshot", "save", repaired, "--unverified")
}

func TestSnapshotRestore_GracePeriod(t *testing.T) {
	testkit.Slow(t)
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
	testkit.Slow(t)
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
	testkit.Slow(t)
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

func TestSnapshotRestore_ListsRestoredTokens(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "backup.stave")
	cert := filepath.Join(dir, "n1")
	runner{}.must(t, "cert", "ca", "--dir", dir)
	runner{}.must(t, "cert", "node", "n1", "--dir", dir)
	start := func(flags ...string) runner {
		args := append(oneNode(t, "n1", filepath.Join(t.TempDir(), "data")), "--certs-dir", cert)
		runner{}.background(t, append(args, flags...)...)
		return runner{endpoints: []string{flagOf(args, "--api-addr")}}.withCerts(cert)
	}

	old := start()
	fresh := start("--await-restore", "--initial-operator", "alice")
	old.must(t, "access", "grant", "alice", "operator", "--timeout", "1m")
	token := decode[issuedToken](t, old.must(t, "access", "token", "alice", "-o", "json"))
	old.must(t, "snapshot", "save", file)

	// The context ends first if the command waits for a read, which the new cluster cannot serve.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, listed := range []bool{true, false} { // the second restore keeps the cluster's access list
		o := fresh.run(ctx, "snapshot", "restore", file, "--yes", "--as-copy", "--timeout", "1h")
		if o.code != command.ExitOK || strings.Contains(o.errs, "stave access revoke alice --token "+token.ID) != listed {
			t.Errorf("exit code %d, output %q; want token listed: %v", o.code, o.errs, listed)
		}
	}
}

func TestRecover_SecuredSnapshotRequiresTLS(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "backup.stave")
	cert := filepath.Join(dir, "n1")
	runner{}.must(t, "cert", "ca", "--dir", dir)
	runner{}.must(t, "cert", "node", "n1", "--dir", dir)
	backups := filepath.Join(dir, "backups")
	args := append(oneNode(t, "n1", t.TempDir()), "--certs-dir", cert)
	runner{}.background(t, args...)
	original := runner{endpoints: []string{flagOf(args, "--api-addr")}}.withCerts(cert)
	original.must(t, "access", "grant", "alice", "operator", "--timeout", "1m")
	original.must(t, "snapshot", "save", file)

	// The nodes could read the backup, but must not pass it on to anonymous callers.
	id := message[pb.StatusResponse](t, original.must(t, "cluster", "status", "-o", "json")).GetCluster().GetClusterId()
	testkit.NoError(t, os.Mkdir(backups, 0o700))
	testkit.NoError(t, os.Link(file, filepath.Join(backups, id+"-20260101T000000Z-1.stave")))

	args = append(oneNode(t, "n1", t.TempDir()), "--await-restore", "--backup-to", backups)
	runner{}.background(t, args...)
	open := runner{endpoints: []string{flagOf(args, "--api-addr")}}
	recovery := []string{"recover", file, "--yes", "--timeout", "1m"}
	open.fails(t, command.ExitFailure, []string{"anyone could read it", "--skip-backups"}, recovery...)

	recovery = append(recovery, "--skip-backups", "--confirm-access")
	drill := []string{"snapshot", "restore", file, "--as-copy", "--yes"}
	for _, args := range [][]string{recovery, drill} {
		open.fails(t, command.ExitFailure, []string{"open to anyone", "--without-access-control"}, args...)
	}
	open.must(t, append(recovery, "--without-access-control")...)
}

// Repeating the steps of a restore must not replace the only copy of the writes that it has discarded.
func TestSnapshotSave_KeepsFileOfAnotherIncarnation(t *testing.T) {
	t.Chdir(t.TempDir())
	r, _ := newDev(t, 1)
	r.must(t, "snapshot", "save", "last-night.stave")
	r.must(t, "snapshot", "save", "before.stave")
	r.must(t, "database", "create", "today")
	r.must(t, "snapshot", "save", "before.stave")
	r.must(t, "snapshot", "restore", "last-night.stave", "--yes")

	empty, _ := newDev(t, 1)
	for _, other := range []runner{r, empty} {
		other.fails(t, command.ExitFailure, []string{"before.stave", "--overwrite"}, "snapshot", "save", "before.stave")
	}
	if h := decode[snapshotHeader](
		t,
		r.must(t, "snapshot", "verify", "before.stave", "-o", "json"),
	); h.Rows.Databases != 1 {
		t.Errorf("the file has %d databases, want the one from before the restore", h.Rows.Databases)
	}
	r.must(t, "snapshot", "save", "before.stave", "--overwrite")
}
