package consensus

import (
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// enqueueTimeout is how long a call waits for hashicorp/raft to accept an entry.
const enqueueTimeout = 2 * time.Second

// proposal is an in-flight log entry.
type proposal struct {
	future  raft.ApplyFuture
	outcome func(response any, err error)
}

// Propose appends an entry to the leader's log. It returns ErrNotLeader if the entry did not enter the log.
//
// If Propose returns nil, the callback is called exactly once with the state machine's response or
// an error. ErrNotLeader and ErrBusy mean that the entry did not enter the log. ErrOutcomeUnknown
// means that it may have entered the log. The callback can be delayed while the leader's disk is
// hung, but it runs shortly after Close at the latest.
//
// Outcomes are delivered one at a time, in log order. The callback must not block, but it may call
// Propose.
func (r *Replica) Propose(entry []byte, outcome func(response any, err error)) error {
	i := r.current.Load()
	if i == nil || r.terms.has(blockerDisk|blockerStopped|blockerSlow) {
		return ErrNotLeader
	}

	i.mu.RLock()
	defer i.mu.RUnlock()

	if i.closing || i.transferring {
		return ErrNotLeader
	}

	i.pending.Add(1)
	future := i.raft.Apply(entry, enqueueTimeout)
	i.cancelOnShutdown(future)
	i.proposals <- proposal{future: future, outcome: outcome}
	return nil
}

// MayHaveProposals reports whether a callback of Propose may have yet to get its outcome. If it returns false, no
// callback will get the response to an entry that is already committed.
func (r *Replica) MayHaveProposals() bool {
	i := r.current.Load()
	return i == nil || i.pending.Load() > 0
}

// drain waits for the futures in proposal order, which is the order in which hashicorp/raft
// completes them. No other function may read these futures.
func (i *instance) drain() {
	for p := range i.proposals {
		err := p.future.Error()
		i.pending.Add(-1)
		switch {
		case err == nil:
			p.outcome(p.future.Response(), nil)
		case errors.Is(err, raft.ErrNotLeader):
			p.outcome(nil, ErrNotLeader)
		case errors.Is(err, raft.ErrEnqueueTimeout):
			p.outcome(nil, ErrBusy)
		default:
			p.outcome(nil, fmt.Errorf("%w: %w", ErrOutcomeUnknown, err))
		}
	}
}

// setTransferring sets whether the instance rejects new entries, and reports whether the setting changed.
// When it returns, every accepted entry has been passed to hashicorp/raft.
func (i *instance) setTransferring(transferring bool) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	was := i.transferring
	i.transferring = transferring
	return was != transferring
}

// awaitFuture waits until a future completes or the instance stops. It must not be used for the futures
// of proposals.
func (i *instance) awaitFuture(f raft.Future) error {
	i.cancelOnShutdown(f)
	return f.Error()
}

// cancelOnShutdown makes a future fail with raft.ErrRaftShutdown when i.gone is closed. It must be
// called before any goroutine waits for the future.
//
// If the hashicorp/raft main goroutine has not received a future before shutdown, the future never
// completes and the caller waits forever. Futures have a ShutdownCh field for this purpose, but the
// library leaves it nil in the futures that it returns. See https://github.com/hashicorp/raft/issues/498.
// The replica stops if the field cannot be set.
func (i *instance) cancelOnShutdown(future raft.Future) {
	if err := setShutdownChannel(future, i.gone); err != nil {
		i.replica.Fail(err)
	}
}

// setShutdownChannel sets the ShutdownCh field of a pending future, unless the library has set it.
func setShutdownChannel(future raft.Future, shutdown chan struct{}) error {
	v := reflect.ValueOf(future)
	if v.Kind() != reflect.Pointer {
		return nil // only a future that has already failed is returned by value
	}

	var field reflect.Value
	if v.Elem().Kind() == reflect.Struct {
		field = v.Elem().FieldByName("ShutdownCh")
	}
	if !field.CanSet() || field.Type() != reflect.TypeOf(shutdown) {
		return fmt.Errorf("%w: the future %T has no ShutdownCh field", raftlog.ErrIncompatibleRaft, future)
	}

	if field.IsNil() {
		field.Set(reflect.ValueOf(shutdown))
	}
	return nil
}
