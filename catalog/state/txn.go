package state

import (
	"cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/balance"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/catalog/znode"
)

// Txn applies commands to a private copy of a state. A Txn is not safe for concurrent use, and two
// transactions on the same state must not be used concurrently. The states that a Txn publishes are
// immutable.
//
// A rejected command has no partial effect.
type Txn struct {
	state   State
	rev     catalog.Revision // revision of the command being applied
	actor   string           // principal that sent the command
	author  string           // who is recorded as the Actor of a row; usually the account
	account string           // account that the command's resources count toward
	// deferredLoads counts the partitions whose loads a Loader has yet to add. It is nil in other transactions.
	deferredLoads map[sharedPlacement]int32
	// previewed is the command's Envelope.Previewed.
	previewed catalog.Opt[catalog.Revision]
	// client is the record of the client that sent the command, or nil. The transaction owns this
	// copy and may modify it in place.
	client *Client
	// changes lists the changes made by the command being applied. The first change is stored
	// inline in the event field.
	changes []catalog.Change
	event   *smallEvent
	// znodeEvents lists the znode events of the command being applied.
	znodeEvents []znode.Event
	parent      *Znode // the parent that the command being applied wrote last; see countChild
	hash        hasher
	touched     []catalog.BucketEdit // scratch space for the buckets that a command changed in one row
	assigner    balance.Assigner     // scratch space for new placements
	repairer    balance.Repairer     // scratch space for repairAssignment
	plan        []plannedPartition   // scratch space for createPartitions
	// deleted has the partitions that putDeletions has yet to record.
	deleted map[catalog.TableID][]catalog.DeletedPartition
	// grownDatabases is the set of databases whose usage the current command has increased. It is nil
	// outside of applyMeasured.
	grownDatabases map[string]bool
	replaced       int64 // see Replaced
	work           int64 // done by the command itself; see Work
	repairWork     int64 // the part of work that repairAssignment did
	keptWork       int64 // the part of work that keeps dropped rows replicated
	overhead       int64 // work for the command's envelope, result and event, which no limit on a command counts
	// pool caches the servers that can be assigned replicas. It is invalidated when a server record
	// is written.
	pool      serverPool
	poolKnown bool
	standIns  standInPool
	decisions decisionCache // nil outside of runPass
	// stepWork, if not 0, replaces failoverStepWork, so that tests can stop a small failover halfway.
	stepWork int
}

// Begin starts a transaction based on s.
func (s *State) Begin() *Txn {
	tx := &Txn{state: *s}
	tx.state.gen++
	return tx
}

// Publish returns a state that includes all commands applied so far. The transaction can continue;
// later changes do not affect the published state.
func (tx *Txn) Publish() *State {
	if tx.state.violations == nil {
		tx.state.violations = new(violationMemo)
	}

	s := tx.state
	tx.state.gen++
	tx.replaced = 0
	return &s
}

// Replaced returns the size in bytes of the rows that were replaced or deleted since the last
// Publish. They no longer count toward the quota, but events keep them in memory.
func (tx *Txn) Replaced() int64 { return tx.replaced }

// View returns the transaction's working state. It is valid until the next call to Apply, and must
// not be shared with other goroutines.
func (tx *Txn) View() *State { return &tx.state }

