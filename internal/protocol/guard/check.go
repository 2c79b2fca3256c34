package guard

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Check validates a request for one bucket and returns the first code that applies:
//
//	ErrTableNotExist          the table was dropped
//	ErrPartitionNotExists     the partition was dropped
//	ErrUnknownTableOrBucket   the bucket is unknown or not hosted on this server
//	ErrNotLeaderOrFollower    this server is not the bucket's leader
//	ErrStaleMetadata          the bucket count is wrong (only for tables with a bucket key)
//	Done                      the request may be executed
//
// A request without a count is only accepted if the table's layout epoch is known to be 0. Check
// does not allocate.
func (g *Guard) Check(r routing.Request) catalog.Code {
	g.mu.RLock()
	defer g.mu.RUnlock()
	var c guardCursor
	return c.check(&g.guardState, &r)
}

// guardCursor caches the most recently checked partition, because the buckets of a request usually
// belong to the same partition.
type guardCursor struct {
	key           guardKey
	partition     *guardPartition
	countOptional bool // set if the table's layout epoch is 0, so that requests need no bucket count
	keyless       bool // set if the table has no bucket key, so that any bucket count is accepted
	initialized   bool
}

func (c *guardCursor) check(s *guardState, r *routing.Request) catalog.Code {
	if k := keyOf(r.Bucket); !c.initialized || c.key != k {
		if !c.initialized || c.key.table != k.table {
			t, known := s.tables[k.table]
			c.countOptional = known && t.epoch == 0
			c.keyless = t.keyless
		}
		c.key = k
		c.partition = s.partitions[k.table][k.partition]
		c.initialized = true
	}

	p := c.partition
	if p == nil {
		return s.explainAbsence(c.key)
	}
	if uint(r.Bucket.Bucket) >= uint(len(p.buckets)) {
		return catalog.ErrUnknownTableOrBucket
	}

	switch b := &p.buckets[r.Bucket.Bucket]; {
	case !b.hosted:
		return catalog.ErrUnknownTableOrBucket
	case !b.leading:
		return catalog.ErrNotLeaderOrFollower
	case r.Count == p.count, r.Count == 0 && c.countOptional, c.keyless:
		return catalog.Done
	}
	return catalog.ErrStaleMetadata
}

func (s *guardState) explainAbsence(k guardKey) catalog.Code {
	switch {
	case s.droppedTables.has(k.table):
		return catalog.ErrTableNotExist
	case s.isPartitionDropped(k.partition):
		return catalog.ErrPartitionNotExists
	default:
		return catalog.ErrUnknownTableOrBucket
	}
}

// CheckWhole checks a request that succeeds or fails as a whole. Examples are a request for a
// single bucket, and a request with one bucket count for all its buckets. It returns the first
// rejection as a *StaleError or a *catalog.Error.
func (g *Guard) CheckWhole(list []routing.Request) error {
	g.mu.RLock()
	defer g.mu.RUnlock()
	s := &g.guardState
	var c guardCursor
	for i := range list {
		if code := c.check(s, &list[i]); code != catalog.Done {
			return s.rejection(&list[i], code)
		}
	}
	return nil
}

func (s *guardState) rejection(r *routing.Request, c catalog.Code) error {
	id := r.Bucket.Table
	switch c {
	case catalog.Done:
		return nil
	case catalog.ErrStaleMetadata:
		e := &routing.StaleError{
			Incarnation: s.incarnation, Revision: s.revision, Bucket: r.Bucket, Sent: r.Count, Epoch: s.tables[id].epoch,
		}
		if p := s.partitions[r.Bucket.Table][r.Bucket.Partition]; p != nil {
			e.Count = p.count
			e.Table = p.path
			e.Partition = p.name
		}
		return e
	case catalog.ErrNotLeaderOrFollower:
		return &catalog.Error{Code: c, Message: r.Bucket.String() + " is not led by this server"}
	case catalog.ErrTableNotExist, catalog.ErrPartitionNotExists:
		return &catalog.Error{Code: c, Message: r.Bucket.String() + " was dropped"}
	default:
		return &catalog.Error{Code: c, Message: r.Bucket.String() + " is not on this server"}
	}
}

// CheckHistorical validates a lookup in a dropped partition that was sent to a bucket of the
// historical partition. It first applies Check to r, and then returns one of these codes:
//
//	ErrStaleMetadata          the dropped partition's bucket count is wrong or missing
//	ErrUnknownTableOrBucket   the feed has not yet reported the dropped partition
//	Done                      the lookup may be executed
//
// While the table's layout epoch is 0, all of its partitions have had the same count. The guard
// then also accepts requests without a count and requests for partitions that it does not know.
func (g *Guard) CheckHistorical(r routing.Request, past routing.PastBucket) catalog.Code {
	g.mu.RLock()
	defer g.mu.RUnlock()

	var c guardCursor
	if code := c.check(&g.guardState, &r); code != catalog.Done {
		return code
	}

	known := g.past[r.Bucket.Table][past.Partition]
	inRange := past.Bucket >= 0 && past.Bucket < past.Count
	mapsToThisBucket := past.Bucket%c.partition.count == r.Bucket.Bucket
	wrongCount := known != 0 && known != past.Count
	switch {
	case past.Count == 0 && c.countOptional:
		return catalog.Done
	case !inRange || !mapsToThisBucket || wrongCount:
		return catalog.ErrStaleMetadata
	case known == 0 && !c.countOptional:
		return catalog.ErrUnknownTableOrBucket
	}
	return catalog.Done
}
