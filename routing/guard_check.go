package routing

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// Request is one bucket of a request. Count is the bucket count with which the bucket id was computed, 0 if the caller
// sent none.
type Request struct {
	Bucket TableBucket
	Count  int32
}

// Check returns the code for one bucket, checked in this order:
//
//	ErrTableNotExist          the table was dropped
//	ErrPartitionNotExists     the partition was dropped
//	ErrUnknownTableOrBucket   not on this server, or not known
//	ErrNotLeaderOrFollower    not led by this server
//	ErrStaleMetadata          routed with another count, unless the table has no bucket key
//	Done
//
// A request without a count passes only while the table's layout epoch is 0; an unknown epoch counts as above 0. It
// allocates nothing.
func (g *Guard) Check(r Request) catalog.Code {
	g.mu.RLock()
	defer g.mu.RUnlock()
	var c guardCursor
	return c.check(&g.guardState, &r)
}

// guardCursor caches the partition of the last check, because the buckets of a request are mostly in one partition.
type guardCursor struct {
	key         guardKey
	found       *guardPartition
	uncounted   bool // requests without a count pass: the table's layout epoch is 0
	keyless     bool // requests with any count pass: the table has no bucket key
	initialised bool
}

func (c *guardCursor) check(s *guardState, r *Request) catalog.Code {
	if k := (guardKey{r.Bucket.Table, r.Bucket.Partition}); !c.initialised || c.key != k {
		if !c.initialised || c.key.table != k.table {
			t, known := s.tables[k.table]
			c.uncounted, c.keyless = known && t.epoch == 0, t.keyless
		}
		c.key, c.found, c.initialised = k, s.partitions[k], true
	}
	p := c.found
	if p == nil {
		return s.absent(c.key)
	}
	if uint(r.Bucket.Bucket) >= uint(len(p.buckets)) {
		return catalog.ErrUnknownTableOrBucket
	}
	switch b := &p.buckets[r.Bucket.Bucket]; {
	case !b.here:
		return catalog.ErrUnknownTableOrBucket
	case !b.leading:
		return catalog.ErrNotLeaderOrFollower
	case r.Count == p.count, r.Count == 0 && c.uncounted, c.keyless:
		return catalog.Done
	}
	return catalog.ErrStaleMetadata
}

func (s *guardState) absent(k guardKey) catalog.Code {
	switch {
	case s.goneTables.has(k.table):
		return catalog.ErrTableNotExist
	case k.partition != NoPartition && s.goneParts.has(k.partition):
		return catalog.ErrPartitionNotExists
	default:
		return catalog.ErrUnknownTableOrBucket
	}
}

// Refusals are the decisions on the buckets of a request, at least one of which was refused. All come from the same
// state of the guard.
type Refusals struct {
	// Codes has one code per bucket of the request, in the same order. Buckets with Done may be executed.
	Codes []catalog.Code
	errs  []error
}

// Err returns the error of one bucket of the request: nil, a *StaleError or a *catalog.Error.
func (r *Refusals) Err(i int) error { return r.errs[i] }

// CheckEach decides on every bucket of a request separately: accepted buckets may be executed. If all are accepted it
// returns nil, without allocating.
func (g *Guard) CheckEach(list []Request) *Refusals {
	g.mu.RLock()
	defer g.mu.RUnlock()
	s := &g.guardState
	var c guardCursor
	for i := range list {
		if c.check(s, &list[i]) != catalog.Done {
			out := &Refusals{Codes: make([]catalog.Code, len(list)), errs: make([]error, len(list))}
			for j := range list {
				out.Codes[j] = c.check(s, &list[j])
				out.errs[j] = s.refusal(&list[j], out.Codes[j])
			}
			return out
		}
	}
	return nil
}

// CheckWhole is for requests that fail as a whole, such as requests for one bucket or with one count for all
// buckets. It returns the first refusal, a *StaleError or a *catalog.Error.
func (g *Guard) CheckWhole(list []Request) error {
	g.mu.RLock()
	defer g.mu.RUnlock()
	s := &g.guardState
	var c guardCursor
	for i := range list {
		if code := c.check(s, &list[i]); code != catalog.Done {
			return s.refusal(&list[i], code)
		}
	}
	return nil
}

// StaleError is the refusal of a stale route, with the current bucket count and epoch. It
// unwraps to catalog.ErrStaleMetadata.
type StaleError struct {
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	Bucket      TableBucket
	// Table is the path and Partition the name; empty if they are not known.
	Table, Partition string
	// Sent is the count in the request, Count the partition's count, Epoch the table's layout epoch.
	Sent, Count int32
	Epoch       catalog.Epoch
}

// Error names both counts.
func (e *StaleError) Error() string {
	if e.Sent == 0 {
		return fmt.Sprintf("STALE_METADATA: %s was routed without a bucket count, it is %d (layout epoch %d)", e.Bucket, e.Count, e.Epoch)
	}
	return fmt.Sprintf("STALE_METADATA: %s was routed with %d buckets, there are %d (layout epoch %d)", e.Bucket, e.Sent, e.Count, e.Epoch)
}

// Unwrap returns catalog.ErrStaleMetadata.
func (e *StaleError) Unwrap() error { return catalog.ErrStaleMetadata }

func (s *guardState) refusal(r *Request, c catalog.Code) error {
	id := r.Bucket.Table
	switch c {
	case catalog.Done:
		return nil
	case catalog.ErrStaleMetadata:
		e := &StaleError{Incarnation: s.incarnation, Revision: s.revision, Bucket: r.Bucket, Sent: r.Count, Epoch: s.tables[id].epoch}
		if p := s.partitions[guardKey{id, r.Bucket.Partition}]; p != nil {
			e.Count, e.Table, e.Partition = p.count, p.path, p.name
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
