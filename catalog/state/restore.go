package state

import (
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/codec"
)

// Restore is a restore in progress. It holds a new state, which is built alongside the current
// state. CommitRestore replaces the current state with the new one. A Restore is immutable.
type Restore struct {
	// ID is the revision of the BeginRestore command that started the restore.
	ID catalog.Revision
	// Received is the number of parts received so far, and Rows is the number of rows added to
	// State.
	Received uint32
	Rows     uint64
	// Pieces holds the data of a large row that is still incomplete.
	Pieces [][]byte
	// State holds the rows received so far. It has not been verified yet.
	State *State `codec:"-"`
}

// Restore returns the restore in progress, or nil.
func (s *State) Restore() *Restore { return s.restore }

// WithoutRestore returns a state that equals s, except that it has no restore in progress.
func (s *State) WithoutRestore() *State {
	if s.restore == nil {
		return s
	}
	c := *s
	c.restore = nil
	return &c
}

// Restorable returns the part of s that a restore copies. It omits members, any restore in
// progress, clients, and the clients' session keys and ephemeral znodes.
func (s *State) Restorable() *State {
	tx := s.WithoutRestore().Begin()
	for _, c := range tree.All(&s.clients) {
		tx.deleteClient(c)
	}

	for path, ok := tx.state.firstOrphan(); ok; path, ok = tx.state.firstOrphan() {
		tx.removeZnode(path)
	}

	for _, m := range tree.All(&s.members) {
		tx.deleteMember(m)
	}

	// Without its sessions, an active import is incomplete. Its times and its token belong to the old state.
	tx.state.cluster.Import = znode.Import{}
	if s.cluster.Import.Active() {
		tx.state.cluster.Import = znode.Import{
			Phase:  znode.Mirroring,
			Source: s.cluster.Import.Source,
			Digest: tx.state.scanDigest(),
		}
	}
	return tx.Publish()
}

