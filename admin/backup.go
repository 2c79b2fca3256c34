package admin

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/snapshots"
)

const (
	// snapshotChunkBytes is the size of each message of a restore.
	snapshotChunkBytes = 256 << 10
	// restorePause is the pause before the next attempt to find a leader.
	restorePause = 100 * time.Millisecond
	// maxGracePeriod covers the longest possible TTL.
	maxGracePeriod = time.Duration(catalog.ClientTTL) * time.Millisecond
)

// BackupOptions modifies a backup. The zero value saves the latest state.
type BackupOptions struct {
	// AtLeast saves the state of the responding node once it has applied this revision, which needs no quorum.
	AtLeast catalog.Opt[catalog.Revision]
	// Incarnation, if set, makes the backup fail with a *catalog.RestoredError in any other incarnation.
	Incarnation catalog.Incarnation
	// Unverified accepts a state that violates an invariant. It must be repaired before it can be restored.
	Unverified bool
}

// Backup writes a snapshot of the cluster's state to w. It contains every write that was acknowledged before the
// call, and none of the rows on tablet servers. After an error, discard what was written. To save the directory of a
// stopped node, use stave.BackupDirectory.
func (a *Admin) Backup(ctx context.Context, w io.Writer, opts BackupOptions) (client.Meta, error) {
	want := wire.Consistency{Incarnation: opts.Incarnation}
	if opts.AtLeast.Set {
		want.Level = wire.AtLeast
		want.Revision = opts.AtLeast.V
	}

	req := &pb.SnapshotSaveRequest{Consistency: wire.ConsistencyToProto(want), Unverified: opts.Unverified}
	header, err := a.download(ctx, w, req)
	if err != nil {
		return client.Meta{}, err
	}
	return client.Meta{
		Incarnation: wire.IncarnationFromProto(header.GetIncarnation()),
		Revision:    catalog.Revision(header.GetRevision()),
		Age:         -1,
	}, nil
}

func (a *Admin) download(ctx context.Context, w io.Writer, req *pb.SnapshotSaveRequest) (*pb.ResponseHeader, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	stream, err := a.cluster().SnapshotSave(ctx, req)
	if err != nil {
		return nil, err
	}

	var header *pb.ResponseHeader
	for {
		chunk, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil, notYet("the snapshot stream ended unexpectedly")
		}
		if err != nil {
			return nil, err
		}

		if header == nil {
			header = chunk.GetHeader()
		}
		if _, err := w.Write(chunk.GetData()); err != nil {
			return nil, err
		}
		if chunk.GetLast() {
			return header, nil
		}
	}
}

// RestoreOptions modifies a restore. See docs/reference/restore.md.
type RestoreOptions struct {
	// AsCopy accepts the snapshot of another cluster, and keeps this cluster's own ID.
	AsCopy bool
	// WithoutAccessControl lets nodes without TLS restore the state of another cluster that has permissions.
	WithoutAccessControl bool
	// GracePeriod replaces the time during which no locks or leases are granted, and is at most one hour. If it is
	// shorter than the TTL of a holder that is still running, two clients can hold the same lock or bucket.
	GracePeriod catalog.Opt[time.Duration]
	// SaveTo is the directory in which the state is saved before it is replaced, as a new file that only its owner can
	// read. The default is os.TempDir.
	SaveTo string
	// WithoutSave restores without saving the state that is replaced.
	WithoutSave bool
}

// ReasonNotSaved means that nothing was restored, because the current state cannot be downloaded, or written to
// RestoreOptions.SaveTo. It is overridden by RestoreOptions.WithoutSave.
const ReasonNotSaved catalog.Reason = "NOT_SAVED"

// RestoreResult describes the cluster just after a restore.
type RestoreResult struct {
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	// SessionGrace and ServerGrace are how long locks and tablet server registrations still have to wait.
	SessionGrace, ServerGrace time.Duration
	// Saved is the file with the state that was replaced, or "" if none was written. The caller deletes it.
	Saved string
}

// Restore replaces the state of the whole cluster with a snapshot, which it reads from its start. All later changes
// are discarded, and all sessions and leases are revoked. It first saves the current state in SaveTo, unless that state
// is empty. The leader verifies the snapshot, and returns catalog.ErrCorruptMessage if it is damaged. The snapshot must
// be from this cluster, unless AsCopy is set. To replace a lost cluster, use Recover.
//
// Restore waits for a leader for the client's timeout. If the error is catalog.ErrOutcomeUnknown, the restore may
// have taken effect, and repeating it would discard the writes since. After any other error, nothing was changed, and
// no file is left.
func (a *Admin) Restore(ctx context.Context, snapshot io.ReadSeeker, opts RestoreOptions) (RestoreResult, error) {
	return a.restore(ctx, snapshot, opts, false)
}

