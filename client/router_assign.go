package client

import (
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/routing"
)

// assignerLimit is the maximum number of partitions that assigners tracks. Eviction is harmless: an
// evicted partition restarts at a random bucket.
var assignerLimit = knob.New("client.assignerLimit", 100_000, 1)

// assigners chooses a bucket for each row of a table that has no bucket key. It skips buckets
// without a leader, unless no bucket has a leader. It keeps separate state for each partition. When
// a partition's metadata is refreshed, its state is reset, because the leaders may have changed.
//
// assigners is safe for concurrent use.
type assigners struct {
	roundRobin bool // if false, a bucket is used until NewBatch is called
	mu         struct {
		sync.Mutex
		random *rand.Rand
		byID   map[catalog.PartitionID]*assigner
	}
}

// assigner is the state of one partition.
type assigner struct {
	partition *routing.LayoutPartition
	available []int32 // the buckets that have a leader; may be empty
	next      uint32  // round-robin counter
	current   int32   // the sticky bucket, or -1 before the first row
}

// newAssigners returns an assigners whose random choices are determined by seed.
func newAssigners(roundRobin bool, seed uint64) *assigners {
	a := &assigners{roundRobin: roundRobin}
	a.mu.random = rand.New(rand.NewPCG(seed, seed))
	a.mu.byID = map[catalog.PartitionID]*assigner{}
	return a
}

// Bucket returns the bucket for the next row of partition p, in the range [0, p.Count). It returns
// p.Err if that is set, and an error if the partition has no buckets.
func (a *assigners) Bucket(p *routing.LayoutPartition) (int32, error) {
	if p.Err != nil {
		return 0, p.Err
	}
	if p.Count < 1 {
		return 0, fmt.Errorf("partition %d has %d buckets, want at least 1", p.ID, p.Count)
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	s := a.assignerFor(p)
	if a.roundRobin {
		s.next = (s.next + 1) & 0x7fffffff
		if n := uint32(len(s.available)); n > 0 {
			return s.available[s.next%n], nil
		}
		return int32(s.next % uint32(p.Count)), nil
	}
	if s.current < 0 {
		s.current = s.pick(a.mu.random)
	}
	return s.current, nil
}

// NewBatch signals that the batch for the given bucket is full. In sticky mode, later rows of the
// partition go to another bucket. NewBatch has no effect if there is no other bucket, or if a
// concurrent caller has already switched buckets.
func (a *assigners) NewBatch(p *routing.LayoutPartition, full int32) {
	if p.Err != nil || p.Count < 1 {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	s := a.assignerFor(p)
	if !a.roundRobin && s.current == full {
		s.current = s.pick(a.mu.random)
	}
}

// Forget drops the state of a partition.
func (a *assigners) Forget(id catalog.PartitionID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.mu.byID, id)
}

// assignerFor returns the assigner for p. It creates a new assigner if p is new or its metadata
// was refreshed.
func (a *assigners) assignerFor(p *routing.LayoutPartition) *assigner {
	if s := a.mu.byID[p.ID]; s != nil && s.partition == p {
		return s
	}
	if len(a.mu.byID) >= assignerLimit.Get() {
		clear(a.mu.byID)
	}

	s := &assigner{partition: p, current: -1, next: a.mu.random.Uint32()}
	for b := range p.Count {
		if _, ok := p.Leader(b); ok {
			s.available = append(s.available, b)
		}
	}

	a.mu.byID[p.ID] = s
	return s
}

// pick returns a random bucket, avoiding the current one if possible.
func (s *assigner) pick(r *rand.Rand) int32 {
	n := int32(len(s.available))
	if n == 0 {
		n = s.partition.Count
	}

	for {
		b := r.Int32N(n)
		if len(s.available) > 0 {
			b = s.available[b]
		}
		if b != s.current || n == 1 {
			return b
		}
	}
}