// RestoreParts splits the rows of s into numbered parts. Each part has at most maxBytes of data.
// The caller sets the Restore field of each part. RestoreParts fails if a row contains invalid
// UTF-8.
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
		buf, err = codec.Append(append(buf, byte(row.Object())), row)
		if err != nil {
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

// BeginRestore starts building a new state alongside the current state. It cancels any restore in
// progress. Result.Revision identifies the new restore, which stays in progress until
// CommitRestore, AbortRestore or the next Raft term.
//
// Until then, commands that change databases, tables, tablet servers or counters fail with ErrBusy,
// so that the input of [State.PrepareRestore] stays current. Leases are still renewed.
type BeginRestore struct{}

func (tx *Txn) beginRestore(BeginRestore) (catalog.Result, *catalog.Error) {
	tx.state.restore = &Restore{ID: tx.rev, State: New()}
	return catalog.Result{Changed: true}, nil
}

// checkNotRestoring returns ErrBusy if commands of a kind must wait for a restore.
func (s *State) checkNotRestoring(k catalog.Kind) *catalog.Error {
	if s.restore != nil && hasFlag(k, waitsForRestore) {
		return reject(catalog.ErrBusy,
			"%s must wait for the restore that started at revision %d; retry later", k, s.restore.ID)
	}
	return nil
}

// PrepareRestore returns the rows that replace s when a snapshot is restored as the given
// incarnation. The restore must already be in progress in s, and the snapshot must have passed
// [State.Check]. IDs, revisions and epochs skip ahead; see RestoreGap.
//
// The work is proportional to the size of both states. Only the leader does it, and not as part of
// a command.
func (s *State) PrepareRestore(snapshot *State, to catalog.Incarnation) *State {
	tx := snapshot.Restorable().Begin()
	latest := max(snapshot.revision, snapshot.cluster.Rollback.Seen, s.cluster.Rollback.Seen)
	b := bumpBetween(snapshot.Incarnation(), to, latest-snapshot.revision)
	tx.rev = max(s.revision+RestoreGap, snapshot.revision+catalog.Revision(b.ids))
	tx.state.revision = tx.rev
	tx.bumpCounters(s, b)
	tx.bumpVersions(s, snapshot)
	tx.removeSnapshotKeys(s, snapshot)
	tx.abandonReshards()
	tx.restorePlacements(s, b)
	tx.state.cluster.Unfinalized = s.HasStrictAccess() && !snapshot.HasStrictAccess()
	tx.state.cluster.Rollback = catalog.RollbackEvidence{}
	tx.state.cluster.SourceTerm = snapshot.cluster.Term
	tx.state.cluster.SourceRevision = snapshot.revision
	return tx.Publish()
}

// findRestore returns the restore in progress. It returns an error unless that restore has
// the given ID.
func (tx *Txn) findRestore(id catalog.Revision) (*Restore, *catalog.Error) {
	if r := tx.state.restore; r != nil && r.ID == id {
		return r, nil
	}
	return nil, conflict(0, "the restore that started at revision %d is no longer in progress", id)
}

// RestorePart adds rows to the state that is being restored. [State.RestoreParts] creates the parts.
type RestorePart struct {
	Restore catalog.Revision
	// Number is the position of the part, starting at 1.
	Number uint32
	// Data contains encoded rows.
	Data []byte
	// More is true if the last row in Data continues in the next part.
	More bool
}

func (tx *Txn) restorePart(c RestorePart) (catalog.Result, *catalog.Error) {
	r, e := tx.findRestore(c.Restore)
	if e != nil {
		return catalog.Result{}, e
	}
	if c.Number != r.Received+1 {
		return catalog.Result{}, conflict(uint64(r.Received),
			"restore part %d is out of order: the last part received was %d", c.Number, r.Received)
	}

	next := *r
	next.Received = c.Number
	next.Pieces = append(slices.Clip(r.Pieces), c.Data)
	l := loaderOn(r.State)
	defer func() { tx.addWork(l.tx.work) }()
	if !c.More {
		for data := slices.Concat(next.Pieces...); len(data) > 0; next.Rows++ {
			row := NewObject(catalog.ObjectKind(data[0]))
			var err error
			data, err = codec.Decode(data[1:], row)
			if err != nil {
				return catalog.Result{}, reject(catalog.ErrCorruptMessage, "restore part %d: cannot decode row %d", c.Number,
					next.Rows)
			}
			if (next.Rows == 0) != (row.Object() == catalog.ObjectCluster) {
				return catalog.Result{}, reject(catalog.ErrCorruptMessage,
					"restore part %d: the cluster row must come first, and only once", c.Number)
			}
			l.Add(row)
		}
		next.Pieces = nil
	}

	// Tablet servers and some znodes may exceed the quota, so a backup of a full cluster contains them.
	u := &l.tx.state.usage
	quota := tx.state.Quota()
	excess := min(u.pools[serverReserve].total, reserveFor(quota)) + min(u.Znodes, quota/minTenantFraction)
	if size := u.Data; quota > 0 && size-excess > quota {
		return catalog.Result{}, rejectLimit(catalog.ErrNoSpace, uint64(quota), uint64(size),
			"the snapshot needs at least %d bytes, but the cluster's quota is %d; raise the quota first", size, quota)
	}

	next.State = l.tx.Publish()
	tx.state.restore = &next
	return catalog.Result{Changed: true}, nil
}

// AbortRestore discards a restore in progress.
type AbortRestore struct{ Restore catalog.Revision }

func (tx *Txn) abortRestore(c AbortRestore) (catalog.Result, *catalog.Error) {
	if r := tx.state.restore; r == nil || r.ID != c.Restore {
		return catalog.Result{}, nil
	}
	tx.state.restore = nil
	return catalog.Result{Changed: true}, nil
}

// CommitRestore verifies the restored state and makes it current under a new incarnation. The new
// incarnation number must be higher than the incarnation numbers of both the snapshot and the
// replaced state. If verification fails, the current state is unchanged.
type CommitRestore struct {
	Restore     catalog.Revision
	Incarnation catalog.Incarnation
	// Revision and Hash describe the result of [State.PrepareRestore], which was sent in Parts parts.
	Revision catalog.Revision
	Hash     uint64
	Parts    uint32
	// If Grace is set, it replaces the computed grace periods. It must not exceed ClientTTL.
	Grace catalog.Opt[catalog.Millis]
	// AsCopy keeps the cluster's own ID; see [State.IDAfterRestore].
	AsCopy bool `since:"1"`
}

// commitRestore makes the restored rows current and starts a new incarnation. The cluster keeps its
// group, feature level, members, member settings, term, clocks and client ID range. All sessions and
// leases are revoked (see Grace).
func (tx *Txn) commitRestore(c CommitRestore) (catalog.Result, *catalog.Error) {
	r, e := tx.findRestore(c.Restore)
	if e != nil {
		return catalog.Result{}, e
	}

	now := &tx.state.cluster
	from := &r.State.cluster
	switch number := max(now.Incarnation.Number, from.Incarnation.Number); {
	case r.Received != c.Parts:
		return catalog.Result{}, conflict(uint64(r.Received), "received only %d of %d parts", r.Received, c.Parts)
	case c.Incarnation.Number <= number:
		return catalog.Result{}, conflict(number, "incarnation number %d must be higher than %d", c.Incarnation.Number,
			number)
	case c.Grace.V < 0 || c.Grace.V > catalog.ClientTTL:
		return catalog.Result{}, reject(catalog.ErrInvalidArgument,
			"grace period %s is not between 0 and %s", duration(c.Grace.V), duration(catalog.ClientTTL))
	case from.Level > now.Level:
		return catalog.Result{}, reject(catalog.ErrUnsupportedCommandVersion,
			"the snapshot has feature level %d, the cluster is at %d", from.Level, now.Level)
	case !r.State.HasHash(c.Hash):
		return catalog.Result{}, reject(catalog.ErrCorruptMessage, "the restored rows have hash %016x, want %016x",
			r.State.Hash(), c.Hash)
	}

	n := r.State.Begin()
	n.rev = max(tx.rev, c.Revision)
	n.state.revision = n.rev
	for _, m := range tree.All(&tx.state.members) {
		row := *m
		row.Revision = n.rev
		n.putMember(nil, &row)
	}

	n.restoreRemovedKeys(&tx.state)
	n.keepRenewals(&tx.state)
	if err := n.restorePrincipals(&tx.state, r.State, tx.actor); err != nil {
		return catalog.Result{}, err
	}

	cl := &n.state.cluster
	cl.ID = tx.state.IDAfterRestore(r.State, c.AsCopy)
	cl.Group = ""
	if cl.ID != now.GroupID() {
		cl.Group = now.GroupID()
	}
	cl.Reserved = 0
	cl.PreviousGroup = now.PreviousGroup
	takesID := cl.ID != now.ID
	isCopy := cl.ID != from.ID
	if takesID || isCopy {
		cl.PreviousGroup = from.GroupID()
	}

	cl.Incarnation = c.Incarnation
	cl.Level = now.Level
	if !now.AwaitsRestore { // its applications already follow its rules
		cl.Unfinalized = now.Unfinalized
	}
	cl.MemberSettings = now.MemberSettings
	cl.Term = now.Term
	cl.Leader = now.Leader
	cl.NextClient = now.NextClient
	cl.ZxidOffset = max(from.ZxidOffset, now.ZxidOffset)
	cl.SessionGrace, cl.ServerGrace = tx.state.graceAfterRestore(from, c.Grace)
	cl.Extension = catalog.Extension{} // its clients are gone, and the grace period covers their locks
	cl.Clocks = now.Clocks
	cl.Jumps = now.Jumps
	n.interruptVersions(max(from.KeyVersionFloor, now.KeyVersionFloor+RestoreGap))
	cl.LastUndrop = max(from.LastUndrop, now.LastUndrop)
	cl.Limits.Bytes = now.Limits.Bytes // keep the quota, which depends on the memory of this cluster's nodes
	cl.HeldUntil = now.Lease + AgeHold // suspend age-based deletion, because the restored rows may be old
	cl.RestoreHold = cl.HeldUntil
	n.publishMembers() // the snapshot may list the addresses of another cluster

	before := tx.clusterRow()
	tx.state = n.state
	tx.rev = n.rev
	tx.poolKnown = false
	tx.recordChange(before, tx.clusterRow())
	return catalog.Result{Changed: true, Coordinator: max(cl.Coordinator, 0)}, nil
}
