package consensus

import (
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/hashicorp/raft"
)

// enqueueTimeout is how long a call waits for raft to accept an entry.
const enqueueTimeout = 2 * time.Second

// proposal is an entry on its way through the log.
type proposal struct {
	future  raft.ApplyFuture
	outcome func(response any, err error)
}

// Propose appends an entry at the leader. It returns ErrNotLeader if the entry did not
// enter the log. Otherwise outcome is called once, with the response of the state machine
// or an error: ErrNotLeader and ErrBusy mean that the entry did not enter the log after
// all, ErrOutcomeUnknown that it may have. That call comes soon after Close at the latest,
// but may take long while a leader's disk hangs. Outcomes are called one at a time, in the
// order of the entries. outcome must not block, and may propose.
func (r *Replica) Propose(entry []byte, outcome func(response any, err error)) error {
	return r.ProposeLog(raft.Log{Data: entry}, outcome)
}

// ProposeLog is Propose for an entry with Data and Extensions.
func (r *Replica) ProposeLog(entry raft.Log, outcome func(response any, err error)) error {
	i := r.current.Load()
	if i == nil || r.terms.has(faultDisk|faultEnded) {
		return ErrNotLeader
	}
	i.mu.RLock()
	defer i.mu.RUnlock()
	if i.closing || i.transferring {
		return ErrNotLeader
	}
	i.pending.Add(1)
	p := proposal{i.raft.ApplyLog(entry, enqueueTimeout), outcome}
	i.endWith(p.future)
	i.proposals <- p
	return nil
}

// drain waits for the futures in the order of the proposals, which is the order in which
// raft answers them. Only drain may read these futures.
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

// pause makes the instance refuse entries, or accept them again, and reports whether that
// is a change. When it returns, raft has received every accepted entry.
func (i *instance) pause(transferring bool) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	was := i.transferring
	i.transferring = transferring
	return was != transferring
}

// finish waits for any other future of raft, or for the end of the instance.
func (i *instance) finish(f raft.Future) error {
	i.endWith(f)
	return f.Error()
}

// endWith makes a future of raft end with ErrRaftShutdown when gone is closed. Raft never
// answers a future that its main goroutine had not received when it ended, so a caller
// would wait for it indefinitely. Every future of raft has a field for this purpose, which
// raft leaves empty in the futures that it returns. A future that is already answered
// lacks the field. endWith must be called before any goroutine waits for the future.
func (i *instance) endWith(future any) {
	v := reflect.ValueOf(future)
	if v.Kind() != reflect.Pointer || v.Elem().Kind() != reflect.Struct {
		return
	}
	if f := v.Elem().FieldByName("ShutdownCh"); f.CanSet() && f.Type() == reflect.TypeOf(i.gone) && f.IsNil() {
		f.Set(reflect.ValueOf(i.gone))
	}
}
