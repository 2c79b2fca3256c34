package routing

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// ErrPastCount is returned for a lookup in a dropped partition whose bucket count was not kept: the partition was
// dropped while its table had no historical partition, and the table was rescaled. No other count can be used instead.
var ErrPastCount = errors.New("routing: the bucket count of the dropped partition is not known")

// PastBucket is a bucket of a dropped partition in which a row is looked up.
type PastBucket struct {
	// Partition is the name of the dropped partition.
	Partition string
	// Bucket is the row's bucket, computed with Count, the bucket count of the dropped partition.
	Bucket, Count int32
}

// HistoricalRoute is the route of a lookup in a dropped partition. Route is the bucket of the historical partition whose
// leader answers the lookup, Past the bucket in which it looks up the row.
type HistoricalRoute struct {
	Route
	Past PastBucket
}

// PastCount returns the bucket count of a dropped partition. kept is the count that the catalog has
// (catalog.State.PastCount), or 0. If it is 0 and the table is at layout epoch 0, the result is the table's count,
// because all its partitions have had that count. Errors: ErrPastCount.
func PastCount(t *catalog.Table, partition string, kept int32) (int32, error) {
	switch {
	case kept > 0:
		return kept, nil
	case t.Epoch == 0:
		return t.Buckets, nil
	}
	return 0, fmt.Errorf("%w: partition '%s' of table %s, layout epoch %d", ErrPastCount, partition, t.Path, t.Epoch)
}

// Historical returns the route for looking up a row of a dropped partition. The past bucket is computed with count, the
// bucket count of the dropped partition. It maps to the bucket of the historical partition with the same number, modulo
// the count of that partition, so one server answers for all rows of a past bucket. Use the route only for lookups.
// Without a historical partition the error is an *UnknownPartitionError. Other errors are those of Route.
func (l *Layout) Historical(row []Value, count int32, s *Scratch) (HistoricalRoute, error) {
	p, ok := l.Partition(catalog.HistoricalPartition)
	if !ok || l.whole != nil {
		return HistoricalRoute{}, &UnknownPartitionError{Table: l.table.Path, Name: catalog.HistoricalPartition}
	}
	if p.Err != nil {
		return HistoricalRoute{}, p.Err
	}
	name, err := l.keys.partition.Append(s.name[:0], row)
	if s.name = name; err != nil {
		return HistoricalRoute{}, err
	}
	past := PastBucket{Partition: string(name), Count: count}
	if past.Partition == catalog.HistoricalPartition {
		return HistoricalRoute{}, &UnknownPartitionError{Table: l.table.Path, Name: past.Partition}
	}
	if past.Bucket, err = l.bucketIn(&LayoutPartition{Count: count}, row, s); err != nil {
		return HistoricalRoute{}, err
	}
	return HistoricalRoute{Route: l.route(p, past.Bucket%p.Count), Past: past}, nil
}

// CheckHistorical returns the code for a lookup in a past bucket that was sent to a bucket of the historical partition.
// It first does Check for that bucket, and then returns
//
//	ErrStaleMetadata          the past partition had another count, or the client sent none
//	ErrUnknownTableOrBucket   the partition was dropped, and the feed has not reported it yet
//	Done
//
// While the table's layout epoch is 0 all its partitions have had the same count, so requests without a count are
// accepted, and so are partitions that the guard does not know.
func (g *Guard) CheckHistorical(r Request, past PastBucket) catalog.Code {
	g.mu.RLock()
	defer g.mu.RUnlock()
	var c guardCursor
	if code := c.check(&g.guardState, &r); code != catalog.Done {
		return code
	}
	known := g.past[pastKey{r.Bucket.Table, past.Partition}]
	switch {
	case past.Count == 0 && c.uncounted:
		return catalog.Done
	case past.Count == 0, CheckBucket(past.Bucket, past.Count) != nil, past.Bucket%c.found.count != r.Bucket.Bucket,
		known != 0 && known != past.Count:
		return catalog.ErrStaleMetadata
	case known == 0 && !c.uncounted:
		return catalog.ErrUnknownTableOrBucket
	}
	return catalog.Done
}
