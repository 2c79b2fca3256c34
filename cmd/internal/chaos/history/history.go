package history

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/rowcheck"
)

// Outcome is the outcome of a call from the caller's point of view.
type Outcome uint8

// Call outcomes.
const (
	Acked   Outcome = iota // the caller received a response, possibly a rejection
	Unknown                // the call may have been executed
	Failed                 // the call had no effect
)

var outcomeNames = []string{Acked: "ok", Unknown: "unknown", Failed: "failed"}

func (o Outcome) String() string { return outcomeNames[o] }

// MarshalText implements encoding.TextMarshaler.
func (o Outcome) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (o *Outcome) UnmarshalText(text []byte) error {
	i := slices.Index(outcomeNames, string(text))
	if i < 0 {
		return fmt.Errorf("outcome %q: want one of %v", text, outcomeNames)
	}
	*o = Outcome(i)
	return nil
}

// Op is one recorded call.
type Op struct {
	Caller int
	// Group identifies the client that made the call. Several callers can share one client. Group
	// is 0 if the availability checker should ignore the call.
	Group        int    `json:",omitzero"`
	Object       string `json:",omitzero"` // the object that the call accesses, or "" if Porcupine should skip the call
	Call, Return time.Duration
	Outcome      Outcome

	// Command is set for a write. Result is the write's response, and is set if the outcome is
	// Acked. Client and Sequence are set if the outcome is Unknown.
	Command  catalog.Command  `json:"-"`
	Result   catalog.Result   `json:",omitzero"`
	Client   catalog.ClientID `json:",omitzero"`
	Sequence uint64           `json:",omitzero"`
	// Err is the error returned by a call whose outcome is not Acked.
	Err error `json:"-"`

	// Read is the value that a successful read observed, and Revision is the revision of that read.
	Read     *Seen            `json:",omitzero"`
	Revision catalog.Revision `json:",omitzero"`

	// Rows is set for a call to a tablet server.
	Rows *RowCall `json:",omitzero"`
}

// Seen is the state of an object as observed by a read. The zero value means that the object does
// not exist.
type Seen struct {
	Version uint64 // a key's version, or a table's layout epoch
	Value   string // a key's value, or a table's bucket count
	Sum     uint64 // checksum of the rows of a multi-row read
}

// Watched is one event or bookmark that a watcher received.
type Watched struct {
	Revision catalog.Revision
	Changes  int
	Bookmark bool
}

// Watch is the record of one watch stream.
type Watch struct {
	Watcher int
	From    catalog.Revision // the watch starts after this revision
	Prefix  bool             // whether the watch covers only keys under watchPrefix
	Steps   []Watched
	// Compacted is true if the history after From had been compacted.
	Compacted bool
}

// Sample is the status that a node reported at a point in time. A field is zero if its value is
// unknown.
type Sample struct {
	At       time.Duration
	Node     string
	Leader   bool
	Revision catalog.Revision
	Hash     uint64
	Term     uint64
}

// History records all calls, watches and samples of a run. Its methods are safe for concurrent use.
// Its fields must not be read until the load has stopped.
type History struct {
	// pendingRestores counts the restores that a reader may already see, although they have not returned.
	pendingRestores atomic.Int32

	started time.Time

	// Events lists the faults and the other actions on the cluster. Log is the archive's log, or nil
	// if it is not available. Check sets both.
	Events []cluster.Event
	Log    []*raft.Log
	// MaxOutage is the limit for Report.Outage, or zero for no limit. The limit is enforced only if
	// Virtual is true, because outages in real time also depend on the machine's load.
	MaxOutage time.Duration
	Virtual   bool
	// Rows has the calls of StartRows, once they have stopped. MaxStall is the longest time for which a bucket may
	// accept none of their writes.
	Rows     *rowcheck.History
	MaxStall time.Duration
	rowLoad  *rowLoad

	mu      sync.Mutex
	Ops     []Op
	Watches []Watch
	Samples []Sample
	Waits   []Wait
	// Workloads lists the kinds of workloads that have run.
	Workloads []string `json:",omitempty"`
	// Restores lists the cluster restores.
	Restores []Restored
	// Losses lists the rows that an operator has given up.
	Losses []Loss
	// Errors lists the violations that callers detected directly.
	Errors []string
	// Resent counts the requests that were deliberately sent again.
	Resent int
	// directCalls counts the calls made by direct readers, which query each node without a client.
	directCalls int
	// era is the number of times that a loss of rows has started or ended; see RowCall.Era.
	era           int
	appends       int      // the number of row values that have been used
	rowTable      *Subject // nil unless CreateRowTable has created it
	subjects      []*Subject
	subjectEvents []subjectEvent
	// effects counts the notable situations that callers encountered, by name.
	effects map[string]int
}

// New returns an empty history. Recorded times are relative to the given start time.
func New(started time.Time) *History { return &History{started: started, effects: map[string]int{}} }

// Started returns the time to which all recorded times are relative.
func (h *History) Started() time.Time { return h.started }

func (h *History) now() time.Duration { return time.Since(h.started) }

// Add records a completed call.
func (h *History) Add(op Op) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Ops = append(h.Ops, op)
	if op.Caller >= directReaders {
		h.directCalls++
	}
}

func (h *History) addWatch(w Watch) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Watches = append(h.Watches, w)
}

func (h *History) addSample(s Sample) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Samples = append(h.Samples, s)
}

func (h *History) countResent(n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Resent += n
}

func (h *History) countEffect(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.effects[name]++
}

// Violation records a violation. Only the first 100 are kept.
func (h *History) Violation(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.Errors) < 100 {
		h.Errors = append(h.Errors, fmt.Sprintf(format, args...))
	}
}

// Len returns the number of calls so far. It omits the calls of direct readers, because those
// continue even while the cluster makes no progress.
func (h *History) Len() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.Ops) - h.directCalls
}

// WroteSince reports whether any write started and was acknowledged within duration d of the given
// time.
func (h *History) WroteSince(at time.Time, d time.Duration) bool {
	from := at.Sub(h.started)
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.Ops, func(op Op) bool {
		return op.Command != nil && op.Outcome == Acked && op.Call >= from && op.Return < from+d
	})
}

// AddReads records a linearizable read that has returned a whole state. It counts as a read of each object that
// the last n calls accessed.
func (h *History) AddReads(call time.Duration, st *state.State, n int) {
	h.mu.Lock()
	objects := map[string]bool{}
	for _, op := range h.Ops[max(0, len(h.Ops)-n):] {
		objects[op.Object] = true
	}
	h.mu.Unlock()

	delete(objects, "")
	for _, object := range slices.Sorted(maps.Keys(objects)) {
		seen := see(st, object)
		h.Add(Op{Caller: -1, Object: object, Call: call, Return: h.now(), Read: &seen, Revision: st.Revision()})
	}
}

// countDuringReads counts the events of the given kind that occurred while a read was in flight.
func (h *History) countDuringReads(kind string) int {
	n := 0
	for _, e := range h.Events {
		isReadInFlight := func(op Op) bool {
			isRead := op.Command == nil && op.Rows == nil
			return isRead && op.Call < e.At && e.At < op.Return
		}
		if e.Kind == kind && slices.ContainsFunc(h.Ops, isReadInFlight) {
			n++
		}
	}
	return n
}

// HasViolation reports whether Violation has been called.
func (h *History) HasViolation() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.Errors) > 0
}
