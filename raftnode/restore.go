package raftnode

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/msgpack"
	"github.com/stavedb/stave/snapshots"
)

const (
	// partBytes is the approximate size of one part of a restore: small enough that other
	// writes get through between two parts. partsInFlight is how many parts are proposed
	// together.
	partBytes     = 256 << 10
	partsInFlight = 4
	// maxRowBytes bounds a row that is not cut into pieces. It leaves room in an entry for the encoding around
	// the row.
	maxRowBytes = fsm.MaxEntryBytes - 1024
	// abortTimeout bounds the abort of a failed restore.
	abortTimeout = 5 * time.Second
)

// RestoreOption configures Node.Restore.
type RestoreOption func(*catalog.CommitRestore)

// WithGracePeriod sets how long after the restore no lock or lease is granted, from 0 to one
// hour. It replaces the computed periods, and what remains from an earlier restore. A period
// shorter than the TTL of a holder that is still running allows two holders.
func WithGracePeriod(d time.Duration) RestoreOption {
	return func(c *catalog.CommitRestore) { c.Grace = catalog.Some(catalog.Millis(d.Milliseconds())) }
}

// Restore replaces the state of the whole cluster by a snapshot. This node must lead,
// otherwise it returns a *NotLeaderError that names the node to call. It reads and verifies
// all of the snapshot before it proposes anything. Every node then builds the restored state
// alongside the one it serves, while reads and writes still work, and the last entry puts it
// in place as a new incarnation, see catalog.CommitRestore. Clients and watchers of the old
// incarnation get RESTORED. Restores wait for each other. After any error but
// ErrOutcomeUnknown the state is unchanged.
//
// A restore revokes all sessions and tablet server leases. New session keys and registrations fail
// with catalog.ErrGracePeriod until the old ones are guaranteed to have expired; see docs/RESTORE.md.
func (n *Node) Restore(ctx context.Context, r io.Reader, opts ...RestoreOption) (catalog.Incarnation, error) {
	if _, err := n.requireLeader(); err != nil {
		return catalog.Incarnation{}, err
	}
	select { // before the snapshot is read: each restore takes the memory of a whole state
	case n.restoring <- struct{}{}:
		defer func() { <-n.restoring }()
	case <-ctx.Done():
		return catalog.Incarnation{}, unavailable("restore: another one is under way: %s", context.Cause(ctx))
	}
	snap, err := snapshots.Read(r, n.cfg.level)
	if errors.Is(err, snapshots.ErrLevel) {
		return catalog.Incarnation{}, &catalog.Error{Code: catalog.ErrUnsupportedVersion, Message: err.Error()}
	}
	if err != nil {
		return catalog.Incarnation{}, fmt.Errorf("snapshot: %w", err)
	}
	if err := n.awaitLevel(ctx, snap.State.Cluster().Level); err != nil {
		return catalog.Incarnation{}, err
	}
	st := snap.State.Restorable()
	parts := restoreParts(st)
	l, err := n.requireLeader() // again: an earlier restore may have begun a new incarnation
	if err != nil {
		return catalog.Incarnation{}, err
	}
	res, err := n.proposeFenced(ctx, l, catalog.BeginRestore{Revision: st.Revision(), Hash: st.Hash(), Parts: uint32(len(parts))})
	if err != nil {
		return catalog.Incarnation{}, notRestored(err)
	}
	if err := n.proposeParts(ctx, l, res.Revision, parts); err != nil {
		n.abortRestore(l, res.Revision)
		return catalog.Incarnation{}, notRestored(err)
	}
	return n.commitRestore(l, res.Revision, st.Incarnation(), opts)
}

