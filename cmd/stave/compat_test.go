// These tests check that this build can use what every release has written.

package main

import (
	"archive/zip"
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/snapshots"
)

const releases = "../../testdata/releases"

// The contents of a release's archive. All of them describe the same final state.
const (
	dataDir      = "data"
	snapshotFile = "snapshot.stave"
	exportFile   = "export.jsonl"
	// logFile has a line for each entry: its kind, the state hash after it, and its bytes.
	logFile = "log.txt"
	logLine = "%s %x %x\n"
)

func TestReleases(t *testing.T) {
	archives := testkit.Must(filepath.Glob(releases + "/*/data.zip"))(t)
	if len(archives) == 0 {
		t.Fatal("found no archives in", releases)
	}

	for _, archive := range archives {
		t.Run(filepath.Base(filepath.Dir(archive)), func(t *testing.T) {
			dir := t.TempDir()
			files := testkit.Must(zip.OpenReader(archive))(t)
			defer files.Close()
			testkit.NoError(t, os.CopyFS(dir, files))
			verify(t, dir)
		})
	}
}

func verify(t *testing.T, dir string) {
	hash := replayLog(t, filepath.Join(dir, logFile))
	export := filepath.Join(dir, exportFile)
	want := testkit.Must(wire.ReadExport(export, bytes.NewReader(testkit.Must(os.ReadFile(export))(t))))(t)
	t.Run("directory", func(t *testing.T) {
		t.Parallel()
		data := filepath.Join(dir, dataDir)
		st, _, err := raftnode.ReplayDir(t.Context(), data, t.TempDir())
		testkit.NoError(t, err)
		if st.Hash() != hash {
			t.Errorf("state hash = %x, want %x", st.Hash(), hash)
		}
		expectRows(t, start(t, data), want)
	})

	t.Run("snapshot", func(t *testing.T) {
		t.Parallel()
		file := bytes.NewReader(testkit.Must(os.ReadFile(filepath.Join(dir, snapshotFile)))(t))
		if got := testkit.Must(snapshots.Read(file, state.CurrentLevel))(t).State.Hash(); got != hash {
			t.Errorf("state hash = %x, want %x", got, hash)
		}
		srv := start(t, t.TempDir())
		run(t, srv, "snapshot", "restore", "--yes", "--as-copy", filepath.Join(dir, snapshotFile))
		expectRows(t, srv, want)
	})

	t.Run("export", func(t *testing.T) {
		t.Parallel()
		srv := start(t, t.TempDir())
		run(t, srv, "import", export)
		expectRows(t, srv, want)
	})
}

// replayLog checks that each command has exactly the effect that it had in the release. Otherwise, the nodes
// would diverge during a rolling upgrade. It returns the final state hash.
func replayLog(t *testing.T, file string) (hash uint64) {
	var machine *fsm.FSM
	machine = fsm.New(fsm.Config{OnStop: func(err *fsm.StopError) { t.Error(err); machine.Close() }})
	defer machine.Close()

	for line := range strings.Lines(string(testkit.Must(os.ReadFile(file))(t))) {
		var kind string
		entry := raft.Log{Index: machine.Index() + 1}
		testkit.Must(fmt.Sscanf(line, logLine, &kind, &hash, &entry.Data))(t)
		machine.Apply(&entry)
		if machine.State().Hash() != hash {
			t.Fatalf("entry %d (%s) has another effect than in the release; such a change needs a feature level",
				entry.Index, kind)
		}
	}
	return hash
}

func start(t *testing.T, dir string) *stave.Server {
	srv, err := stave.Start(t.Context(), stave.Config{ID: "n1", Dir: dir, APIAddr: "127.0.0.1:0"})
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, srv.Close()) })
	testkit.NoError(t, srv.Ready(t.Context()))
	return srv
}

func run(t *testing.T, srv *stave.Server, args ...string) []byte {
	t.Helper()
	var out, errs bytes.Buffer
	p := cli.Process{
		Stdin: strings.NewReader(""), Stdout: &out, Stderr: &errs,
		LookupEnv: func(name string) (string, bool) { return "", name == "GOGC" },
	}
	if code := cli.Run(t.Context(), p, append(args, "--endpoints", srv.APIAddr(), "--timeout", "1m")); code != 0 {
		t.Fatalf("stave %v: exit code %d: %s", args, code, &errs)
	}
	return out.Bytes()
}

// expectRows checks that a node accepts writes and has the rows of an export. A restore advances counters.
func expectRows(t *testing.T, srv *stave.Server, want []*pb.ExportRow) {
	t.Helper()
	got := slices.Collect(wire.ExportRows(testkit.Must(srv.Node().Read(t.Context(), raftnode.Linearizable))(t)))
	if len(got) != len(want)+1 { // the end record
		t.Fatalf("the node has %d rows, want %d", len(got)-1, len(want))
	}

	now := got[0].GetCluster().GetCounters()
	then := want[0].GetCluster().GetCounters()
	if now.GetNextTableId() < then.GetNextTableId() || now.GetNextPartitionId() < then.GetNextPartitionId() {
		t.Errorf("the next IDs are %v, want at least %v", now, then)
	}

	for i := 1; i < len(want); i++ {
		if c := got[i].GetCounter(); c != nil {
			c.Next = min(c.GetNext(), want[i].GetCounter().GetNext())
		}
		if !proto.Equal(want[i], got[i]) {
			t.Fatalf("row %d (-want +got):\n%s", i, cmp.Diff(want[i], got[i], protocmp.Transform()))
		}
	}
	testkit.Must(srv.Client().Put(t.Context(), "after", nil))(t)
}
