package catalog

import (
	"fmt"
	"slices"

	"github.com/stavedb/stave/internal/codec"
)

// Restore is a restore under way: a state that is built alongside the current state,
// until CommitRestore replaces the current state with it. It is immutable.
type Restore struct {
	// ID is the revision of its BeginRestore.
	ID Revision
	// Revision, Hash and Parts are the fields of BeginRestore.
	Revision Revision
	Hash     uint64
	Parts    uint32
	// Taken is how many parts were added to State, and Rows how many rows they had.
	Taken uint32
	Rows  uint64
	// Pieces are those of a large row that is not complete yet.
	Pieces [][]byte
	// State is not checked yet.
	State *State `codec:"-"`
}

// maxRestoreParts bounds the parts of a restore, each of which is at most one log entry.
const maxRestoreParts = 1 << 16

// Restore returns the restore under way, or nil.
func (s *State) Restore() *Restore { return s.restore }

// WithoutRestore returns the state without the restore under way.
func (s *State) WithoutRestore() *State {
	if s.restore == nil {
		return s
	}
	c := *s
	c.restore = nil
	return &c
}

// Restorable returns what a restore takes from the state of a snapshot: everything but
// clients, members and a restore that was under way.
func (s *State) Restorable() *State {
	tx := s.WithoutRestore().Begin()
	for _, c := range s.clients.all {
		tx.deleteClient(c)
	}
	for _, m := range s.members.all {
		tx.deleteMember(m)
	}
	return tx.Publish()
}

// RestoreParts splits the rows of s into numbered parts with at most maxBytes of data each. The
// caller sets the Restore field of each part. It fails if a row contains invalid UTF-8.
func (s *State) RestoreParts(maxBytes int) ([]RestorePart, error) {
	var parts []RestorePart
	flush := func(data []byte) {
		for len(data) > 0 {
			n := min(len(data), maxBytes)
			parts = append(parts, RestorePart{Number: uint32(len(parts) + 1), Data: slices.Clone(data[:n]), More: n < len(data)})
			data = data[n:]
		}
	}
	var buf []byte
	for row := range s.Rows() {
		start := len(buf)
		var err error
		if buf, err = codec.Append(append(buf, byte(row.Object())), row); err != nil {
			return nil, fmt.Errorf("encode %s row: %w", row.Object(), err)
		}
		if len(buf) > maxBytes {
			flush(buf[:start])
			buf = append(buf[:0], buf[start:]...)
		}
	}
	flush(buf)
	return parts, nil
}

func (tx *Txn) beginRestore(c BeginRestore) (Result, *Error) {
	if c.Parts == 0 || c.Parts > maxRestoreParts {
		return Result{}, refuseLimit(ErrTooLarge, maxRestoreParts, uint64(c.Parts), "a restore of %d parts, want 1 to %d", c.Parts, maxRestoreParts)
	}
	tx.s.restore = &Restore{ID: tx.rev, Revision: c.Revision, Hash: c.Hash, Parts: c.Parts, State: NewState()}
	return Result{Changed: true}, nil
}

// restoring returns the restore under way if it is the named one.
func (tx *Txn) restoring(id Revision) (*Restore, *Error) {
	if r := tx.s.restore; r != nil && r.ID == id {
		return r, nil
	}
	return nil, conflict(0, "the restore that began at revision %d is not under way any more", id)
}

