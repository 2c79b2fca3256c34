package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/snapshots"
)

// abortTimeout is the timeout for aborting a failed restore.
const abortTimeout = 5 * time.Second

var (
	// partBytes is the approximate size of one part of a restore. It is small enough that other
	// writes can proceed between parts. partsInFlight is the number of parts that are proposed at a
	// time.
	partBytes     = knob.New("raftnode.partBytes", 256<<10, 4<<10)
	partsInFlight = knob.New("raftnode.partsInFlight", 4, 1)
)

// RestoreOption configures Node.Restore.
type RestoreOption func(*adminRequest)

// WithGracePeriod sets the grace period to d, which must be between 0 and one hour. The grace
// period is the time after the restore during which no locks or leases are granted. This option
// overrides the computed grace periods, including any that remain from an earlier restore. If d is
// shorter than the TTL of a holder that is still running, a lock or lease can have two holders at
// the same time.
func WithGracePeriod(d time.Duration) RestoreOption {
	return func(r *adminRequest) { r.Grace = catalog.Some(catalog.Millis(d.Milliseconds())) }
}

// AsCopy restores a snapshot of another cluster, but keeps this cluster's own ID. The result is a
// separate cluster, which the original's clients and tablet servers reject.
func AsCopy() RestoreOption {
	return func(r *adminRequest) { r.AsCopy = true }
}

// AsReplacement makes a cluster that awaits a restore replace the snapshot's cluster, and take its ID. The caller must
// have chosen the most recent surviving state, as admin.Admin.Recover does.
func AsReplacement() RestoreOption {
	return func(r *adminRequest) { r.AsReplacement = true }
}

// WithoutAccessControl lets nodes without TLS restore the state of another cluster that has permissions, which then
// have no effect.
func WithoutAccessControl() RestoreOption {
	return func(r *adminRequest) { r.WithoutAccessControl = true }
}

// anyAwaitsRestore reports whether any member sets Config.AwaitRestore, so that the outcome does not depend on
// which one leads first. If that member does not respond, the cluster gets its own ID, and rejects the
// snapshot and the tablet servers of the lost cluster.
func (rp *reporter) anyAwaitsRestore(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout+rp.replica.Slack())
	defer cancel()

	for {
		reports := rp.queryReports(ctx)
		if slices.ContainsFunc(reports, func(r memberReport) bool { return r.AwaitRestore }) {
			return true
		}

		allResponded := !slices.ContainsFunc(reports, func(r memberReport) bool { return !r.Reachable })
		if allResponded || rp.pause(ctx) != nil {
			return false
		}
	}
}

// restorer executes restores on the leader.
type restorer struct {
	*core
	role     *role
	proposer *proposer
	reader   *reader

	restoring chan struct{} // semaphore held during a restore
}

// Restore replaces the state of the entire cluster with a snapshot. A follower passes it
// to the leader, and returns a *catalog.NotLeaderError if there is none. Concurrent restores run
// one at a time.
//
// Restore reads and verifies the whole snapshot before it proposes anything. Every node then builds
// the restored state alongside the current one. Reads and writes of keys and znodes continue, and
// other writes fail with ErrBusy; see state.BeginRestore. The last entry activates the restored
// state as a new incarnation. Clients and watchers of the old incarnation receive RESTORED. After
// any error other than ErrOutcomeUnknown, the state is unchanged.
//
// A snapshot of another cluster is rejected with catalog.ErrInvalidArgument, unless AsCopy or AsReplacement is
// given. A cluster that still has a leader cannot be replaced.
//
// A restore revokes all sessions and tablet server leases. New session keys and registrations fail
// with catalog.ErrGracePeriod until the old ones are guaranteed to have expired; see
// docs/reference/restore.md.
func (n *Node) Restore(ctx context.Context, r io.Reader, opts ...RestoreOption) (RestoreOutcome, error) {
	request := adminRequest{Op: adminRestore}
	for _, o := range opts {
		o(&request)
	}
	response, err := n.admin.runOnLeader(ctx, request, r)
	return response.Restore, err
}

// RestoreOutcome describes the leader's state just after a restore. A slow follower may not have that state yet.
type RestoreOutcome struct {
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	// SessionGrace and ServerGrace are how long session keys and tablet server registrations are still rejected.
	SessionGrace, ServerGrace catalog.Millis
}

