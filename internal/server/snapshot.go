package server

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

// snapshotChunk is the size of the snapshot data in one message.
const snapshotChunk = 256 << 10

// maxSpools limits the number of concurrent snapshot transfers. Each needs a temporary file as
// large as the state, usually on the same disk as the log.
var maxSpools = knob.New("server.maxSpools", 4, 1)

// spool creates a temporary file for a snapshot. The file is unlinked immediately, so nothing is
// left behind if the process is killed. The caller must call the returned function to close the
// file and release its disk space.
func (s *Server) spool() (f *os.File, free func(), err error) {
	select {
	case s.spools <- struct{}{}:
	default:
		s.Rejected("snapshots")()
		limit := maxSpools.Get()
		return nil, nil, Busy(limit,
			"this node has reached its limit of %d concurrent snapshot transfers: retry later, or use another node", limit)
	}

	f, err = createUnlinked(s.cfg.SpoolDir)
	if err != nil {
		<-s.spools
		return nil, nil, spoolError(err)
	}

	return f, func() {
		_ = f.Close() // the file is gone either way
		<-s.spools
	}, nil
}

// createUnlinked creates a file in dir and removes its name.
func createUnlinked(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "stave-snapshot-*.tmp")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// spoolError converts a failure of the temporary file to a NO_SPACE error.
func spoolError(err error) error {
	return Reject(catalog.ErrNoSpace, "temporary snapshot file: %s", err)
}

// SnapshotSave implements pb.ClusterServer. It writes the whole snapshot to a file before sending
// it, so that a slow client does not block anything else.
func (s *service) SnapshotSave(r *pb.SnapshotSaveRequest, out grpc.ServerStreamingServer[pb.SnapshotChunk]) error {
	if r.GetBackup() != "" {
		return s.sendBackup(r.GetBackup(), out)
	}

	want, err := wire.ConsistencyFromProto(r.GetConsistency())
	if err != nil {
		return err
	}
	if want.Level == wire.Stale {
		return Reject(catalog.ErrInvalidArgument,
			"consistency.level is STALE, must be LINEARIZABLE, or AT_LEAST with the oldest acceptable revision")
	}

	f, free, err := s.spool()
	if err != nil {
		return err
	}
	defer free()

	st, err := s.save(out.Context(), want, r.GetUnverified(), f)
	if err != nil {
		return err
	}
	return s.sendFile(f, s.header(st), out)
}

// save writes a snapshot to a file. The snapshot is read at the requested consistency level.
func (s *service) save(ctx context.Context, want wire.Consistency, unverified bool, f *os.File) (*state.State, error) {
	ctx, cancel := s.withRequestTimeout(ctx)
	defer cancel()
	ctx, release := s.node.WhileServing(ctx)
	defer release()

	write := s.node.Snapshot
	if unverified {
		write = s.node.SnapshotUnverified
	}
	st, err := write(ctx, nodeConsistency(want), f)
	return st, wrapFileError(err)
}

func (s *service) sendFile(f *os.File, h *pb.ResponseHeader, out grpc.ServerStreamingServer[pb.SnapshotChunk]) error {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return spoolError(err)
	}

	buf := make([]byte, snapshotChunk)
	for off := int64(0); off < size; {
		n, err := f.ReadAt(buf[:min(int64(len(buf)), size-off)], off)
		if err != nil {
			return spoolError(err)
		}
		off += int64(n)
		chunk := &pb.SnapshotChunk{Header: h, Data: buf[:n], Size: uint64(size), Last: off == size}
		if err := out.Send(chunk); err != nil {
			return err
		}
	}
	return nil
}

// SnapshotRestore implements pb.ClusterServer. It passes the snapshot to the node only after the
// last chunk has arrived. The node verifies the whole snapshot before changing anything.
func (s *service) SnapshotRestore(
	in grpc.ClientStreamingServer[pb.SnapshotRestoreRequest, pb.SnapshotRestoreResponse],
) error {
	if s.node.Leader() == "" {
		return &catalog.NotLeaderError{}
	}
	if err := s.node.CheckServing(); err != nil {
		return err
	}

	f, free, err := s.spool()
	if err != nil {
		return err
	}
	defer free()

	last, err := s.receive(in, f)
	if err != nil {
		return err
	}

	var opts []raftnode.RestoreOption
	if last.GracePeriodMs != nil {
		opts = append(opts, raftnode.WithGracePeriod(time.Duration(last.GetGracePeriodMs())*time.Millisecond))
	}
	if last.GetWithoutAccessControl() {
		opts = append(opts, raftnode.WithoutAccessControl())
	}
	if last.GetAsCopy() {
		opts = append(opts, raftnode.AsCopy())
	}
	if last.GetAsReplacement() {
		opts = append(opts, raftnode.AsReplacement())
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return spoolError(err)
	}

	CallOf(in.Context()).writes.Add(1)
	caller := CallOf(in.Context()).basis()
	outcome, err := s.node.Restore(raftnode.WithCaller(in.Context(), caller), f, opts...)
	if err != nil {
		CallOf(in.Context()).writes.Add(-1) // Restore reports an unknown outcome itself
		return restoreError(err)
	}

	header := wire.Header(outcome.Incarnation, outcome.Revision) // a slow node may not have that state yet
	header.Leader = s.header(s.node.State()).GetLeader()
	return in.SendAndClose(&pb.SnapshotRestoreResponse{
		Header: header, SessionGraceMs: int64(outcome.SessionGrace), ServerGraceMs: int64(outcome.ServerGrace),
	})
}

// receive writes the client's chunks to f and returns the last chunk.
func (s *service) receive(
	in grpc.ClientStreamingServer[pb.SnapshotRestoreRequest, pb.SnapshotRestoreResponse], f *os.File,
) (*pb.SnapshotRestoreRequest, error) {
	size := int64(0)
	for {
		m, err := in.Recv()
		if errors.Is(err, io.EOF) {
			return nil, Reject(catalog.ErrInvalidArgument,
				"snapshot upload was closed after %d bytes without a chunk marked last", size)
		}
		if err != nil {
			return nil, err
		}

		if n := len(m.GetData()); n > snapshotChunk {
			return nil, TooLarge(snapshotChunk, n, "snapshot chunk of %d bytes exceeds the limit of %d", n, snapshotChunk)
		}

		size += int64(len(m.GetData()))
		if size > s.cfg.MaxSnapshot {
			return nil, TooLarge(int(s.cfg.MaxSnapshot), int(size), "snapshot exceeds the limit of %d bytes", s.cfg.MaxSnapshot)
		}
		if _, err := f.Write(m.GetData()); err != nil {
			return nil, spoolError(err)
		}
		if m.GetLast() {
			return m, nil
		}
		if s.isClosing() {
			return nil, ClosingError()
		}
	}
}

// wrapFileError converts a file system error to NO_SPACE, and returns other errors unchanged.
func wrapFileError(err error) error {
	var pe *fs.PathError
	if errors.As(err, &pe) {
		return spoolError(err)
	}
	return err
}

// restoreError adds a code to an error from Restore. An error that has no code and is not a file
// error means that the snapshot is corrupt.
func restoreError(err error) error {
	var code catalog.Code
	var pe *fs.PathError
	switch {
	case errors.As(err, &code), errors.Is(err, raftnode.ErrClosed), isStatusOrContextError(err):
		return err
	case errors.As(err, &pe):
		return spoolError(err)
	}
	return Reject(catalog.ErrCorruptMessage, "%s", err)
}
