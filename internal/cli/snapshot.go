package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/snapshots"
)

// snapshotChunk is how many bytes of a file are sent in one message.
const snapshotChunk = 256 << 10

func (a *app) snapshotCommand() *cobra.Command {
	return noun("snapshot", "Save, check and restore the whole state",
		a.snapshotSave(),
		a.snapshotCheck("inspect FILE", "Show the header of a snapshot file, without a cluster", snapshots.Inspect),
		a.snapshotCheck("verify FILE", "Check every byte and invariant of a snapshot file, without a cluster", func(r io.Reader) (snapshots.Header, error) {
			return snapshots.Verify(r, catalog.CurrentLevel)
		}),
		a.snapshotRestore(),
		a.snapshotList())
}

func (a *app) snapshotSave() *cobra.Command {
	var dir string
	c := &cobra.Command{
		Use: "save FILE", Short: "Write a snapshot of the whole state to a file",
		Long: `Write a snapshot of the whole state to a file, whole or not at all, or to standard
output for -. It holds everything that was acknowledged before. A file of that name is
replaced once the new one is whole.

Where a majority of the voters is permanently lost, --data-dir writes what the directory of
a stopped node holds, its whole log included, and leaves the directory as it is. A copy of
that is made alongside FILE meanwhile. Of several directories take the one whose log has the
highest term, and among those the highest index. If a node cannot be stopped for that,
--consistency at-least:REV with its address alone as --endpoints writes what it has applied.`,
		Example: "  stave snapshot save backup.stave\n  stave snapshot save left.stave --data-dir /var/lib/stave",
		RunE: func(c *cobra.Command, args []string) error {
			if c.Flags().Changed("data-dir") {
				if args[0] == "-" {
					return usagef("--data-dir makes a copy alongside the snapshot: name a file instead of -")
				}
				return a.saveDirectory(c.Context(), args[0], dir)
			}
			write := func(f func(io.Writer) error) error { return writeFile(args[0], f) }
			if args[0] == "-" {
				if terminal(a.out) {
					return usagef("a snapshot is binary and does not go to a terminal: name a file, or send the output to one")
				}
				write = a.writeOut
			}
			var first *pb.SnapshotChunk
			err := a.stream(c.Context(), func(ctx context.Context, s *connection) error {
				err := write(func(w io.Writer) (err error) {
					first, err = s.saveSnapshot(ctx, a.read(), w)
					return err
				})
				if err != nil && exitCode(err) == exitUnavailable {
					return s.withoutMajority(ctx, err, args[0])
				}
				return err
			})
			if args[0] == "-" {
				return err
			}
			return a.showSaved(first, err)
		},
	}
	c.Flags().StringVar(&dir, "data-dir", "", "read the data directory of a stopped node instead of asking a cluster")
	return c
}

// savedDirectory is the JSON of a snapshot that was saved from a data directory.
type savedDirectory struct {
	Incarnation incarnation `json:"incarnation"`
	Revision    uint64      `json:"revision,string"`
	LogTerm     uint64      `json:"log_term,string"`
	LogIndex    uint64      `json:"log_index,string"`
	// CommittedIndex is the last log index that is known to be committed.
	CommittedIndex uint64 `json:"committed_index,string"`
}

// saveDirectory writes the state of a stopped node to a file.
func (a *app) saveDirectory(ctx context.Context, path, dir string) error {
	scratch := filepath.Dir(path)
	if at, err := os.Stat(path); err == nil && !at.Mode().IsRegular() {
		scratch = "" // use the system's directory, because path is a pipe or a device
	}
	st, log, err := raftnode.ReplayDir(ctx, dir, scratch)
	switch {
	case errors.Is(err, raftnode.ErrDirInUse):
		return local("%w: stop the node that runs on it, or leave out --data-dir and name the node with --endpoints", err)
	case err != nil:
		return local("read data directory: %w", err)
	case st.Incarnation().IsZero():
		return local("%s holds no state: the node never took part in a cluster that had a leader", dir)
	}
	if err := writeFile(path, func(w io.Writer) error {
		return snapshots.Write(w, snapshots.Content{State: st.WithoutRestore()})
	}); err != nil {
		return err
	}
	if log.Last > log.Snapshot {
		a.notice("entries %d to %d are from the log alone: the last of them may be writes whose callers got no answer; a new leader would keep them as well", log.Snapshot+1, log.Last)
	}
	v := savedDirectory{incarnation(st.Incarnation()), uint64(st.Revision()), log.Term, log.Last, log.Snapshot}
	g := newGrid("INCARNATION", "REVISION", "LOG TERM", "LOG INDEX", "COMMITTED")
	g.add(v.Incarnation, v.Revision, v.LogTerm, v.LogIndex, v.CommittedIndex)
	return a.show(v, g)
}

