package state

import "github.com/stavedb/stave/catalog"

const (
	// maxAtomicWork limits the work of a command that the leader cannot continue in later steps.
	maxAtomicWork = 8 << 20
	// readRowWork is the work of examining a row without writing it. The next two are the work of
	// unpacking one bucket and one replica of its placement.
	readRowWork     = 64
	readBucketWork  = 8
	readReplicaWork = 4
	// indexReplicaWork is the work of adding a replica to its server's index, or removing it.
	indexReplicaWork = 12
)

// atomically calls apply for each of n items. If the items are too much work for one command, it
// rolls them back and returns ErrTooLarge. Error.Limit is then the number of leading items that one
// command can take, which is at least 1. The what argument names the items.
func (tx *Txn) atomically(n int, what string, apply func(i int)) *catalog.Error {
	var before *State
	if n > 1 {
		before = new(tx.state)
		tx.state.gen++
	}

	for i := range n {
		if i > 0 && tx.work > maxAtomicWork {
			tx.state = *before
			tx.changes = nil
			tx.event = nil
			return rejectLimit(catalog.ErrTooLarge, uint64(i), uint64(n),
				"%d %s of this size exceed the limit of %d for one command; split the work", n, what, i)
		}
		apply(i)
	}
	return nil
}
