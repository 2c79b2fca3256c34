package cli

import (
	"context"
	"crypto/rand"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestSnapshotRestore_SavesWhatItReplaces(t *testing.T) {
	dir := t.TempDir()
	backup := filepath.Join(dir, "last-night.stave")
	r, _ := newDev(t, 1)
	r.must(t, "snapshot", "save", backup)
	r.must(t, "kv", "put", "today", "important")

	restore := []string{"snapshot", "restore", backup, "--yes", "--grace-period", "0s", "--save-to"}
	r.fails(t, command.ExitFailure, []string{"nothing was restored", "--without-save"},
		append(restore, filepath.Join(dir, "absent"))...)
	wantText(t, r.must(t, "kv", "get", "today"), "important")

	r.must(t, append(restore, dir)...)
	r.must(t, "kv", "put", "later", "")
	r.must(t, append(restore, dir)...) // the operator repeats the step
	saved := testkit.Must(filepath.Glob(filepath.Join(dir, "before-restore-*.stave")))(t)
	var keys string
	for _, file := range saved {
		r.must(t, "snapshot", "restore", file, "--yes", "--grace-period", "0s", "--without-save")
		keys += r.must(t, "kv", "list")
	}
	wantText(t, keys, "important", "later")
}

func TestSnapshotRestore_NamesFlagIfDownloadFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		backup := filepath.Join(dir, "empty.stave")
		r, c := newVirtual(t)
		r.must(t, "snapshot", "save", backup)
		testkit.Must(c.Put(t.Context(), "large", []byte(strings.Repeat(rand.Text(), 20_000))))(t)

		// The preview succeeds, and its connection is the first.
		var dials int
		flaky := r
		flaky.dial = func(ctx context.Context, addr string) (net.Conn, error) {
			dials++
			if dials == 1 {
				return r.dial(ctx, addr)
			}
			return r.breakingAfter(100_000).dial(ctx, addr)
		}
		flaky.fails(t, command.ExitUnavailable, []string{"nothing was restored", "--without-save"},
			"snapshot", "restore", backup, "--yes", "--save-to", dir)
	})
}

func TestDelete_PromptsInTerminal(t *testing.T) {
	r, _ := newDev(t, 1)
	r.must(t, "kv", "put", "jobs/a", "")
	r.must(t, "zookeeper", "create", "/jobs")

	for _, args := range [][]string{{"kv", "delete", "jobs/", "--prefix"}, {"zookeeper", "delete", "/jobs", "-R"}} {
		for _, answer := range []string{"no", "yes"} {
			var out syncBuffer
			r.in = answer + "\n"
			inv := r.invocation(&out, &out)
			inv.AtTerminal = true
			code := run(t.Context(), inv, args)
			if isDone := code == command.ExitOK; isDone != (answer == "yes") {
				t.Errorf("%q exited with %d after the answer %s: %s", args, code, answer, out.String())
			}
			wantText(t, out.String(), "Only a backup can bring back")
		}
	}
}

func TestExport_MentionsOmittedZnodes(t *testing.T) {
	r, _ := newDev(t, 1)
	if errs := r.run(t.Context(), "export").errs; strings.Contains(errs, "znodes") {
		t.Errorf("the export of a cluster without znodes printed %q", errs)
	}
	r.must(t, "zookeeper", "create", "/app")
	wantText(t, r.run(t.Context(), "export").errs, "stave zookeeper export")
}

func TestTableCreate_RequiresRetention(t *testing.T) {
	r, _ := newDev(t, 1)
	r.must(t, "database", "create", "d")
	create := []string{
		"table", "create", "d.t", "--column", "dt STRING", "--partition-key", "dt", "--if-not-exists",
		"--property", "table.auto-partition.enabled=TRUE",
	}
	r.fails(t, command.ExitFailure, []string{"table.auto-partition.num-retention"}, create...)
	r.must(t, append(create, "--property", "table.auto-partition.num-retention=7")...)
	r.must(t, create...) // the table exists
	r.fails(t, command.ExitFailure, []string{"too far in the future"}, "partition", "create", "d.t", "dt=29760101")
}
