package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/internal/protocol/health"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/snapshots"
)

// SnapshotCommand returns 'stave snapshot'.
func SnapshotCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("snapshot", "Back up the state, roll it back, or rehearse a restore on a copy",
		snapshotSave(inv), snapshotVerify(inv), snapshotRepair(inv), snapshotRestore(inv), snapshotList(inv))
}

func snapshotSave(inv *command.Invocation) *cobra.Command {
	var dir string
	var unverified, overwrite bool
	c := &cobra.Command{
		Use: "save FILE", Short: "Save a snapshot of the cluster state to a file",
		Annotations: command.ReadsCluster(),
		Long: `Save a snapshot of the cluster state to FILE, or to standard output if FILE is -. The
snapshot includes every write that was acknowledged before the command started. An existing
file is replaced atomically once the snapshot is complete and verified. If that file is a
snapshot of another cluster, or from before a restore, replacing it needs --overwrite.

If the cluster has permanently lost its quorum, use --data-dir to save the state from the
data directory of a stopped node, including its entire log. The directory is not modified;
a temporary copy is created next to FILE, or in TMPDIR. Save every surviving directory, and
pass all files to 'stave recover', which chooses the most recent one.

If the node cannot be stopped, set --endpoints to that node only and use --consistency
at-least:REV to save the state that it has applied. With TLS, that requires the node's own
certificate, because no leader can confirm an operator's.`,
		Example: "  stave snapshot save backup.stave\n  stave snapshot save left.stave --data-dir /var/lib/stave",
		RunE: func(c *cobra.Command, args []string) error {
			write := func(f func(io.Writer) error) error { return writeSnapshotFile(args[0], f, overwrite) }
			if info, err := os.Stat(args[0]); unverified && err == nil && info.Mode().IsRegular() {
				return command.Usagef("an unverified snapshot cannot replace %s: specify a new file", args[0])
			}
			if args[0] == "-" {
				if command.IsTerminal(inv.Stdout) {
					return command.Usagef("cannot write a binary snapshot to a terminal: specify a file or redirect the output")
				}
				write = inv.WriteOut
			}
			if c.Flags().Changed("data-dir") {
				return saveDirectory(c.Context(), inv, args[0], dir, unverified, write)
			}

			opts, err := inv.BackupOptions()
			if err != nil {
				return err
			}
			opts.Unverified = unverified

			var saved client.Meta
			err = inv.Stream(c.Context(), func(ctx context.Context, conn *command.Connection) error {
				err := write(func(w io.Writer) (err error) {
					saved, err = inv.Admin(conn).Backup(ctx, w, opts)
					return err
				})
				if err != nil && command.ExitCode(err) == command.ExitUnavailable {
					return withLocalSaveHint(ctx, conn, err, args[0])
				}
				return err
			})
			if args[0] == "-" {
				return err
			}
			if err != nil {
				return err
			}
			return inv.ShowSaved(command.Incarnation(saved.Incarnation), uint64(saved.Revision))
		},
	}

	c.Flags().StringVar(&dir, "data-dir", "",
		"read from the data directory of a stopped node instead of a running cluster")
	c.Flags().BoolVar(&overwrite, "overwrite", false, "replace FILE even if it is a snapshot of another incarnation")
	c.Flags().BoolVar(&unverified, "unverified", false,
		"save the state even if it violates an invariant, for 'stave snapshot repair'")
	return c
}

// writeSnapshotFile replaces a file with a verified snapshot. Only a snapshot of the same incarnation can be expected to
// have the writes of the old file, which may be their last copy.
func writeSnapshotFile(path string, write func(io.Writer) error, overwrite bool) error {
	return command.WriteVerifiedFile(path, write, func(r io.Reader) error {
		var start bytes.Buffer
		header, err := snapshots.Inspect(io.TeeReader(r, &start))
		if err != nil {
			return err
		}

		old, err := inspectFile(path)
		if err == nil && old.Incarnation != header.Incarnation && !overwrite {
			return fmt.Errorf("the file is a snapshot of incarnation %s, and may have writes that %s lacks; "+
				"choose another name, or add --overwrite", old.Incarnation, header.Incarnation)
		}
		return snapshots.VerifyChecksums(io.MultiReader(&start, r))
	})
}

func inspectFile(path string) (snapshots.Header, error) {
	f, err := os.Open(path)
	if err != nil {
		return snapshots.Header{}, err
	}
	defer f.Close() //nolint:errcheck // it was only read
	return snapshots.Inspect(f)
}