func (a *Admin) restore(
	ctx context.Context, snapshot io.ReadSeeker, opts RestoreOptions, asReplacement bool,
) (RestoreResult, error) {
	if grace := opts.GracePeriod.V; grace < 0 || grace > maxGracePeriod {
		return RestoreResult{}, invalidf("RestoreOptions.GracePeriod is %s, want 0 to %s", grace, maxGracePeriod)
	}

	saved, err := a.saveReplaced(ctx, opts)
	if err != nil {
		return RestoreResult{}, err
	}

	result, err := a.sendToLeader(ctx, snapshot, opts, asReplacement)
	switch {
	case saved == "":
		return result, err
	case errors.Is(err, catalog.ErrOutcomeUnknown):
		return RestoreResult{}, fmt.Errorf("%w; the state before this attempt was saved as %s", err, saved)
	case err != nil: // the cluster still has that state
		return RestoreResult{}, errors.Join(err, os.Remove(saved))
	}

	result.Saved = saved
	a.reportf("the replaced state was saved as %s", saved)
	return result, nil
}

func (a *Admin) sendToLeader(
	ctx context.Context, snapshot io.ReadSeeker, opts RestoreOptions, asReplacement bool,
) (RestoreResult, error) {
	findingLeader, cancel := context.WithTimeout(ctx, a.client.Timeout())
	defer cancel()
	for {
		r, err := a.sendSnapshot(ctx, snapshot, opts, asReplacement)
		if err == nil {
			return RestoreResult{
				Incarnation:  wire.IncarnationFromProto(r.GetHeader().GetIncarnation()),
				Revision:     catalog.Revision(r.GetHeader().GetRevision()),
				SessionGrace: time.Duration(r.GetSessionGraceMs()) * time.Millisecond,
				ServerGrace:  time.Duration(r.GetServerGraceMs()) * time.Millisecond,
			}, nil
		}

		if !needsOtherNode(err) { // the cluster cannot detect a duplicate
			return RestoreResult{}, err
		}
		if expired := platform.Sleep(findingLeader, restorePause); expired != nil {
			return RestoreResult{}, err
		}
	}
}

// saveReplaced saves the state that a restore is about to discard. It returns the file, or "" if none is needed.
func (a *Admin) saveReplaced(ctx context.Context, opts RestoreOptions) (string, error) {
	if opts.WithoutSave {
		return "", nil
	}
	status, err := a.latestStatus(ctx, false)
	if err != nil || status.GetCluster().GetAwaitsRestore() {
		return "", err
	}

	var current bytes.Buffer
	if _, err := a.Backup(ctx, &current, BackupOptions{Unverified: true}); err != nil { // the restore may be a repair
		return "", notSaved(api.CodeOf(err), err)
	}
	loaded, err := snapshots.ReadUnverified(bytes.NewReader(current.Bytes()), state.CurrentLevel)
	if isEmpty := err == nil && !loaded.State.HasDurableData(); isEmpty {
		return "", nil
	}

	name := fmt.Sprintf("before-restore-%s-%.4s.stave", time.Now().UTC().Format("20060102T150405Z"), rand.Text())
	file := platform.AtomicFile{
		Path: filepath.Join(cmp.Or(opts.SaveTo, os.TempDir()), name), Verify: snapshots.VerifyChecksums,
	}
	if err := file.Replace(current.Bytes()); err != nil {
		return "", notSaved(catalog.ErrInvalidArgument, err)
	}
	return file.Path, nil
}

func notSaved(code catalog.Code, cause error) error {
	rejection := &catalog.Error{
		Code: code, Reason: ReasonNotSaved, Message: "nothing was restored, because the current state cannot be saved",
	}
	return fmt.Errorf("%w: %w; remove the cause, or restore without a save", rejection, cause)
}

// needsOtherNode reports whether a node has rejected a call without executing it, because it has no leader or
// does not serve. If that lasts, the client leaves the node.
func needsOtherNode(err error) bool {
	e, ok := errors.AsType[*catalog.Error](err)
	isNotServing := ok && e.Code == catalog.ErrUnavailable && e.Reason == catalog.ReasonNotServing
	return isNotServing || errors.Is(err, catalog.ErrNotLeader) || errors.Is(err, catalog.ErrDiverged)
}

func (a *Admin) sendSnapshot(
	ctx context.Context, snapshot io.ReadSeeker, opts RestoreOptions, asReplacement bool,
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
			AsReplacement: asReplacement, WithoutAccessControl: opts.WithoutAccessControl,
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
	gaveUp := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) ||
		errors.Is(err, client.ErrClosed)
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
