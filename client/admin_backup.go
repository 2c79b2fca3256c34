package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

const (
	// snapshotChunkBytes is the size of each message of a restore.
	snapshotChunkBytes = 256 << 10
	// restorePause is the pause before the next attempt to find a leader.
	restorePause = 100 * time.Millisecond
)

// Unverified makes Admin.Backup accept a state that violates an invariant. Other methods ignore it.
func Unverified() ReadOption {
	return func(c *readOptions) { c.unverified = true }
}

// Backup writes a snapshot of the cluster's state to w. It contains every write that was acknowledged before the
// call, and none of the rows on tablet servers. After an error, discard what was written.
//
// With AtLeast, the snapshot is the responding node's state, which needs no quorum. Stale is rejected. To save the
// directory of a stopped node, use stave.BackupDirectory.
func (a *Admin) Backup(ctx context.Context, w io.Writer, opts ...ReadOption) (Meta, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	req := &pb.SnapshotSaveRequest{Consistency: consistency(opts), Unverified: combineOptions(opts).unverified}
	stream, err := a.cluster().SnapshotSave(ctx, req)
	if err != nil {
		return Meta{}, err
	}

	var header *pb.ResponseHeader
	for {
		chunk, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return Meta{}, notYet("the snapshot stream ended unexpectedly")
		}
		if err != nil {
			return Meta{}, err
		}

		if header == nil {
			header = chunk.GetHeader()
		}
		if _, err := w.Write(chunk.GetData()); err != nil {
			return Meta{}, err
		}
		if chunk.GetLast() {
			return metaOf(header), nil
		}
	}
}

// RestoreOptions modifies a restore. See docs/guides/recover.md.
type RestoreOptions struct {
	// AsCopy accepts the snapshot of another cluster, and keeps this cluster's own ID.
	AsCopy bool
	// WithoutAccessControl lets nodes without TLS replace a cluster that has permissions.
	WithoutAccessControl bool
	// GracePeriod replaces the time during which no locks or leases are granted, and is at most one hour. If it is
	// shorter than the TTL of a holder that is still running, two clients can hold the same lock or bucket.
	GracePeriod catalog.Opt[time.Duration]
}

// RestoreResult describes the cluster just after a restore.
type RestoreResult struct {
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	// SessionGrace and ServerGrace are how long locks and tablet server registrations still have to wait.
	SessionGrace, ServerGrace time.Duration
}

// Restore replaces the state of the whole cluster with a snapshot, which it reads from its start. All later changes
// are lost, and all sessions and leases are revoked. The leader verifies the snapshot first, and returns
// catalog.ErrCorruptMessage if it is damaged.
//
// Restore waits for a leader for the client's timeout. If the error is catalog.ErrOutcomeUnknown, the restore may
// have taken effect, and repeating it would discard the writes since. After any other error, nothing was changed.
func (a *Admin) Restore(ctx context.Context, snapshot io.ReadSeeker, opts RestoreOptions) (RestoreResult, error) {
	if grace := opts.GracePeriod.V; grace < 0 || grace > maxTTL {
		return RestoreResult{}, invalidf("RestoreOptions.GracePeriod is %s, want 0 to %s", grace, maxTTL)
	}

	findingLeader, cancel := context.WithTimeout(ctx, a.client.cfg.timeout)
	defer cancel()
	for {
		r, err := a.sendSnapshot(ctx, snapshot, opts)
		if err == nil {
			meta := metaOf(r.GetHeader())
			return RestoreResult{
				Incarnation: meta.Incarnation, Revision: meta.Revision,
				SessionGrace: time.Duration(r.GetSessionGraceMs()) * time.Millisecond,
				ServerGrace:  time.Duration(r.GetServerGraceMs()) * time.Millisecond,
			}, nil
		}

		// Only this error guarantees that nothing was restored, and the cluster cannot detect a duplicate.
		if !errors.Is(err, catalog.ErrNotLeader) {
			return RestoreResult{}, err
		}
		if expired := platform.Sleep(findingLeader, restorePause); expired != nil {
			return RestoreResult{}, err
		}
	}
}

func (a *Admin) sendSnapshot(
	ctx context.Context, snapshot io.ReadSeeker, opts RestoreOptions,
) (*pb.SnapshotRestoreResponse, error) {
	if _, err := snapshot.Seek(0, io.SeekStart); err != nil {
		return nil, fmt.Errorf("read the snapshot: %w", err)
	}
	var graceMs *uint32
	if opts.GracePeriod.Set {
		graceMs = new(uint32(opts.GracePeriod.V.Milliseconds()))
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := a.cluster().SnapshotRestore(ctx)
	if err != nil {
		return nil, restoreOutcome(err, false)
	}

	buf := make([]byte, snapshotChunkBytes)
	for {
		n, err := io.ReadFull(snapshot, buf)
		last := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		if err != nil && !last {
			return nil, fmt.Errorf("read the snapshot: %w", err)
		}

		err = stream.Send(&pb.SnapshotRestoreRequest{
			Data: buf[:n], Last: last, GracePeriodMs: graceMs, AsCopy: opts.AsCopy,
			WithoutAccessControl: opts.WithoutAccessControl,
		})
		closedByServer := errors.Is(err, io.EOF)
		sentAll := last && err == nil
		if closedByServer || sentAll {
			r, err := stream.CloseAndRecv() // CloseAndRecv also returns the error that closed the stream
			return r, restoreOutcome(err, last)
		}
		if err != nil {
			return nil, restoreOutcome(err, false)
		}
	}
}

// restoreOutcome classifies the error from a restore. If the connection was lost before the whole
// file was sent, the restore did not take effect. If the connection was lost later, the outcome is
// unknown.
func restoreOutcome(err error, whole bool) error {
	rpc, connectionLost := errors.AsType[*api.RPCError](err)
	gaveUp := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrClosed)
	lacksResponse := connectionLost || gaveUp
	mayHaveRestored := whole && lacksResponse
	switch {
	case errors.Is(err, catalog.ErrOutcomeUnknown), mayHaveRestored:
		return &catalog.Error{Code: catalog.ErrOutcomeUnknown, Message: "the restore was not confirmed: " + err.Error() +
			"; if it took effect, 'stave cluster status' shows a new incarnation"}
	case !connectionLost:
		return err
	}

	return &catalog.Error{
		Code:    catalog.ErrUnavailable,
		Message: "the connection was lost while sending the snapshot; nothing was changed: " + rpc.Message,
	}
}
