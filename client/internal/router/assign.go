package router

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/routing"
)

// assignerLimit is the maximum number of partitions that assigners tracks. Eviction is harmless: an
// evicted partition restarts at a random bucket.
var assignerLimit = knob.New("client.assignerLimit", 100_000, 1)

// recheckInterval is how often a partition is refreshed while it receives rows and has buckets that
// are not writable. No row is sent to those buckets, so no response would report their recovery.
const recheckInterval = time.Second

// assigners chooses a bucket for each row of a table that has no bucket key. It keeps separate state
// for each partition, and adapts it when the partition's metadata is refreshed.
//
// assigners is safe for concurrent use.
type assigners struct {
	roundRobin bool                   // if false, Bucket uses a bucket until NewBatch is called
	refresh    func(partition string) // starts a refresh; called with mu held, so it must not wait
	mu         struct {
		sync.Mutex
		random *rand.Rand
		byID   map[catalog.PartitionID]*assigner
	}
}

// assigner is the state of one partition.
type assigner struct {
	partition *routing.LayoutPartition
	available []int32   // the buckets to choose from; not empty
	recheckAt time.Time // zero if all buckets are writable
	next      uint32    // round-robin counter
	current   int32     // the sticky bucket, or noBucket
}

const noBucket = -1

// newAssigners returns an assigners whose random choices are determined by seed.
func newAssigners(roundRobin bool, seed uint64, refresh func(partition string)) *assigners {
	a := &assigners{roundRobin: roundRobin, refresh: refresh}
	a.mu.random = rand.New(rand.NewPCG(seed, seed))
	a.mu.byID = map[catalog.PartitionID]*assigner{}
	return a
}

// Bucket returns the bucket for the next row of partition p, in the range [0, p.Count). It returns
// p.Err if that is set, and an error if the partition has no buckets.
func (a *assigners) Bucket(p *routing.LayoutPartition) (int32, error) {
	if a.roundRobin {
		return a.Next(p)
	}
	if err := checkAssignable(p); err != nil {
		return 0, err
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	s := a.assignerFor(p)
	if s.current == noBucket {
		s.current = s.pick(a.mu.random, noBucket)
	}
	return s.current, nil
}

// Next is like Bucket, but always uses the buckets in turn.
func (a *assigners) Next(p *routing.LayoutPartition) (int32, error) {
	if err := checkAssignable(p); err != nil {
		return 0, err
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	s := a.assignerFor(p)
	s.next = (s.next + 1) % uint32(len(s.available))
	return s.available[s.next], nil
}

// Other returns the bucket for a row that the given bucket has rejected. It returns that bucket
// only if no other is available. The partition must have a known bucket count.
func (a *assigners) Other(p *routing.LayoutPartition, rejected int32) int32 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.assignerFor(p).pick(a.mu.random, rejected)
}

func checkAssignable(p *routing.LayoutPartition) error {
	if p.Err != nil {
		return p.Err
	}
	if p.Count < 1 {
		return fmt.Errorf("partition %d has %d buckets, want at least 1", p.ID, p.Count)
	}
	return nil
}

// NewBatch signals that the batch for the given bucket is full. In sticky mode, later rows of the
// partition go to another bucket. NewBatch has no effect if there is no other bucket, or if a
// concurrent caller has already switched buckets.
func (a *assigners) NewBatch(p *routing.LayoutPartition, full int32) {
	if checkAssignable(p) != nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	s := a.assignerFor(p)
	if !a.roundRobin && s.current == full {
		s.current = s.pick(a.mu.random, full)
	}
}

// Forget drops the state of a partition.
func (a *assigners) Forget(id catalog.PartitionID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.mu.byID, id)
}

// assignerFor returns the assigner for p, and starts a refresh of p if one is due.
func (a *assigners) assignerFor(p *routing.LayoutPartition) *assigner {
	s := a.mu.byID[p.ID]
	if s == nil {
		if len(a.mu.byID) >= assignerLimit.Get() {
			clear(a.mu.byID)
		}
		s = &assigner{current: noBucket, next: a.mu.random.Uint32()}
		a.mu.byID[p.ID] = s
	}
	if s.partition != p {
		s.update(p)
	}

	recheckIsDue := !s.recheckAt.IsZero() && !time.Now().Before(s.recheckAt)
	if recheckIsDue {
		s.recheckAt = time.Now().Add(recheckInterval)
		a.refresh(p.Name)
	}
	return s
}

// update adopts new metadata. It keeps the position, so that a refresh does not skew the spread.
func (s *assigner) update(p *routing.LayoutPartition) {
	s.partition = p
	s.available = bucketsWhere(p, p.Writable)
	s.recheckAt = time.Time{}
	if len(s.available) < int(p.Count) {
		s.recheckAt = time.Now().Add(recheckInterval)
	}

	// If no bucket is writable, the row waits at one that is likely to recover first.
	if len(s.available) == 0 {
		s.available = bucketsWhere(p, func(bucket int32) bool {
			_, hasLeader := p.Leader(bucket)
			return hasLeader
		})
	}
	if len(s.available) == 0 {
		s.available = bucketsWhere(p, func(int32) bool { return true })
	}

	if !slices.Contains(s.available, s.current) {
		s.current = noBucket
	}
}

func bucketsWhere(p *routing.LayoutPartition, matches func(bucket int32) bool) (buckets []int32) {
	for bucket := range p.Count {
		if matches(bucket) {
			buckets = append(buckets, bucket)
		}
	}
	return buckets
}

// pick returns a random available bucket, other than avoid if possible.
func (s *assigner) pick(r *rand.Rand, avoid int32) int32 {
	for {
		bucket := s.available[r.IntN(len(s.available))]
		if bucket != avoid || len(s.available) == 1 {
			return bucket
		}
	}
}
