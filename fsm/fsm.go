package fsm

import (
	"errors"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/snapshots"
)

// Publisher receives the events of applied commands. The watch history implements it. Its methods
// are called from the apply goroutine, so any time that they wait delays all commands.
type Publisher interface {
	// Publish delivers the events of a batch, in order, after the state at rev has been published.
	// The list may be empty, and a very large batch is delivered in parts. The publisher owns the
	// slice.
	Publish(rev catalog.Revision, events []*catalog.Event)
	// Reset reports that a snapshot replaced the state. The arguments are the new state's
	// incarnation and revision, and the watch history and summary stored in the snapshot.
	Reset(inc catalog.Incarnation, rev catalog.Revision, events []*catalog.Event, earlier *snapshots.Summary)
	// Tail returns the most recent events, oldest first. It returns at most maxEvents events, with
	// a total size of about maxBytes. The caller must not modify the slice.
	Tail(maxEvents, maxBytes int) []*catalog.Event
	// Summarizer returns a function that summarizes all events so far, except for the given number of
	// most recent ones. The function is called at most once, from another goroutine.
	Summarizer(except int) func() *snapshots.Summary
}

// Limits of the watch history in a snapshot.
var (
	historyEvents  = knob.New("fsm.historyEvents", 4096, 1)
	historyBytes   = knob.New("fsm.historyBytes", 8<<20, 1)
	historyChanges = knob.New("fsm.historyChanges", 65_536, 1) // in one event
)

// keptHashPoints is the number of hash points for which the FSM retains the state hash.
const keptHashPoints = 64

// Config configures an FSM. All fields are optional.
type Config struct {
	// Publisher receives events and provides the history for snapshots. If it is nil, events are
	// discarded and snapshots contain no history.
	Publisher Publisher
	// OnStop is called once, from the apply goroutine, when the FSM stops at an entry.
	OnStop func(*StopError)
	// OnChecksum is called from the apply goroutine for each hash point, after the state is
	// published. It must not block.
	OnChecksum func(index uint64, rev catalog.Revision)
	// IsAwaited is called from the apply goroutine before each batch. If it returns false, as on a follower, nobody
	// reads the responses, and the FSM omits them.
	IsAwaited func() bool
	// MaxLevel is the highest feature level that the FSM supports. It defaults to
	// state.CurrentLevel.
	MaxLevel catalog.FeatureLevel
	// Unverified makes Restore accept a snapshot whose state violates an invariant. It is only for
	// getting the data out of such a snapshot.
	Unverified bool
	// Observer is for tests.
	Observer Observer
}

// Observer lets a test delay and inspect the apply goroutine.
type Observer interface {
	// BeforeCommand is called before each command. Its time counts toward the command's duration.
	BeforeCommand(catalog.Command)
	// AfterEntry is called after each command entry. The state is valid only during the call.
	AfterEntry(*state.State)
}

// FSM is the replicated state machine. It implements raft.BatchingFSM.
type FSM struct {
	cfg   Config
	state atomic.Pointer[state.State]
	// index is the Raft index of the last entry received. It is updated after the state, so the
	// state always includes the entry at this index.
	index    atomic.Uint64
	replaced atomic.Int64                  // see Replaced
	work     atomic.Uint64                 // see Work
	changed  atomic.Pointer[chan struct{}] // closed and replaced whenever the state and index are updated
	ended    atomic.Pointer[error]         // why the FSM no longer applies entries, or nil
	decoder  Decoder                       // used only by the applying goroutine

	closed    chan struct{}
	closeOnce sync.Once
	stopped   atomic.Pointer[StopError]
	violation atomic.Pointer[InvariantError] // see Violation

	hashPoints struct {
		sync.Mutex
		ring [keptHashPoints]hashPoint
		next int
	}
}

// hashPoint is the state after an entry that contains a checksum command. It is identified by the entry's index, and
// exists even if the command is rejected: revisions and rejections depend on the state, so a replica that has diverged
// would otherwise have no hash point in common with the others.
type hashPoint struct {
	index uint64
	rev   catalog.Revision
	hash  uint64
}

var _ raft.BatchingFSM = (*FSM)(nil)

// New returns an FSM with an empty state at index 0.
func New(cfg Config) *FSM {
	if cfg.MaxLevel == 0 {
		cfg.MaxLevel = state.CurrentLevel
	}
	f := &FSM{cfg: cfg, decoder: Decoder{MaxLevel: cfg.MaxLevel}, closed: make(chan struct{})}
	f.state.Store(state.New())
	changed := make(chan struct{})
	f.changed.Store(&changed)
	return f
}

// State returns the last published state.
func (f *FSM) State() *state.State { return f.state.Load() }

// Replaced returns the total size in bytes of all rows that were replaced or deleted since New.
func (f *FSM) Replaced() int64 { return f.replaced.Load() }