// savedDirectory is the JSON output of 'stave snapshot save --data-dir'.
type savedDirectory struct {
	Incarnation command.Incarnation `json:"incarnation"`
	Revision    uint64              `json:"revision,string"`
	LogTerm     uint64              `json:"log_term,string"`
	LogIndex    uint64              `json:"log_index,string"`
	// CommittedIndex is the last log index that is known to be committed.
	CommittedIndex uint64 `json:"committed_index,string"`
	// GroupID is the ID of the directory's Raft group.
	GroupID string `json:"group_id"`
}

// saveDirectory writes the state of a stopped node to a file.
func saveDirectory(
	ctx context.Context, inv *command.Invocation, path, dir string, unverified bool,
	write func(func(io.Writer) error) error,
) error {
	scratch := filepath.Dir(path)
	info, err := os.Stat(path)
	isSpecial := err == nil && !info.Mode().IsRegular()
	if path == "-" || isSpecial {
		scratch = "" // path is a pipe or a device, so use the system's temporary directory
	}

	st, log, err := replayDirectory(ctx, dir, scratch, unverified)
	if errors.Is(err, raftnode.ErrDirInUse) {
		return command.Localf("%w: stop the node, or omit --data-dir and specify the node with --endpoints", err)
	}
	if err != nil {
		return err
	}

	if err := write(func(w io.Writer) error {
		return snapshots.Write(w, snapshots.Content{State: st.WithoutRestore()})
	}); err != nil {
		return err
	}
	if log.Last > log.Snapshot {
		inv.Notice("entries %d to %d were replayed from the log: "+
			"the last ones may be unacknowledged writes, which a new leader would also keep", log.Snapshot+1, log.Last)
	}

	cluster := st.Cluster()
	if st.Counts().Servers > 0 {
		inv.Notice("for a recovery into a new cluster, %s", health.AdoptStep(cluster.GroupID()))
	}

	v := savedDirectory{
		GroupID:        cluster.GroupID(),
		Incarnation:    command.Incarnation(st.Incarnation()),
		Revision:       uint64(st.Revision()),
		LogTerm:        log.Term,
		LogIndex:       log.Last,
		CommittedIndex: log.Snapshot,
	}
	g := command.NewGrid("INCARNATION", "REVISION", "LOG TERM", "LOG INDEX", "COMMITTED")
	g.Add(v.Incarnation, v.Revision, v.LogTerm, v.LogIndex, v.CommittedIndex)
	if path == "-" {
		return g.Write(inv.Stderr)
	}
	return inv.Show(v, g)
}

// replayDirectory returns the state in the data directory of a stopped node.
func replayDirectory(
	ctx context.Context, dir, scratch string, unverified bool,
) (*state.State, raftnode.Replayed, error) {
	replay := raftnode.ReplayDir
	if unverified {
		replay = raftnode.ReplayDirUnverified
	}

	st, log, err := replay(ctx, dir, scratch)
	switch {
	case errors.Is(err, snapshots.ErrInconsistent):
		return nil, log, command.Localf("read data directory: %w; run %s, and then 'stave snapshot repair'",
			err, shellquote.Stave("snapshot save --unverified", "FILE").Flag("data-dir", dir).Inline())
	case errors.Is(err, raftnode.ErrDirInUse):
		return nil, log, err
	case err != nil:
		return nil, log, command.Localf("read data directory: %w", err)
	case st.Incarnation().IsZero():
		return nil, log, command.Localf("%s contains no state: the node was never part of a cluster with a leader", dir)
	}
	return st, log, nil
}

// snapshotHeader is the JSON output of 'stave snapshot verify'.
type snapshotHeader struct {
	File         string              `json:"file"`
	Version      uint8               `json:"version"`
	FeatureLevel uint32              `json:"feature_level"`
	ClusterID    string              `json:"cluster_id"`
	Incarnation  command.Incarnation `json:"incarnation"`
	Revision     uint64              `json:"revision,string"`
	WallClockMs  int64               `json:"wall_clock_ms,string"`
	Hash         string              `json:"hash"`
	Rows         snapshotRows        `json:"rows"`
	// GroupID and Term are only known if the rows are valid.
	GroupID string `json:"group_id,omitempty"`
	Term    uint64 `json:"term,string,omitempty"`
}

// snapshotRows holds the row counts of a snapshot file.
type snapshotRows struct {
	Databases     uint64 `json:"databases,string"`
	Tables        uint64 `json:"tables,string"`
	Partitions    uint64 `json:"partitions,string"`
	Servers       uint64 `json:"servers,string"`
	Members       uint64 `json:"members,string"`
	Keys          uint64 `json:"keys,string"`
	Counters      uint64 `json:"counters,string"`
	Imports       uint64 `json:"imports,string"`
	Dropped       uint64 `json:"dropped,string"`
	Rebalances    uint64 `json:"rebalances,string"`
	Clients       uint64 `json:"clients,string"`
	Results       uint64 `json:"results,string"`
	RemoteStorage uint64 `json:"storage_records,string"`
	Principals    uint64 `json:"principals,string"`
	Past          uint64 `json:"past_partitions,string"`
	Events        uint64 `json:"events,string"`
	Restores      uint64 `json:"restores,string"`
	Restored      uint64 `json:"restored,string"`
	Znodes        uint64 `json:"znodes,string"`
}

