package cli

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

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
	testkit.FullOnly(t)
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
