package testhistory

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/test/jepsen/testcluster"
)

// Fate is how a call ended for its caller.
type Fate uint8

// The fates.
const (
	Acked   Fate = iota // answered, possibly with a refusal
	Unknown             // the call may have been executed
	Failed              // the call changed nothing
)

// Op is one call.
type Op struct {
	Caller       int
	Object       string // porcupine checks each object separately; empty: not for porcupine
	Call, Return time.Duration
	Fate         Fate

	// Command of a write, and its answer if it was Acked. Client and Sequence are
	// known if the fate is Unknown.
	Command  catalog.Command
	Result   catalog.Result
	Client   catalog.ClientID
	Sequence uint64
	// Err is the error that the caller of a write got if it was not Acked.
	Err error

	// Read is what an acknowledged read saw at Revision.
	Read     *Seen
	Revision catalog.Revision
}

// Seen is what a read saw of its object. For an absent object it is the zero value.
type Seen struct {
	Version uint64 // of a key, or the layout epoch of a table
	Value   string // of a key, or the bucket count of a table
	Sum     uint64 // checksum of the rows, for reads of several rows
}

// Watched is one step of a watch as its watcher received it.
type Watched struct {
	Revision catalog.Revision
	Changes  int
	Bookmark bool
}

// Watch is one watch from its beginning to its end.
type Watch struct {
	Watcher int
	From    catalog.Revision // exclusive
	Prefix  bool             // only keys under watchPrefix
	Steps   []Watched
	// Compacted is true if the cluster no longer had the history after From.
	Compacted bool
}

// Sample is a state hash that a node reported.
type Sample struct {
	Node     string
	Revision catalog.Revision
	Hash     uint64
	Term     uint64
}

// History records all calls, watches and samples of a run. Its methods may be called
// concurrently; its fields must only be read after the load has ended.
type History struct {
	began time.Time

	mu      sync.Mutex
	Ops     []Op
	Watches []Watch
	Samples []Sample
	// Restores are the restores of the whole cluster.
	Restores []Restored
	// Errors are violations that a caller detected by itself.
	Errors []string
	// Resent counts the calls that were sent more than once on purpose.
	Resent int
}

// New returns an empty history whose times count from began.
func New(began time.Time) *History { return &History{began: began} }

func (h *History) now() time.Duration { return time.Since(h.began) }

// Add records a call that has ended.
func (h *History) Add(op Op) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Ops = append(h.Ops, op)
}

func (h *History) addWatch(w Watch) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Watches = append(h.Watches, w)
}

func (h *History) sample(s Sample) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Samples = append(h.Samples, s)
}

func (h *History) resent(n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Resent += n
}

// AddRestore records a restore that has ended.
func (h *History) AddRestore(r Restored) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Restores = append(h.Restores, r)
}

// Violation records a violation. Only the first 100 are kept.
func (h *History) Violation(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.Errors) < 100 {
		h.Errors = append(h.Errors, fmt.Sprintf(format, args...))
	}
}

// Len returns the number of calls so far.
func (h *History) Len() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.Ops)
}

// WroteSince reports whether a write began after at and was acknowledged within d of at.
func (h *History) WroteSince(at time.Time, d time.Duration) bool {
	from := at.Sub(h.began)
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.Ops, func(op Op) bool {
		return op.Command != nil && op.Fate == Acked && op.Call >= from && op.Return < from+d
	})
}

// Objects returns the objects of the last n calls, each once.
func (h *History) Objects(n int) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var out []string
	for _, op := range h.Ops[max(0, len(h.Ops)-n):] {
		if op.Object != "" {
			out = append(out, op.Object)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// Report returns a report with the violations that callers detected and the outcomes of
// the calls.
func (h *History) Report(faults map[string]int) *Report {
	r := &Report{Problems: slices.Clone(h.Errors), Counts: faults, Calls: len(h.Ops), Resent: h.Resent}
	for i := range h.Ops {
		switch op := &h.Ops[i]; op.Fate {
		case Unknown:
			r.Unknown++
		case Failed:
			r.Failed++
		case Acked:
			r.Acked++
			if op.Result.Revision > 0 && op.Result.Code != catalog.Done {
				r.Refused++
			}
		}
	}
	return r
}

// readingAt counts the events of a kind that happened while reads were under way.
func (h *History) readingAt(events []testcluster.Event, kind string) int {
	n := 0
	for _, e := range events {
		if e.Kind == kind && slices.ContainsFunc(h.Ops, func(op Op) bool { return op.Command == nil && op.Call < e.At && e.At < op.Return }) {
			n++
		}
	}
	return n
}