func describeRestore(incarnation catalog.Incarnation, st *state.State) RestoreOutcome {
	c := st.Cluster()
	return RestoreOutcome{
		Incarnation: incarnation, Revision: st.Revision(),
		SessionGrace: c.SessionGrace.Remaining(c.Lease), ServerGrace: c.ServerGrace.Remaining(c.Lease),
	}
}

func (rs *restorer) restore(ctx context.Context, r io.Reader, request adminRequest) (catalog.Incarnation, error) {
	if _, err := rs.role.requireLeader(); err != nil {
		return catalog.Incarnation{}, err
	}

	select { // acquire the semaphore before reading the snapshot, because each restore keeps a full state in memory
	case rs.restoring <- struct{}{}:
		defer func() { <-rs.restoring }()
	case <-ctx.Done():
		return catalog.Incarnation{}, unavailable("restore: another restore is in progress: %s", context.Cause(ctx))
	}

	snap, err := snapshots.Read(r, rs.cfg.featureLevel)
	if errors.Is(err, snapshots.ErrLevel) {
		return catalog.Incarnation{}, &catalog.Error{Code: catalog.ErrUnsupportedVersion, Message: err.Error()}
	}
	if err != nil {
		return catalog.Incarnation{}, fmt.Errorf("snapshot: %w", err)
	}

	// The rows would stop any member that does not support their level.
	if need, now := snap.State.Cluster().Level, rs.fsm.State().Cluster().Level; need > now {
		return catalog.Incarnation{}, &catalog.Error{Code: catalog.ErrUnsupportedVersion, Message: fmt.Sprintf(
			"the snapshot requires feature level %d, but the cluster is at level %d; "+
				"upgrade every member and finalize the upgrade first", need, now)}
	}

	if err := rs.checkIdentity(ctx, snap.State, request); err != nil {
		return catalog.Incarnation{}, err
	}

	l, err := rs.role.requireLeader() // check again: an earlier restore may have started a new incarnation
	if err != nil {
		return catalog.Incarnation{}, err
	}

	res, err := rs.proposer.proposeFenced(ctx, l, state.BeginRestore{})
	if err != nil {
		return catalog.Incarnation{}, notRestored(err)
	}

	commit, err := rs.sendRestore(ctx, l, res.Revision, snap.State)
	if err != nil {
		rs.abortRestore(l, res.Revision)
		return catalog.Incarnation{}, notRestored(err)
	}

	if err := rs.reader.checkCaller(ctx); err != nil {
		rs.abortRestore(l, res.Revision)
		return catalog.Incarnation{}, err
	}

	commit.Grace = request.Grace
	commit.AsCopy = request.AsCopy
	return rs.commitRestore(l, commit, callerOf(ctx))
}

// checkIdentity rejects a snapshot that this cluster must not restore, before its rows are replicated.
func (rs *restorer) checkIdentity(ctx context.Context, snapshot *state.State, request adminRequest) error {
	now := rs.fsm.State()
	if err := now.CheckRestoreSource(snapshot, request.AsCopy); err != nil {
		return err
	}

	id := snapshot.Cluster().ID
	replaces := now.IDAfterRestore(snapshot, request.AsCopy) != now.Cluster().ID
	switch {
	case replaces && !request.AsReplacement:
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf(
			"this cluster would replace cluster %s, but a backup may be more recent, and the tablet servers need more than "+
				"a restore; run 'stave recover' with this snapshot, or restore it as a copy", id)}
	case !replaces && request.AsReplacement:
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf(
			"this cluster does not await a restore, so it cannot replace cluster %s; it may have just been recovered", id)}
	}

	isForeign := id != now.Cluster().ID
	opensCluster := isForeign && snapshot.HasPrincipals() && rs.cfg.TLS == nil
	if opensCluster && !request.WithoutAccessControl {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Reason: catalog.ReasonTLSRequired, Message: fmt.Sprintf(
			"cluster %s has permissions, but these nodes have no TLS, so it would be open to anyone; "+
				"restart them with certificates, or restore it without access control", id)}
	}
	if !replaces {
		return nil
	}

	var addrs []string
	for m := range snapshot.Members() {
		addrs = append(addrs, m.RaftAddr)
	}

	ctx, cancel := context.WithTimeout(ctx, membersTimeout+rs.replica.Slack())
	defer cancel()

	if addr := rs.replica.FindRunning(ctx, id, addrs); addr != "" {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Reason: catalog.ReasonCopyRequired, Message: fmt.Sprintf(
			"cluster %s is still running: its node at %s has a leader; "+
				"stop that cluster to replace it, or restore the snapshot as a copy", id, addr)}
	}
	return nil
}

