package state

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/knob"
)

// leaderPass is the value of Failover.Passes during the first of the two passes, which only visits the rows
// that need a leader.
const leaderPass = 2

func restartFailover(f *catalog.Failover) { restartPasses(f, leaderPass) }

// restartPasses starts the given number of passes. They continue from the current position, so that a server that
// fails repeatedly does not keep its last buckets waiting.
func restartPasses(f *catalog.Failover, passes uint8) {
	f.Passes = passes
	f.Start = f.Next
	f.Wrapped = false
}

// nextFailover returns the next object that the failover of a server visits. It returns false at the end of a pass.
func (s *State) nextFailover(id catalog.ServerID, f *catalog.Failover) (objectID, bool) {
	next := s.hostedBy(id).objects.next
	switch {
	case f.VisitsAll:
		next = s.nextObject
	case f.Passes < leaderPass: // nothing waits for the leader of a kept bucket
		next = func(from objectID) (objectID, bool) { return s.nextHostedOrKept(id, from) }
	}

	at, ok := next(objectID(f.Next))
	if !ok && !f.Wrapped {
		at, ok = next(0)
		f.Wrapped = true
	}

	backAtStart := f.Wrapped && at >= objectID(f.Start)
	if !ok || backAtStart {
		f.Passes--
		f.VisitsAll = false
		f.Next = f.Start
		f.Wrapped = false
		return 0, false
	}

	f.Next = uint64(at) + 1
	return at, true
}

func (s *State) nextHostedOrKept(id catalog.ServerID, from objectID) (objectID, bool) {
	hosted, hasHosted := s.hostedBy(id).objects.next(from)
	kept, hasKept := s.keptBy(id).objects.next(from)
	if hasHosted && (!hasKept || hosted < kept) {
		return hosted, true
	}
	return kept, hasKept
}

// The work of a failover step is measured in replicas examined. These constants give the limit per
// step, which takes about 2 ms, and the cost of finding and of writing a row. A step always
// completes the row that it has started.
const (
	findRowWork  = 4
	writeRowWork = 16
	// settleWork is the work, in the units of [Txn.Work], of settling one replica.
	settleWork = 16
)

var failoverStepWork = knob.New("state.failoverStepWork", 12_288, 32)

// StepFailover continues to update the buckets of a server that has expired, registered, started to
// drain or been abandoned. Servers whose buckets may need leaders take turns, and go first.
type StepFailover struct{}

func (tx *Txn) stepFailover(StepFailover) (catalog.Result, *catalog.Error) {
	var due []catalog.ServerID
	var passes uint8
	for id, n := range tree.All(&tx.state.failing) {
		if n > passes {
			due = due[:0]
			passes = n
		}
		if n == passes {
			due = append(due, id)
		}
	}

	if len(due) == 0 {
		return catalog.Result{}, nil
	}

	turn := int(uint64(tx.rev) % uint64(len(due)))
	tx.failOver(slices.Concat(due[turn:], due[:turn])...)
	return catalog.Result{Changed: true}, nil
}

// FailingOver reports whether StepFailover has work to do.
func (s *State) FailingOver() bool { return tree.Len(&s.failing) > 0 }

// failOver runs one step of the failover of the given servers.
func (tx *Txn) failOver(ids ...catalog.ServerID) {
	work := cmp.Or(tx.stepWork, failoverStepWork.Get())
	for pass := uint8(leaderPass); pass > 0; pass-- {
		for _, id := range ids {
			if n, _ := tree.Get(&tx.state.failing, id); n == pass && work > 0 {
				work = tx.runPass(id, work-writeRowWork)
			}
		}
	}
}

// runPass continues a server's current pass until it ends or the given amount of work is done. It
// returns the remaining amount.
func (tx *Txn) runPass(id catalog.ServerID, work int) int {
	old, _ := tree.Get(&tx.state.servers, id)
	v := *old
	f := &v.Failover
	tx.decisions = decisionCache{}
	for work > 0 {
		at, ok := tx.state.nextFailover(id, f)
		if !ok {
			break
		}

		ref, p, since := tx.state.findPlacement(at)
		tx.addWork(readRowWork + readReplicaWork*int64(p.Len()))
		work -= findRowWork + p.Len()
		if p == nil {
			continue
		}
		if f.Passes == leaderPass && !needsLeader(p, id) {
			continue // the second pass settles it
		}

		work -= p.ReplicaCount()
		written := tx.settleRow(ref, p, since)
		if written {
			work -= writeRowWork
		}
	}
	tx.decisions = nil

	if f.Passes == 0 && f.Abandoned > f.Registered {
		tx.cancelServerDeletions(id)
		tx.retireWitness(old)
		tx.deleteServer(old)
		return work
	}
	if f.Passes == 0 {
		f.Start = 0
		f.Next = 0
	}

	tx.putServer(old, &v, true)
	return work
}

