package state

import (
	"math"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// maxAllocate is the maximum number of IDs in one AllocateIDs.
const maxAllocate = 1 << 32

func (tx *Txn) allocateIDs(c catalog.AllocateIDs) (catalog.Result, *catalog.Error) {
	if c.Counter == "" {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "counter name is empty")
	}
	if err := checkString("counter name", c.Counter, maxNameBytes); err != nil {
		return catalog.Result{}, err
	}
	if c.Count < 1 || c.Count > maxAllocate {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, maxAllocate, c.Count,
			"count %d is out of range 1..%d", c.Count, uint64(maxAllocate))
	}

	old, _ := tree.Get(&tx.state.counters, c.Counter)
	n := &catalog.Counter{Name: c.Counter, Next: tx.state.cluster.CounterFloor, Revision: tx.rev}
	if old != nil {
		n.Next = old.Next
	}
	if n.Next > math.MaxInt64-c.Count {
		return catalog.Result{}, rejectLimit(catalog.ErrTooLarge, math.MaxInt64, n.Next,
			"counter %s is at %d and cannot allocate %d more IDs", c.Counter, n.Next, c.Count)
	}

	r := catalog.Result{Changed: true, FirstID: n.Next}
	n.Next += c.Count
	tx.putCounter(old, n)
	return r, nil
}