// saveSnapshot receives a whole snapshot and returns its first message, which has the header.
func (s *connection) saveSnapshot(ctx context.Context, read *pb.Consistency, w io.Writer) (*pb.SnapshotChunk, error) {
	var first *pb.SnapshotChunk
	last := false
	stream, err := s.cluster.SnapshotSave(ctx, &pb.SnapshotSaveRequest{Consistency: read})
	err = receive(stream, err, func(r *pb.SnapshotChunk) error {
		first = cmp.Or(first, r)
		last = r.GetLast()
		_, err := w.Write(r.GetData())
		return err
	})
	if err == nil && !last {
		err = &catalog.Error{Code: catalog.ErrUnavailable, Message: "the snapshot's stream ended early"}
	}
	return first, err
}

// snapshotHeader is the JSON of a snapshot file's header.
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

// snapshotRows is the JSON of the row counts of a snapshot file.
type snapshotRows struct {
	Databases  uint64 `json:"databases,string"`
	Tables     uint64 `json:"tables,string"`
	Partitions uint64 `json:"partitions,string"`
	Servers    uint64 `json:"servers,string"`
	Members    uint64 `json:"members,string"`
	Keys       uint64 `json:"keys,string"`
	Counters   uint64 `json:"counters,string"`
	Imports    uint64 `json:"imports,string"`
	Dropped    uint64 `json:"dropped,string"`
	Rebalances uint64 `json:"rebalances,string"`
	Clients    uint64 `json:"clients,string"`
	Results    uint64 `json:"results,string"`
	Stored     uint64 `json:"storage_records,string"`
	Principals uint64 `json:"principals,string"`
	Past       uint64 `json:"past_partitions,string"`
	Events     uint64 `json:"events,string"`
	Restores   uint64 `json:"restores,string"`
	Restored   uint64 `json:"restored,string"`
}

func (a *app) snapshotCheck(use, short string, check func(io.Reader) (snapshots.Header, error)) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short}
	c.Example = fmt.Sprintf("  stave snapshot %s backup.stave", c.Name())
	c.RunE = func(c *cobra.Command, args []string) error {
		var h snapshots.Header
		if err := withSnapshot(c.Context(), args[0], func(path string) (err error) {
			h, err = checkSnapshot(path, check)
			return err
		}); err != nil {
			return err
		}
		r := h.Rows
		v := snapshotHeader{
			File: args[0], Version: h.Version, FeatureLevel: uint32(h.Level), ClusterID: h.ClusterID, Incarnation: incarnation(h.Incarnation),
			Revision: uint64(h.Revision), WallClockMs: int64(h.Wall), Hash: fmt.Sprintf("%016x", h.Hash), Rows: snapshotRows(r),
		}
		g := newGrid()
		g.add("file", v.File)
		g.add("format version", v.Version)
		g.add("feature level", v.FeatureLevel)
		g.add("cluster", v.ClusterID)
		g.add("incarnation", v.Incarnation)
		g.add("revision", v.Revision)
		g.add("state hash", v.Hash)
		g.add("rows", fmt.Sprintf("%d databases, %d tables, %d partitions, %d keys, %d tablet servers, %d clients, %d events",
			r.Databases, r.Tables, r.Partitions, r.Keys, r.Servers, r.Clients, r.Events))
		return a.show(v, g)
	}
	return c
}

// checkSnapshot checks a file. Its errors have the same codes as those of a restore.
func checkSnapshot(path string, check func(io.Reader) (snapshots.Header, error)) (snapshots.Header, error) {
	f, err := os.Open(path)
	if err != nil {
		return snapshots.Header{}, local("open snapshot: %w", err)
	}
	defer f.Close() //nolint:errcheck // only read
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
