package routing

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// ErrPastCount is returned for a lookup in a dropped partition whose bucket count was not recorded.
// This happens for a rescaled table that had no historical partition at the time of the drop. There
// is no safe fallback count.
var ErrPastCount = errors.New("routing: bucket count of the dropped partition is unknown")

// PastBucket identifies a bucket of a dropped partition.
type PastBucket struct {
	// Partition is the name of the dropped partition.
	Partition string
	// Bucket is the row's bucket. Count is the dropped partition's bucket count, from which Bucket
	// was computed.
	Bucket, Count int32
}

// HistoricalRoute is the route for a lookup in a dropped partition. Route identifies a bucket in
// the historical partition, and that bucket's leader serves the lookup. Past identifies the
// original bucket that contains the row.
type HistoricalRoute struct {
	Route
	Past PastBucket
}

// PastCount returns the bucket count of a dropped partition. The "kept" argument is the count
// recorded in the catalog, or 0 if there is none. If no count was
// recorded and the table has never been rescaled (layout epoch 0), PastCount returns the table's
// count. If no count was recorded for a rescaled table, it returns ErrPastCount.
func PastCount(t *catalog.Table, partition string, kept int32) (int32, error) {
	switch {
	case kept > 0:
		return kept, nil
	case t.Epoch == 0:
		return t.Buckets, nil
	}
	return 0, fmt.Errorf("%w: partition '%s' of table %s, layout epoch %d", ErrPastCount, partition, t.Path, t.Epoch)
}

// Historical returns the route for looking up a row in a dropped partition. The count parameter is
// the dropped partition's bucket count. The route refers to bucket b mod n of the historical
// partition, where b is the row's original bucket and n is the historical partition's bucket count.
// One server therefore handles all rows of an original bucket. The route must only be used for
// lookups.
//
// Historical returns an *UnknownPartitionError if the table has no historical partition. Otherwise
// it returns the same errors as Route.
func (l *Layout) Historical(row []Value, count int32, s *Scratch) (HistoricalRoute, error) {
	p, ok := l.Partition(catalog.HistoricalPartition)
	if !ok || l.whole != nil {
		return HistoricalRoute{}, &UnknownPartitionError{Table: l.table.Path, Name: catalog.HistoricalPartition}
	}
	if p.Err != nil {
		return HistoricalRoute{}, p.Err
	}

	name, err := l.keys.partition.Append(s.name[:0], row)
	s.name = name
	if err != nil {
		return HistoricalRoute{}, err
	}

	past := PastBucket{Partition: string(name), Count: count}
	if past.Partition == catalog.HistoricalPartition {
		return HistoricalRoute{}, &UnknownPartitionError{Table: l.table.Path, Name: past.Partition}
	}

	past.Bucket, err = l.bucketIn(&LayoutPartition{Count: count}, row, s)
	if err != nil {
		return HistoricalRoute{}, err
	}
	return HistoricalRoute{Route: l.route(p, past.Bucket%p.Count), Past: past}, nil
}
