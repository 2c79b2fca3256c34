package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/snapshots"
)

// snapshotChunk is the number of bytes of a snapshot file sent per message.
const snapshotChunk = 256 << 10

func (a *app) snapshotCommand() *cobra.Command {
	return commandGroup("snapshot", "Save, verify and restore cluster snapshots",
		a.snapshotSave(),
		a.snapshotCheck("inspect FILE",
			"Show the header of a snapshot file without verifying its rows (offline)", snapshots.Inspect),
		a.snapshotCheck("verify FILE",
			"Verify the integrity and invariants of a snapshot file (offline)", func(r io.Reader) (snapshots.Header, error) {
				return snapshots.Verify(r, state.CurrentLevel)
			}),
		a.snapshotRestore(),
		a.snapshotList())
}

func (a *app) snapshotSave() *cobra.Command {
	var dir string
	c := &cobra.Command{
		Use: "save FILE", Short: "Save a snapshot of the cluster state to a file",
		Annotations: readsCluster(),
		Long: `Save a snapshot of the cluster state to FILE, or to standard output if FILE is -. The
snapshot includes every write that was acknowledged before the command started. An existing
file is replaced atomically once the snapshot is complete.

If the cluster has permanently lost its quorum, use --data-dir to save the state from the
data directory of a stopped node, including its entire log. The directory is not modified;
a temporary copy is created next to FILE, or in TMPDIR. If several directories are available,
choose the one whose log has the highest term, and then the highest index.

If the node cannot be stopped, set --endpoints to that node only and use --consistency
at-least:REV to save the state that it has applied.`,
		Example: "  stave snapshot save backup.stave\n  stave snapshot save left.stave --data-dir /var/lib/stave",
		RunE: func(c *cobra.Command, args []string) error {
			write := func(f func(io.Writer) error) error { return writeFile(args[0], f) }
			if args[0] == "-" {
				if isTerminal(a.out) {
					return usagef("cannot write a binary snapshot to a terminal: specify a file or redirect the output")
				}
				write = a.writeOut
			}
			if c.Flags().Changed("data-dir") {
				return a.saveDirectory(c.Context(), args[0], dir, write)
			}

			var first *pb.SnapshotChunk
			err := a.stream(c.Context(), func(ctx context.Context, s *connection) error {
				err := write(func(w io.Writer) (err error) {
					first, err = s.saveSnapshot(ctx, a.readConsistency(), w)
					return err
				})
				if err != nil && exitCode(err) == exitUnavailable {
					return s.withQuorumHint(ctx, err, args[0])
				}
				return err
			})
			if args[0] == "-" {
				return err
			}
			if err != nil {
				return err
			}
			return a.showSaved(first)
		},
	}

	c.Flags().StringVar(&dir, "data-dir", "",
		"read from the data directory of a stopped node instead of a running cluster")
	return c
}

// savedDirectory is the JSON output of 'stave snapshot save --data-dir'.
type savedDirectory struct {
	Incarnation incarnation `json:"incarnation"`
	Revision    uint64      `json:"revision,string"`
	LogTerm     uint64      `json:"log_term,string"`
	LogIndex    uint64      `json:"log_index,string"`
	// CommittedIndex is the last log index that is known to be committed.
	CommittedIndex uint64 `json:"committed_index,string"`
}

// saveDirectory writes the state of a stopped node to a file.
func (a *app) saveDirectory(ctx context.Context, path, dir string, write func(func(io.Writer) error) error) error {
	scratch := filepath.Dir(path)
	info, err := os.Stat(path)
	isSpecial := err == nil && !info.Mode().IsRegular()
	if path == "-" || isSpecial {
		scratch = "" // path is a pipe or a device, so use the system's temporary directory
	}

	st, log, err := raftnode.ReplayDir(ctx, dir, scratch)
	switch {
	case errors.Is(err, raftnode.ErrDirInUse):
		return local("%w: stop the node, or omit --data-dir and specify the node with --endpoints", err)
	case err != nil:
		return local("read data directory: %w", err)
	case st.Incarnation().IsZero():
		return local("%s contains no state: the node was never part of a cluster with a leader", dir)
	}

	if err := write(func(w io.Writer) error {
		return snapshots.Write(w, snapshots.Content{State: st.WithoutRestore()})
	}); err != nil {
		return err
	}
	if log.Last > log.Snapshot {
		a.notice("entries %d to %d were replayed from the log: "+
			"the last ones may be unacknowledged writes, which a new leader would also keep", log.Snapshot+1, log.Last)
	}

	v := savedDirectory{
		Incarnation:    incarnation(st.Incarnation()),
		Revision:       uint64(st.Revision()),
		LogTerm:        log.Term,
		LogIndex:       log.Last,
		CommittedIndex: log.Snapshot,
	}
	g := newGrid("INCARNATION", "REVISION", "LOG TERM", "LOG INDEX", "COMMITTED")
	g.add(v.Incarnation, v.Revision, v.LogTerm, v.LogIndex, v.CommittedIndex)
	if path == "-" {
		return g.write(a.errs)
	}
	return a.show(v, g)
}