// Apply executes a command at revision rev, which must be higher than the state's revision. The
// result is deterministic. The event is nil if no watched row changed. The command and its slices
// become part of the state, and must not be modified afterward.
func (tx *Txn) Apply(
	rev catalog.Revision, env Envelope, cmd catalog.Command,
) (res catalog.Result, event *catalog.Event) {
	tx.rev = rev
	tx.actor = env.Actor
	tx.account = cmp.Or(env.Account, env.Actor)
	tx.author = tx.account
	tx.previewed = env.Previewed
	tx.work = 0
	tx.repairWork = 0
	tx.keptWork = 0
	tx.overhead = 0
	tx.changes = nil
	tx.znodeEvents = nil
	tx.parent = nil

	tx.state.revision = rev
	c := &tx.state.cluster
	if c.Level >= waitsLevel {
		c.Jumps += clockJump(c.Clocks, env)
	}
	c.Clocks = ClocksAfter(c.Clocks, env)

	client, known, err := tx.admit(env)
	if err != nil {
		return tx.withRevision(catalog.Result{Rejection: *err}), nil
	}
	if known != nil {
		return *known, nil
	}

	tx.client = client
	res, err = tx.executeUnlessFenced(env, cmd)
	if err != nil {
		res = catalog.Result{Rejection: *err}
	}

	trimResult(&res)
	res = tx.withRevision(res)
	// After ErrBusy, the command is retried with the same sequence number. The client's record is
	// missing if the command removed it.
	if client != nil && res.Rejection.Code != catalog.ErrBusy && tree.Has(&tx.state.clients, client.ID) {
		tx.storeResult(client, env.Sequence, res)
	}

	tx.overhead += changeWork * int64(len(tx.changes)+len(tx.znodeEvents))
	switch {
	case len(tx.changes) > 0:
		event = &tx.event.Event
		tx.event = nil
	case len(tx.znodeEvents) > 0:
		event = new(catalog.Event)
	default:
		return res, nil
	}

	*event = catalog.Event{
		Revision: tx.rev, Kind: cmd.Kind(), CommitTime: c.Wall, Actor: env.Actor, Changes: tx.changes, Znodes: tx.znodeEvents,
	}
	return res, event
}

func (tx *Txn) withRevision(r catalog.Result) catalog.Result {
	r.Revision = tx.rev
	return r
}

func (tx *Txn) executeUnlessFenced(env Envelope, cmd catalog.Command) (catalog.Result, *catalog.Error) {
	if err := tx.checkFence(env); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.state.CheckAccess(env); err != nil {
		return catalog.Result{}, err
	}
	return tx.execute(cmd)
}

// checkFence rejects a command whose fence does not match the current incarnation and coordinator
// epoch.
func (tx *Txn) checkFence(env Envelope) *catalog.Error {
	if !env.Fence.Set {
		return nil
	}

	f := env.Fence.V
	c := &tx.state.cluster
	if f.Incarnation == c.Incarnation.Number && f.Coordinator == c.Coordinator {
		return nil
	}

	return &catalog.Error{
		Code: catalog.ErrFenced, Current: uint64(max(c.Coordinator, 0)),
		Message: "the command was proposed under a different leadership: incarnation " + utoa(f.Incarnation) +
			", coordinator epoch " +
			itoa(int64(f.Coordinator)) + "; the current values are " + utoa(c.Incarnation.Number) + " and " +
			itoa(int64(c.Coordinator)),
	}
}

// execute runs one command. If it returns an error, nothing was changed.
func (tx *Txn) execute(cmd catalog.Command) (catalog.Result, *catalog.Error) {
	if err := tx.state.Allows(cmd); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.state.CheckNotAwaiting(cmd); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.state.checkNotRestoring(cmd.Kind()); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.state.CheckNotRolledBack(cmd); err != nil {
		return catalog.Result{}, err
	}

	spec := &commands[cmd.Kind()]
	apply := spec.apply
	if spec.flags&(quotaPrechecked|quotaExempt) == 0 {
		apply = (*Txn).applyMeasured
	}

	r, err := apply(tx, cmd)
	if err == nil && tx.deleted != nil {
		tx.putDeletions()
	}
	tx.deleted = nil
	return r, err
}

// rollBack returns to a copy of the state from the start of the command. The command must have incremented
// tx.state.gen after it took the copy, so that its writes did not modify the copy's trees.
func (tx *Txn) rollBack(before *State) {
	tx.state = *before
	tx.changes = nil
	tx.event = nil
	tx.poolKnown = false
}