// awaitLevel waits until the cluster has the feature level of a snapshot. The snapshot would
// stop members that do not support its level. A new cluster gets its level a second after
// its start.
func (n *Node) awaitLevel(ctx context.Context, level catalog.FeatureLevel) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for {
		now := max(n.fsm.State().Cluster().Level, catalog.FirstLevel)
		if level <= now {
			return nil
		}
		if n.pause(ctx) != nil {
			return &catalog.Error{Code: catalog.ErrUnsupportedVersion, Message: fmt.Sprintf(
				"the snapshot has feature level %d, the cluster is at %d; it rises when every member runs a build of that level", level, now)}
		}
	}
}

// restoreParts cuts a state into parts that fit into log entries. A row that fits into none is
// cut into pieces.
func restoreParts(st *catalog.State) (parts []catalog.RestorePart) {
	c := msgpack.NewEncoder(nil)
	var part catalog.RestorePart
	size := 0
	end := func() { parts, part, size = append(parts, part), catalog.RestorePart{}, 0 }
	for o := range st.Rows() {
		c.Reset(c.Bytes()[:0])
		catalog.Row(c, &o)
		row := c.Offset()
		if size > 0 && size+row > partBytes {
			end()
		}
		if row <= maxRowBytes {
			part.Rows, size = append(part.Rows, o), size+row
			continue
		}
		for piece := range slices.Chunk(bytes.Clone(c.Bytes()), partBytes) {
			part.Piece = piece
			end()
		}
		end() // a part without a piece completes the row
	}
	end()
	return parts
}

// proposeParts proposes all parts. It returns when they are applied, or the error of the
// first that was not.
func (n *Node) proposeParts(ctx context.Context, l *leadership, id catalog.Revision, parts []catalog.RestorePart) error {
	for done := 0; done < len(parts); {
		var next []Submission
		for i := done; i < min(len(parts), done+partsInFlight); i++ {
			part := parts[i]
			part.Restore, part.Number = id, uint32(i+1)
			next = append(next, l.fenced(part))
		}
		for _, o := range n.submitLocal(ctx, l, next) {
			if errors.Is(o.Err, ErrBusy) && n.pause(ctx) == nil { // others have filled the queue
				break
			}
			if o.Err != nil {
				return o.Err
			}
			done++
		}
	}
	return nil
}

// notRestored returns the error of a restore that failed before CommitRestore was proposed.
// The state is then unchanged, so its outcome is not unknown.
func notRestored(err error) error {
	if errors.Is(err, ErrOutcomeUnknown) {
		return unavailable("restore: nothing was changed: %s", err)
	}
	return err
}

// abortRestore makes every node drop the state that it has built. If that fails, the next
// restore or the next leader does it.
func (n *Node) abortRestore(l *leadership, id catalog.Revision) {
	ctx, cancel := context.WithTimeout(n.replica.Context(), abortTimeout)
	defer cancel()
	if _, err := n.proposeFenced(ctx, l, catalog.AbortRestore{Restore: id}); err != nil {
		n.log.Warn("restore not ended, the next leader will", "error", err)
	}
}

// commitRestore puts the restored state in place, and the leader continues in the new
// incarnation. It waits for the outcome, a few seconds at most, even if the caller's context
// ends.
func (n *Node) commitRestore(l *leadership, id catalog.Revision, from catalog.Incarnation, opts []RestoreOption) (catalog.Incarnation, error) {
	now := n.fsm.State().Incarnation()
	if now.Number > from.Number {
		from = now
	}
	_, wall := l.clock.now() // the median of the voters' clocks: it determines how far IDs skip ahead
	inc := nextIncarnation(from, wall)
	commit := catalog.CommitRestore{Restore: id, Incarnation: inc}
	for _, o := range opts {
		o(&commit)
	}
	res, err := n.proposeFenced(n.replica.Context(), l, commit)
	if err != nil {
		if !errors.Is(err, ErrOutcomeUnknown) {
			n.abortRestore(l, id)
		}
		return catalog.Incarnation{}, err
	}
	n.restored(l, catalog.Fence{Incarnation: inc.Number, Coordinator: catalog.CoordinatorEpoch(res.Epoch)})
	n.log.Info("state restored from a snapshot", "incarnation", inc)
	return inc, nil
}