// Work estimates the cost of replaying all entries applied since New was called. It is the sum of their
// Response.Work, plus one unit per revision, so that the revisions that a restore skips make a snapshot due.
func (f *FSM) Work() uint64 { return f.work.Load() }

// Index returns the Raft index of the last applied entry or restored snapshot. The published state
// is at least that recent.
func (f *FSM) Index() uint64 { return f.index.Load() }

// Err returns a *StopError if the FSM has stopped, and nil otherwise.
func (f *FSM) Err() error {
	if e := f.stopped.Load(); e != nil {
		return e
	}
	return nil
}

// HashAt returns the state hash at the hash point with the given log index. The last 64
// hash points are retained.
func (f *FSM) HashAt(index uint64) (uint64, bool) {
	f.hashPoints.Lock()
	defer f.hashPoints.Unlock()
	for _, point := range f.hashPoints.ring {
		if point.index == index && index != 0 {
			return point.hash, true
		}
	}
	return 0, false
}

// Close unblocks all waiters, and terminates the apply goroutine of a stopped FSM. It is
// idempotent.
func (f *FSM) Close() {
	f.closeOnce.Do(func() {
		f.finish(ErrClosed)
		close(f.closed)
	})
}

// Apply calls ApplyBatch with one entry.
func (f *FSM) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// MaxEntryWork limits the time that one entry takes to apply. Once its commands have done this much
// work (see Response.Work), the remaining commands are skipped and get no revision, and the
// leader proposes them again. The leader cannot enforce this limit, because it learns the cost of a
// command only after the command is in the log.
var MaxEntryWork = knob.New[int64]("fsm.MaxEntryWork", 8<<20, 8<<10)

// Response is the outcome of a command entry. It has one element for each command that was
// executed, and there is at least one; see MaxEntryWork.
type Response struct {
	Results []catalog.Result
	// Work holds the sum of [Decoder.Work] and [state.Txn.Work] for each command. It is the same on every
	// node. The entry limit, the leader's scheduler and the snapshot trigger all use it.
	Work []int64
	// Duration is the time that the entry took on this node.
	Duration time.Duration
}

// ApplyBatch applies a batch of entries and publishes the resulting state. The response to a
// command entry is a *Response, subject to Config.IsAwaited. The response to any other entry is nil.
//
// If the FSM stops, ApplyBatch does not return. The FSM also stops if it receives an entry that it
// has already applied.
func (f *FSM) ApplyBatch(logs []*raft.Log) []any {
	if f.stopped.Load() != nil {
		f.hold()
	}
	if first := logs[0].Index; first <= f.Index() {
		f.stop(&StopError{Index: first, Cause: ErrRepeated})
	}

	run := f.run(logs)
	var stop *StopError
	if run.cause != nil {
		l := logs[run.done]
		stop = &StopError{Index: l.Index, Cause: run.cause}
		if errors.As(run.cause, new(*PanicError)) || errors.As(run.cause, new(*LevelError)) {
			// The entry may have left a partial change in the transaction, so reapply the preceding
			// entries to a new transaction.
			if !run.partial {
				run = f.run(logs[:run.done])
			}
			if run.cause != nil {
				run = &batchRun{} // The earlier entries cannot be replayed, so publish nothing more.
			}
		}
	}

	f.publish(logs, run)
	if stop != nil {
		f.stop(stop)
	}
	return run.responses
}

// maxReplaced limits the total size of the replaced rows that one batch's events keep in memory. A
// batch that exceeds the limit is published in parts, so that the watch history can trim the
// earlier events. Otherwise, a single entry could exhaust the memory of every node by creating and
// dropping large partitions, while staying within the quota.
var maxReplaced = knob.New[int64]("fsm.maxReplaced", 32<<20, 1)

// batchRun is the outcome of applying a batch. The done field counts the entries that were applied.
type batchRun struct {
	tx         *state.Txn
	responses  []any
	events     []*catalog.Event
	hashPoints []hashPoint
	work       int64 // since the last publication
	partial    bool  // an intermediate state of the batch was published
	done       int
	cause      error        // error from the first entry that was not applied, or nil
	kind       catalog.Kind // kind of the command being applied
}

// run applies entries to a transaction on top of the published state.
func (f *FSM) run(logs []*raft.Log) (r *batchRun) {
	r = &batchRun{tx: f.State().Begin(), responses: make([]any, len(logs))}
	defer func() {
		if v := recover(); v != nil {
			r.cause = &PanicError{Kind: r.kind, Value: v, Stack: debug.Stack()}
		}
	}()

	isAwaited := f.cfg.IsAwaited == nil || f.cfg.IsAwaited()
	for i, l := range logs {
		if l.Type == raft.LogCommand {
			list, err := f.decoder.Decode(l.Data)
			if err != nil {
				r.cause = err
				return r
			}

			var out *Response
			if isAwaited {
				out = &Response{Results: make([]catalog.Result, 0, len(list)), Work: make([]int64, 0, len(list))}
				r.responses[i] = out
			}
			f.runEntry(r, list, out)
			if r.cause != nil {
				return r
			}
			if slices.ContainsFunc(list, isChecksum) {
				view := r.tx.View()
				r.hashPoints = append(r.hashPoints, hashPoint{index: l.Index, rev: view.Revision(), hash: view.Hash()})
			}
			if f.cfg.Observer != nil {
				f.cfg.Observer.AfterEntry(r.tx.View())
			}
		}
		r.done++
	}
	return r
}

