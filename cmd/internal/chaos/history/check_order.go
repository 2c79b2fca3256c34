package history

import (
	"cmp"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
)

// edge is the start or the return of a call that has a revision.
type edge struct {
	time     time.Duration
	op       *Op
	revision catalog.Revision
	isReturn bool
}

// compareEdges orders edges by time. On a tie, a start precedes a return, so that the calls count as
// concurrent.
func compareEdges(a, b edge) int {
	switch {
	case a.time != b.time:
		return cmp.Compare(a.time, b.time)
	case a.isReturn == b.isReturn:
		return 0
	case b.isReturn:
		return -1
	default:
		return 1
	}
}

// sortedEdges returns the edges of all calls that took effect. A call with an unknown outcome never returns.
func (c *checker) sortedEdges() []edge {
	var edges []edge
	for i := range c.history.Ops {
		op := &c.history.Ops[i]
		rev := op.Revision
		if op.Command != nil {
			rev = op.Result.Revision
		}
		if op.Outcome == Unknown {
			rev = catalog.Revision(c.findRevision(op))
		}
		if rev == 0 || op.Outcome == Failed {
			continue
		}

		edges = append(edges, edge{time: op.Call, op: op, revision: rev})
		if op.Outcome == Acked {
			edges = append(edges, edge{time: op.Return, op: op, revision: rev, isReturn: true})
		}
	}

	slices.SortStableFunc(edges, compareEdges)
	return edges
}

// checkRealTime checks that if one call returns before another starts, the later call does not have an
// earlier revision.
func (c *checker) checkRealTime() {
	var highest edge // the return with the highest revision so far
	for _, e := range c.sortedEdges() {
		if e.isReturn {
			if e.revision > highest.revision {
				highest = e
			}
			continue
		}

		// A read can see the same revision again, but a write needs a new one.
		what := "read"
		minRevision := highest.revision
		if e.op.Command != nil {
			what = e.op.Command.Kind().String()
			minRevision++
		}

		if e.revision < minRevision {
			c.failf("caller %d started a %s at %s and got revision %d, but caller %d had already received revision %d at %s",
				e.op.Caller, what, seconds(e.time), e.revision, highest.op.Caller, highest.revision, seconds(highest.time))
		}
	}
}

// checkAllocations checks that the log does not contain more allocations than the callers requested. This
// shows that failed calls had no effect and that retried calls executed once.
func (c *checker) checkAllocations() {
	requested := 0
	for i := range c.history.Ops {
		op := &c.history.Ops[i]
		if _, ok := op.Command.(catalog.AllocateIDs); !ok {
			continue
		}

		lostResponse := op.Outcome == Unknown && c.findRevision(op) != 0
		if op.Outcome == Acked || lostResponse {
			requested++
		}
	}

	logged := 0
	for i := range c.reference.Entries {
		e := &c.reference.Entries[i]
		if _, ok := e.Command.(catalog.AllocateIDs); ok && !e.Repeat {
			logged++
		}
	}

	if logged > requested {
		c.failf("the log has %d allocations that no caller accounts for", logged-requested)
	}
}

// checkIDs checks that no ID was allocated twice, even across restores. It returns their number.
func (c *checker) checkIDs() (allocated int) {
	given := map[string]map[uint64]bool{}
	for i := range c.history.Ops {
		op := &c.history.Ops[i]
		cmd, ok := op.Command.(catalog.AllocateIDs)
		if !ok || op.Outcome != Acked || !op.Result.Changed {
			continue
		}
		if given[cmd.Counter] == nil {
			given[cmd.Counter] = map[uint64]bool{}
		}
		for k := range cmd.Count {
			id := op.Result.FirstID + k
			if given[cmd.Counter][id] {
				c.failf("ID %d of counter %s was allocated twice", id, cmd.Counter)
			}
			given[cmd.Counter][id] = true
			allocated++
		}
	}
	return allocated
}
