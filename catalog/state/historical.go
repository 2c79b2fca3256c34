package state

import (
	"iter"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// PastCount returns the bucket count of the partition that was most recently dropped under the
// given name. It returns false if the count is unknown, or if the table had no historical partition
// at the time of the drop. It does not allocate.
func (s *State) PastCount(table catalog.TableID, name string) (int32, bool) {
	set, ok := tree.Get(&s.parts, table)
	if !ok {
		return 0, false
	}
	n, _ := tree.Get(&set.past, name)
	return n, n > 0
}

// PastPartitions returns an iterator over the PastPartition records of a table, in name order.
func (s *State) PastPartitions(table catalog.TableID) iter.Seq[catalog.PastPartition] {
	return func(yield func(catalog.PastPartition) bool) {
		if set, ok := tree.Get(&s.parts, table); ok {
			tree.Scan(&set.past, func(name string, n int32) bool {
				return yield(catalog.PastPartition{Table: table, Name: name, Buckets: n})
			})
		}
	}
}

// historicalRow returns the row for a new historical partition, or nil if the table does not need
// one or already has one. It does not modify the state.
func (tx *Txn) historicalRow(t *catalog.Table) (*catalog.Partition, *catalog.Error) {
	if !t.BoolProperty(catalog.PropHistorical) {
		return nil, nil
	}
	if _, ok := tx.state.Partition(t.ID, catalog.HistoricalPartition); ok {
		return nil, nil
	}

	limits := tx.state.Limits(t.Database())
	if err := checkPartitionLimits(t, tx.state.UnsealedCount(t.ID)+1, limits); err != nil {
		return nil, err
	}

	place := tx.placer(limits)
	bytes, err := place.reserve(t, t.Buckets)
	if err != nil {
		return nil, err
	}
	if err := tx.state.checkQuota(t.Database(), bytes); err != nil {
		return nil, err
	}
	return tx.newPartition(t, catalog.HistoricalPartition, nil), nil
}

// createHistorical writes the row that historicalRow returned.
func (tx *Txn) createHistorical(p *catalog.Partition) {
	if p != nil {
		tx.state.cluster.NextPartition++
		tx.putPartition(nil, p)
	}
}

// recordPast records the bucket count of a dropped partition if the table has a historical
// partition. Dropping the historical partition deletes all recorded counts.
func (tx *Txn) recordPast(p *catalog.Partition, count int32) {
	set := tx.ownPartitions(p.Table)
	switch {
	case p.Name == catalog.HistoricalPartition:
		tx.state.hash -= set.pastHash
		tx.charge(p, -set.pastSize)
		set.past = tree.Map[string, int32]{}
		set.pastHash = 0
		set.pastSize = 0
	case tree.Has(&set.byName, catalog.HistoricalPartition):
		tx.putPast(set, catalog.PastPartition{Table: p.Table, Name: p.Name, Buckets: count})
	}
}

func (tx *Txn) putPast(set *partitionSet, p catalog.PastPartition) {
	change := tx.hash.row(&p)
	if old, ok := tree.Get(&set.past, p.Name); ok {
		change -= tx.hash.row(&catalog.PastPartition{Table: p.Table, Name: p.Name, Buckets: old})
	} else {
		set.pastSize += sizeOf(&p)
		tx.charge(&p, sizeOf(&p))
	}
	set.pastHash += change
	tx.state.hash += change
	tree.Set(&set.past, tx.state.gen, p.Name, p.Buckets)
}