func snapshotVerify(inv *command.Invocation) *cobra.Command {
	return &cobra.Command{
		Use: "verify FILE", Short: "Describe a snapshot, and verify its integrity and invariants (offline)",
		Annotations: command.WorksOffline(),
		Long: `Describe a snapshot, and verify its checksums and the invariants of its state. If it is damaged,
or needs a later version, the command prints what its header says, and fails.`,
		Example: "  stave snapshot verify backup.stave",
		RunE: func(c *cobra.Command, args []string) error {
			return withSnapshot(c.Context(), inv, args[0], func(path string) error {
				return verifyFile(inv, args[0], path)
			})
		},
	}
}

func verifyFile(inv *command.Invocation, name, path string) error {
	h, err := checkSnapshot(path, snapshots.Inspect)
	if err != nil {
		return err
	}
	v := snapshotHeader{
		File: name, Version: h.Version, FeatureLevel: uint32(h.Level), ClusterID: h.ClusterID,
		Incarnation: command.Incarnation(h.Incarnation),
		Revision:    uint64(h.Revision), WallClockMs: int64(h.Wall), Hash: fmt.Sprintf("%016x", h.Hash),
		Rows: snapshotRows(h.Rows),
	}

	g := command.NewGrid()
	g.Add("file", v.File)
	g.Add("format version", v.Version)
	g.Add("feature level", v.FeatureLevel)
	g.Add("cluster", v.ClusterID)

	st, _, invalid := loadSnapshotFile(path)
	if invalid == nil {
		cluster := st.Cluster()
		v.GroupID = cluster.GroupID()
		v.Term = cluster.Term
		g.Add("raft group", v.GroupID)
		g.Add("term", v.Term)
	}

	r := h.Rows
	g.Add("incarnation", v.Incarnation)
	g.Add("revision", v.Revision)
	g.Add("state hash", v.Hash)
	g.Add("rows", fmt.Sprintf("%s, %s, %s, %s, %s, %s, %s, %s", plural.Count(r.Databases, "database"),
		plural.Count(r.Tables, "table"), plural.Count(r.Partitions, "partition"), plural.Count(r.Keys, "key"),
		plural.Count(r.Znodes, "znode"), plural.Count(r.Servers, "tablet server"), plural.Count(r.Clients, "client"),
		plural.Count(r.Events, "event")))
	if err := inv.Show(v, g); err != nil {
		return err
	}
	return invalid
}

// checkSnapshot runs the check function on a snapshot file. It maps failures to the error codes
// that a restore of the file would return.
func checkSnapshot(path string, check func(io.Reader) (snapshots.Header, error)) (snapshots.Header, error) {
	f, err := os.Open(path)
	if err != nil {
		return snapshots.Header{}, command.Localf("open snapshot: %w", err)
	}
	defer f.Close() //nolint:errcheck // the file is read-only

	h, err := check(f)
	switch {
	case err == nil:
		return h, nil
	case errors.Is(err, snapshots.ErrLevel):
		return h, &catalog.Error{Code: catalog.ErrUnsupportedVersion, Message: fmt.Sprintf("%s: %s", path, err)}
	case errors.Is(err, snapshots.ErrInconsistent):
		message := fmt.Sprintf("%s: %s; run 'stave snapshot repair'", path, err)
		return h, &catalog.Error{Code: catalog.ErrCorruptMessage, Message: message}
	case errors.Is(err, snapshots.ErrCorrupt), errors.Is(err, snapshots.ErrTruncated):
		return h, &catalog.Error{Code: catalog.ErrCorruptMessage, Message: fmt.Sprintf("%s: %s", path, err)}
	default:
		return h, command.Localf("read %s: %w", path, err)
	}
}

// withLocalSaveHint adds a hint to err if too few voters are reachable to form a quorum. The hint
// explains how to save a snapshot from a stopped node.
func withLocalSaveHint(ctx context.Context, conn *command.Connection, err error, file string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	r, serr := conn.Cluster.Status(ctx, &pb.StatusRequest{QueryMembers: true})
	if serr != nil {
		return err
	}

	voters, reachable := health.CountReachableVoters(r)
	if 2*reachable > voters {
		return err
	}

	return command.Advise(err, "%d of %d voters are reachable: if the others are permanently lost, "+
		"stop the remaining nodes and run %s to save the state from a data directory",
		reachable, voters, shellquote.Stave("snapshot save", file).Flag("data-dir", "DIR").Inline())
}