// sendRestore replicates the rows of the restore with the given ID, and returns the command that
// activates them.
func (rs *restorer) sendRestore(
	ctx context.Context, l *leadership, id catalog.Revision, snapshot *state.State,
) (state.CommitRestore, error) {
	now := rs.fsm.State()
	from := snapshot.Incarnation()
	if now.Incarnation().Number > from.Number {
		from = now.Incarnation()
	}

	_, wall := l.clock.now() // use the voters' median time, because it determines how far the ID counters skip ahead
	inc := nextIncarnation(from, wall)
	st := now.PrepareRestore(snapshot, inc)
	parts, err := st.RestoreParts(partBytes.Get())
	if err != nil {
		return state.CommitRestore{}, err
	}

	commit := state.CommitRestore{
		Restore: id, Incarnation: inc, Revision: st.Revision(), Hash: st.Hash(), Parts: uint32(len(parts)),
	}
	if err := rs.proposeParts(ctx, l, id, parts); err != nil {
		return state.CommitRestore{}, err
	}
	return commit, nil
}

// proposeParts proposes all parts of a restore and waits until they are applied. It returns the
// error of the first part that fails.
func (rs *restorer) proposeParts(
	ctx context.Context, l *leadership, id catalog.Revision, parts []state.RestorePart,
) error {
	for done := 0; done < len(parts); {
		var next []Submission
		for i := done; i < min(len(parts), done+partsInFlight.Get()); i++ {
			part := parts[i]
			part.Restore = id
			next = append(next, l.fenced(part))
		}

		outcomes := rs.proposer.submitLocal(ctx, l, next)
		for _, o := range outcomes {
			if errors.Is(o.Err, ErrBusy) { // other writers have filled the queue
				if rs.pause(ctx) != nil {
					return o.Err
				}
				break // resend from this part
			}
			if o.Err != nil {
				return o.Err
			}
			done++
		}
	}
	return nil
}

// notRestored returns the error for a restore that failed before CommitRestore was proposed. In
// that case the state is known to be unchanged, so the error is never ErrOutcomeUnknown.
func notRestored(err error) error {
	if errors.Is(err, ErrOutcomeUnknown) {
		return unavailable("restore: nothing was changed: %s", err)
	}
	return err
}

// abortRestore makes every node discard the partially restored state. If the abort fails,
// abortAbandoned or the next leader discards that state.
func (rs *restorer) abortRestore(l *leadership, id catalog.Revision) {
	ctx, cancel := context.WithTimeout(rs.replica.Context(), abortTimeout)
	defer cancel()
	if _, err := rs.proposer.proposeFenced(ctx, l, state.AbortRestore{Restore: id}); err != nil {
		rs.log.Warn("failed to abort restore; retrying in the background", "error", err)
	}
}

// abortAbandoned aborts a restore that no call is working on, because it blocks other writes.
func (rs *restorer) abortAbandoned(st *state.State, _ catalog.Clocks) (catalog.Command, bool) {
	if r := st.Restore(); r != nil && len(rs.restoring) == 0 {
		return state.AbortRestore{Restore: r.ID}, false
	}
	return nil, false
}

// commitRestore activates the restored state and continues leadership in the new incarnation. It
// waits for the outcome even if the caller's context is canceled.
func (rs *restorer) commitRestore(l *leadership, commit state.CommitRestore, by Caller) (catalog.Incarnation, error) {
	id := commit.Restore
	inc := commit.Incarnation
	submission := l.fenced(commit)
	submission.Envelope.Actor = by.Name
	submission.Envelope.Access = by.Access

	outcome := rs.proposer.submitLocal(rs.replica.Context(), l, []Submission{submission})[0]
	if err := outcome.Err; err != nil {
		if !errors.Is(err, ErrOutcomeUnknown) {
			rs.abortRestore(l, id)
		}
		return catalog.Incarnation{}, err
	}
	rs.role.continueAfterRestore(l, state.Fence{Incarnation: inc.Number, Coordinator: outcome.Result.Coordinator})
	rs.log.Info("state restored from a snapshot", "incarnation", inc)
	return inc, nil
}