// needsLeader reports whether some bucket has no leader or is led by the given server.
func needsLeader(p *catalog.Placement, id catalog.ServerID) bool {
	for i := range p.Len() {
		if leader, _ := p.Leader(i); leader == id || leader == catalog.NoServer {
			return true
		}
	}
	return false
}

// settleRow updates the placement p of a table or partition that was last written at the given
// revision. It reports whether the placement changed.
func (tx *Txn) settleRow(ref catalog.BucketRef, p *catalog.Placement, since catalog.Revision) bool {
	e := tx.state.elector(ref.Table)
	e.IsKept = tx.state.isKept(ref)
	q := tx.settlePlacement(&e, ref, p, since)
	if q != p {
		tx.setPlacement(ref, q)
	}
	return q != p
}

// settleObject settles the table or partition that contains a bucket. A command must call it before
// it changes the placement, because the row's new revision marks the whole row as settled.
func (tx *Txn) settleObject(ref catalog.BucketRef) {
	if _, p, since := tx.state.findPlacement(objectOf(ref)); p != nil && tree.Len(&tx.state.failing) > 0 {
		tx.settleRow(ref, p, since)
	}
}

// settlePlacement returns a placement with all buckets settled, or p if none changes. It belongs to the table or
// partition of ref.
func (tx *Txn) settlePlacement(
	e *elector, ref catalog.BucketRef, p *catalog.Placement, since catalog.Revision,
) *catalog.Placement {
	tx.addWork(settleWork * int64(p.ReplicaCount()))
	edits := tx.touched[:0]
	for i := range p.Len() {
		d := tx.decisions.decide(e, p, i, since)
		if d.isSettled {
			continue
		}

		ref.Bucket = catalog.BucketID(i)
		b := d.settled
		replicasChanged := tx.settleStandIn(e, ref, &d.old, &b)
		if d.changed || replicasChanged {
			b.CoordinatorEpoch = tx.state.cluster.Coordinator
			edits = append(edits, catalog.BucketEdit{ID: ref.Bucket, Bucket: b})
		}
	}

	tx.touched = edits
	if len(edits) == 0 {
		return p
	}
	return p.With(edits)
}

// decision is what the election rules make of a bucket. Rows share its lists, which must not be modified.
type decision struct {
	// It holds for the rows that were last written from revision first to last.
	first, last  catalog.Revision
	isSettled    bool // if set, the remaining fields are zero
	changed      bool
	old, settled catalog.Bucket
}

// decisionCache lets a step decide each distinct bucket once, because a few servers have few combinations. It is only
// valid while no server record changes. A nil cache stores nothing.
type decisionCache map[decisionKey]*decision

// maxDecisions limits the cost of a cache that has no hits, as among many servers.
const maxDecisions = 512

var staysSettled = decision{isSettled: true}

type decisionKey struct {
	table  *catalog.Table
	isKept bool
	packed string
}

func (c decisionCache) decide(e *elector, p *catalog.Placement, i int, since catalog.Revision) *decision {
	key := decisionKey{table: e.Table, isKept: e.IsKept, packed: p.PackedBucket(i)}
	if d := c[key]; d != nil && d.first <= since && since <= d.last {
		return d
	}

	var space [stackServers]catalog.ServerID
	b := p.Unpack(i, space[:0])
	isSettled := e.IsSettled(&b, since)
	isFull := c == nil || len(c) >= maxDecisions
	if isSettled && isFull {
		return &staysSettled
	}

	d := &decision{isSettled: isSettled}
	if !isSettled {
		d.old = p.Bucket(i)
		d.settled, d.changed = e.Settle(d.old, since)
	}
	if !isFull {
		d.first, d.last = e.Span(&b, since)
		c[key] = d
	}
	return d
}

// settledBucket returns a bucket as a command that changes it would find it.
func (s *State) settledBucket(ref catalog.BucketRef) (catalog.Bucket, bool) {
	p, ok := s.bucket(ref)
	if !ok {
		return catalog.Bucket{}, false
	}
	b := p.Bucket(int(ref.Bucket))
	if tree.Len(&s.failing) > 0 {
		_, _, since := s.findPlacement(objectOf(ref))
		e := s.elector(ref.Table)
		e.IsKept = s.isKept(ref)
		b, _ = e.Settle(b, since)
	}
	return b, true
}
