package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/wire"
	"github.com/stavedb/stave/raftnode"
)

// snapshotChunk is the size of the snapshot data in one message.
const snapshotChunk = 256 << 10

// maxSpools limits the snapshots that are sent or received at the same time. Each has a temporary
// file as large as the state, usually on the disk of the log.
const maxSpools = 4

// spool creates a temporary file for a snapshot. The file has no name, so that nothing remains if
// the process is killed. free closes it and releases its disk space.
func (s *Server) spool() (f *os.File, free func(), err error) {
	select {
	case s.spools <- struct{}{}:
	default:
		s.metrics.refused("snapshots")()
		return nil, nil, busy(maxSpools, "this node sends and receives %d snapshots, as many as it may at a time: try again when one is done, or ask another node", maxSpools)
	}
	f, err = os.CreateTemp(s.cfg.SpoolDir, "stave-snapshot-*.tmp")
	if err == nil {
		if err = os.Remove(f.Name()); err != nil {
			err = errors.Join(err, f.Close())
		}
	}
	if err != nil {
		<-s.spools
		return nil, nil, spoolError(err)
	}
	return f, func() {
		_ = f.Close() //nolint:errcheck // the file is gone either way
		<-s.spools
	}, nil
}

// spoolError returns the error for a fault of the directory for temporary files.
func spoolError(err error) error {
	return refuse(catalog.ErrNoSpace, "spool a snapshot: %s", err)
}

// SnapshotSave implements pb.ClusterServer. It writes the snapshot to a file before it sends the
// first byte, so that a slow caller delays nobody.
func (s *service) SnapshotSave(r *pb.SnapshotSaveRequest, out grpc.ServerStreamingServer[pb.SnapshotChunk]) error {
	want, err := wire.ConsistencyFromProto(r.GetConsistency())
	if err != nil {
		return err
	}
	if want.Level == wire.Stale {
		return refuse(catalog.ErrInvalidArgument, "consistency.level is STALE, want LINEARIZABLE, or AT_LEAST with the oldest revision that will do")
	}
	f, free, err := s.spool()
	if err != nil {
		return err
	}
	defer free()
	st, err := s.save(out.Context(), want, f)
	if err != nil {
		return err
	}
	return s.sendFile(f, s.header(st), out)
}

// save writes a snapshot with the requested consistency to a file.
func (s *service) save(ctx context.Context, want wire.Consistency, f *os.File) (*catalog.State, error) {
	ctx, cancel := s.bounded(ctx)
	defer cancel()
	ctx, release := s.node.UntilIsolated(ctx)
	defer release()
	st, err := s.node.Snapshot(ctx, level(want), f)
	return st, fileOrOther(err)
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

// SnapshotRestore implements pb.ClusterServer. The node gets the snapshot only after the last chunk
// has arrived, and verifies all of it before it changes anything.
func (s *service) SnapshotRestore(in grpc.ClientStreamingServer[pb.SnapshotRestoreRequest, pb.SnapshotRestoreResponse]) error {
	if s.node.Leader() != s.id {
		return &raftnode.NotLeaderError{}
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
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return spoolError(err)
	}
	callOf(in.Context()).writing.Store(true)
	inc, err := s.node.Restore(in.Context(), f, opts...)
	if err != nil {
		callOf(in.Context()).writing.Store(false) // Restore reports an unknown outcome itself
		return restoreError(err)
	}
	ctx, cancel := s.bounded(in.Context())
	defer cancel()
	st, err := s.node.Read(ctx, raftnode.Linearizable.In(inc))
	if err != nil {
		return fmt.Errorf("restored as incarnation %s, which cannot be read: %w", inc, err)
	}
	cl := st.Cluster()
	return in.SendAndClose(&pb.SnapshotRestoreResponse{
		Header: s.header(st), SessionGraceMs: int64(cl.SessionGrace.Remaining(cl.Lease)), ServerGraceMs: int64(cl.ServerGrace.Remaining(cl.Lease)),
	})
}

// receive writes the caller's chunks to a file, and returns the last one.
func (s *service) receive(in grpc.ClientStreamingServer[pb.SnapshotRestoreRequest, pb.SnapshotRestoreResponse], f *os.File) (*pb.SnapshotRestoreRequest, error) {
	size := int64(0)
	for {
		m, err := in.Recv()
		if errors.Is(err, io.EOF) {
			return nil, refuse(catalog.ErrInvalidArgument, "the snapshot ends after %d bytes without a chunk marked last", size)
		}
		if err != nil {
			return nil, err
		}
		if n := len(m.GetData()); n > snapshotChunk {
			return nil, tooLarge(snapshotChunk, n, "data of %d bytes is above %d", n, snapshotChunk)
		}
		if size += int64(len(m.GetData())); size > s.cfg.MaxSnapshot {
			return nil, tooLarge(int(s.cfg.MaxSnapshot), int(size), "the snapshot is above %d bytes", s.cfg.MaxSnapshot)
		}
		if _, err := f.Write(m.GetData()); err != nil {
			return nil, spoolError(err)
		}
		if m.GetLast() {
			return m, nil
		}
		if s.isClosing() {
			return nil, closingError()
		}
	}
}

// fileOrOther adds a code to a fault of the temporary file.
func fileOrOther(err error) error {
	var pe *fs.PathError
	if errors.As(err, &pe) {
		return spoolError(err)
	}
	return err
}

// restoreError adds a code to an error of Restore. An error that has no code and is not about a
// file says that the snapshot is corrupt.
func restoreError(err error) error {
	var code catalog.Code
	var pe *fs.PathError
	switch {
	case errors.As(err, &code), errors.Is(err, raftnode.ErrClosed), isForeign(err):
		return err
	case errors.As(err, &pe):
		return spoolError(err)
	}
	return refuse(catalog.ErrCorruptMessage, "%s", err)
}