func isChecksum(s Submission) bool { return s.Command.Kind() == opcode.Checksum }

// runEntry applies the commands of one entry, and adds their outcomes to out unless that is nil. It sets r.cause if the
// FSM must stop.
//
//nolint:forbidigo // the clock only measures durations, which never reach the state
func (f *FSM) runEntry(r *batchRun, list []Submission, out *Response) {
	start := time.Now()
	entryWork := int64(0)
	for k := 0; k < len(list) && entryWork < MaxEntryWork.Get(); k++ {
		if f.cfg.Observer != nil {
			f.cfg.Observer.BeforeCommand(list[k].Command)
		}
		result := r.apply(&list[k])
		// A rejected command must not stop the FSM, because it would prevent a rollback to this build.
		if err := f.checkLevel(list[k].Command); err != nil && result.Rejection.Code == catalog.Done {
			r.cause = err
			return
		}

		work := f.decoder.Work(k) + r.tx.Work()
		entryWork += work
		if out != nil {
			out.Results = append(out.Results, result)
			out.Work = append(out.Work, work)
		}
		if r.tx.Replaced() > maxReplaced.Get() {
			f.publishState(r, f.Index())
			r.partial = true
		}
	}

	r.work += entryWork
	if out != nil {
		out.Duration = time.Since(start)
	}
}

// checkLevel returns an error if cmd raises the cluster to a feature level above MaxLevel.
func (f *FSM) checkLevel(cmd catalog.Command) error {
	var level catalog.FeatureLevel
	switch c := cmd.(type) {
	case state.SetFeatureLevel:
		level = c.Level
	case state.ActivateIncarnation:
		level = c.Level
	}
	if level > f.cfg.MaxLevel {
		return &LevelError{Have: f.cfg.MaxLevel, Need: level}
	}
	return nil
}

// apply executes a command at the next revision, so revisions depend only on the commands in the
// log.
func (r *batchRun) apply(s *Submission) catalog.Result {
	rev := r.tx.View().Revision() + 1
	r.kind = s.Command.Kind()
	result, event := r.tx.Apply(rev, s.Envelope, s.Command)
	if event != nil {
		r.events = append(r.events, event)
	}
	return result
}

// publish makes a batch visible: first the state, then its index, then the events.
func (f *FSM) publish(logs []*raft.Log, r *batchRun) {
	if r.done == 0 {
		return
	}
	f.keepHashPoints(r.hashPoints)
	f.publishState(r, logs[r.done-1].Index)
	if f.cfg.OnChecksum != nil {
		for _, point := range r.hashPoints {
			f.cfg.OnChecksum(point.index, point.rev)
		}
	}
}

func (f *FSM) publishState(r *batchRun, index uint64) {
	f.replaced.Add(r.tx.Replaced())
	state := r.tx.Publish()
	f.work.Add(uint64(r.work) + uint64(state.Revision()-f.State().Revision()))
	r.work = 0
	f.adopt(state, index)
	_ = f.recordViolation(state, state.CheckChanges(r.events)) // reported by Violation
	if f.cfg.Publisher != nil {
		f.cfg.Publisher.Publish(state.Revision(), r.events)
	}
	r.events = nil
}

// adopt replaces the state and index.
func (f *FSM) adopt(s *state.State, index uint64) {
	f.state.Store(s)
	f.index.Store(index)
	f.wake()
}

func (f *FSM) keepHashPoints(list []hashPoint) {
	if len(list) == 0 {
		return
	}
	f.hashPoints.Lock()
	defer f.hashPoints.Unlock()
	for _, point := range list {
		f.hashPoints.ring[f.hashPoints.next] = point
		f.hashPoints.next = (f.hashPoints.next + 1) % keptHashPoints
	}
}

// stop records and reports the error, and never returns.
func (f *FSM) stop(e *StopError) {
	f.stopped.Store(e)
	f.finish(e)
	if f.cfg.OnStop != nil {
		f.cfg.OnStop(e)
	}
	f.hold()
}

// hold blocks until Close and then terminates the goroutine. hashicorp/raft gives an FSM no way to
// report that an entry was not applied.
func (f *FSM) hold() {
	<-f.closed
	runtime.Goexit()
}