// saveSnapshot streams a snapshot from the cluster to w. It returns the stream's first message,
// which contains the response header.
func (s *connection) saveSnapshot(ctx context.Context, read *pb.Consistency, w io.Writer) (*pb.SnapshotChunk, error) {
	stream, err := s.cluster.SnapshotSave(ctx, &pb.SnapshotSaveRequest{Consistency: read})
	if err != nil {
		return nil, err
	}

	var first *pb.SnapshotChunk
	last := false
	err = receive(stream, func(r *pb.SnapshotChunk) error {
		if first == nil {
			first = r
		}
		last = r.GetLast()
		_, err := w.Write(r.GetData())
		return err
	})
	if err != nil {
		return nil, err
	}
	if !last {
		return nil, &catalog.Error{Code: catalog.ErrUnavailable, Message: "the snapshot stream ended unexpectedly"}
	}
	return first, nil
}

// snapshotHeader is the JSON output of 'stave snapshot inspect' and 'stave snapshot verify'.
type snapshotHeader struct {
	File         string       `json:"file"`
	Version      uint8        `json:"version"`
	FeatureLevel uint32       `json:"feature_level"`
	ClusterID    string       `json:"cluster_id"`
	Incarnation  incarnation  `json:"incarnation"`
	Revision     uint64       `json:"revision,string"`
	WallClockMs  int64        `json:"wall_clock_ms,string"`
	Hash         string       `json:"hash"`
	Rows         snapshotRows `json:"rows"`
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

func (a *app) snapshotCheck(use, short string, check func(io.Reader) (snapshots.Header, error)) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short, Annotations: worksOffline()}
	c.Example = fmt.Sprintf("  stave snapshot %s backup.stave", c.Name())
	c.RunE = func(c *cobra.Command, args []string) error {
		var h snapshots.Header
		if err := a.withSnapshot(c.Context(), args[0], func(path string) (err error) {
			h, err = checkSnapshot(path, check)
			return err
		}); err != nil {
			return err
		}

		r := h.Rows
		v := snapshotHeader{
			File: args[0], Version: h.Version, FeatureLevel: uint32(h.Level), ClusterID: h.ClusterID,
			Incarnation: incarnation(h.Incarnation),
			Revision:    uint64(h.Revision), WallClockMs: int64(h.Wall), Hash: fmt.Sprintf("%016x", h.Hash),
			Rows: snapshotRows(r),
		}

		g := newGrid()
		g.add("file", v.File)
		g.add("format version", v.Version)
		g.add("feature level", v.FeatureLevel)
		g.add("cluster", v.ClusterID)
		g.add("incarnation", v.Incarnation)
		g.add("revision", v.Revision)
		g.add("state hash", v.Hash)
		g.add("rows", fmt.Sprintf(
			"%d databases, %d tables, %d partitions, %d keys, %d znodes, %d tablet servers, %d clients, %d events",
			r.Databases, r.Tables, r.Partitions, r.Keys, r.Znodes, r.Servers, r.Clients, r.Events))
		return a.show(v, g)
	}
	return c
}

// checkSnapshot runs the check function on a snapshot file. It maps failures to the error codes
// that a restore of the file would return.
func checkSnapshot(path string, check func(io.Reader) (snapshots.Header, error)) (snapshots.Header, error) {
	f, err := os.Open(path)
	if err != nil {
		return snapshots.Header{}, local("open snapshot: %w", err)
	}
	defer f.Close() //nolint:errcheck // the file is read-only

	h, err := check(f)
	switch {
	case err == nil:
		return h, nil
	case errors.Is(err, snapshots.ErrLevel):
		return h, &catalog.Error{Code: catalog.ErrUnsupportedVersion, Message: fmt.Sprintf("%s: %s", path, err)}
	case errors.Is(err, snapshots.ErrCorrupt), errors.Is(err, snapshots.ErrTruncated):
		return h, &catalog.Error{Code: catalog.ErrCorruptMessage, Message: fmt.Sprintf("%s: %s", path, err)}
	default:
		return h, local("read %s: %w", path, err)
	}
}
