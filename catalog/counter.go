package catalog

import "math"

// Counter is a named ID allocator. Next is the first ID that has not been allocated.
type Counter struct {
	Name     string
	Next     uint64
	Revision Revision
	hashed
}

// maxAllocate is the maximum number of IDs in one AllocateIDs.
const maxAllocate = 1 << 32

// AllocateIDs allocates Count consecutive IDs from a named counter and returns them in Result.IDs.
type AllocateIDs struct {
	Counter string
	Count   uint64
}

func (tx *Txn) allocateIDs(c AllocateIDs) (Result, *Error) {
	if c.Counter == "" {
		return Result{}, reject(ErrInvalidArgument, "counter name is empty")
	}
	if err := checkString("counter name", c.Counter, maxNameBytes); err != nil {
		return Result{}, err
	}
	if c.Count < 1 || c.Count > maxAllocate {
		return Result{}, rejectLimit(ErrInvalidArgument, maxAllocate, c.Count, "count %d is out of range 1..%d", c.Count,
			uint64(maxAllocate))
	}
	old, _ := tx.s.counters.get(c.Counter)
	n := &Counter{Name: c.Counter, Next: tx.s.cluster.CounterFloor, Revision: tx.rev}
	if old != nil {
		n.Next = old.Next
	}
	if n.Next > math.MaxInt64-c.Count {
		return Result{}, rejectLimit(ErrTooLarge, math.MaxInt64, n.Next,
			"counter %s is at %d and cannot allocate %d more IDs", c.Counter, n.Next, c.Count)
	}
	r := Result{Changed: true, IDs: []IDRange{{n.Next, c.Count}}}
	n.Next += c.Count
	tx.putCounter(old, n)
	return r, nil
}