func (tx *Txn) restorePart(c RestorePart) (Result, *Error) {
	r, e := tx.restoring(c.Restore)
	if e != nil {
		return Result{}, e
	}
	if c.Number != r.Taken+1 || c.Number > r.Parts {
		return Result{}, conflict(uint64(r.Taken), "part %d of %d comes after part %d", c.Number, r.Parts, r.Taken)
	}
	next := *r
	next.Taken, next.Pieces = c.Number, append(slices.Clip(r.Pieces), c.Data)
	l := loaderOn(r.State)
	if !c.More {
		for data := slices.Concat(next.Pieces...); len(data) > 0; next.Rows++ {
			row := NewObject(ObjectKind(data[0]))
			var err error
			if data, err = codec.Decode(data[1:], row); err != nil {
				return Result{}, refuse(ErrCorruptMessage, "restore part %d: cannot decode row %d", c.Number, next.Rows)
			}
			if (next.Rows == 0) != (row.Object() == ObjectCluster) {
				return Result{}, refuse(ErrCorruptMessage, "restore part %d: the cluster row must come first, and only once", c.Number)
			}
			l.Add(row)
		}
		next.Pieces = nil
	}
	if size, quota := l.tx.s.usage.Data, tx.s.Quota(); quota > 0 && size > quota {
		return Result{}, refuseLimit(ErrNoSpace, uint64(quota), uint64(size), "the snapshot needs at least %d bytes, but the cluster's quota is %d; raise the quota first", size, quota)
	}
	next.State = l.tx.Publish()
	tx.s.restore = &next
	return Result{Changed: true}, nil
}

func (tx *Txn) abortRestore(c AbortRestore) (Result, *Error) {
	_, gone := tx.restoring(c.Restore)
	if gone == nil {
		tx.s.restore = nil
	}
	return Result{Changed: gone == nil}, nil
}

// commitRestore starts a new incarnation with the restored rows. The cluster keeps its ID, level,
// members and their settings, term, clocks and range of client IDs. All sessions and leases are
// revoked (see Grace), and IDs, revisions and epochs skip ahead (see RestoreGap).
func (tx *Txn) commitRestore(c CommitRestore) (Result, *Error) {
	r, e := tx.restoring(c.Restore)
	if e != nil {
		return Result{}, e
	}
	now, from := &tx.s.cluster, &r.State.cluster
	switch number := max(now.Incarnation.Number, from.Incarnation.Number); {
	case r.Taken != r.Parts:
		return Result{}, conflict(uint64(r.Taken), "%d of %d parts are there", r.Taken, r.Parts)
	case c.Incarnation.Number <= number:
		return Result{}, conflict(number, "incarnation number %d is not above %d", c.Incarnation.Number, number)
	case c.Grace.V < 0 || c.Grace.V > ClientTTL:
		return Result{}, refuse(ErrInvalidArgument, "grace period %s is not between 0 and %s", duration(c.Grace.V), duration(ClientTTL))
	case from.Level > now.Level:
		return Result{}, refuse(ErrUnsupportedCommandVersion, "the snapshot has feature level %d, the cluster is at %d", from.Level, now.Level)
	case r.State.Hash() != r.Hash:
		return Result{}, refuse(ErrCorruptMessage, "the restored rows have hash %016x, want %016x", r.State.Hash(), r.Hash)
	}
	if err := r.State.Check(); err != nil {
		return Result{}, refuse(ErrCorruptMessage, "the restored rows break a rule: %s", err)
	}
	n := r.State.Begin()
	b := bumpBetween(from.Incarnation, c.Incarnation)
	n.rev = max(tx.rev, r.Revision+Revision(b.ids))
	n.s.revision = n.rev
	for _, m := range tx.s.members.all {
		row := *m
		row.Revision = n.rev
		n.putMember(nil, &row)
	}
	n.bumpCounters(&tx.s, b)
	n.fenceServers(&tx.s, b)
	n.keepPrincipals(&tx.s)
	cl := &n.s.cluster
	cl.ID, cl.Incarnation, cl.Level, cl.Members = now.ID, c.Incarnation, now.Level, now.Members
	cl.Term, cl.Leader = now.Term, now.Leader
	cl.NextClient = now.NextClient
	cl.SessionGrace, cl.ServerGrace = tx.s.graceAfterRestore(from, c.Grace)
	cl.Clocks = now.Clocks
	cl.Limits.Bytes = now.Limits.Bytes // it depends on the memory of these nodes
	cl.HeldUntil = now.Lease + AgeHold // the restored rows may be old
	before := tx.clusterRow()
	tx.s, tx.rev, tx.poolKnown = n.s, n.rev, false
	tx.change(before, tx.clusterRow())
	return Result{Changed: true, Epoch: uint64(max(cl.Coordinator, 0))}, nil
}

// Restored reports whether a snapshot was ever restored into this cluster.
func (c *Cluster) Restored() bool { return c.CounterFloor > 0 }
