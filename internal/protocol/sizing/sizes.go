package sizing

import (
	"maps"
	"math"
	"math/bits"
	"slices"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// Unknown is the size of a bucket for which there is no valid report, and of any sum that includes one.
const Unknown int64 = -1

// Report has the sizes that have changed on one tablet server.
type Report struct {
	Lease catalog.Lease
	// Sequence increases with each report of a registration, so that a late one cannot overwrite a newer one.
	Sequence uint64
	Buckets  []BucketSize
}

// BucketSize is what the leader of a bucket has measured. Bytes may be Unknown.
type BucketSize struct {
	Bucket      catalog.BucketRef
	LeaderEpoch catalog.LeaderEpoch
	Bytes       int64
}

// Sizes has the last reported size of each bucket, in about 2 bytes per bucket and 6 per partition. The zero value is
// empty. It is safe for concurrent use.
//
// A size is known only while its bucket's leader is a server that reports. Such a server sends every size when it starts
// to lead, as unknown if it has not opened the bucket, so what a silent or replaced server has left is either overwritten
// or ignored.
type Sizes struct {
	mu        sync.RWMutex
	pages     map[pageKey]*page
	objects   int // the number of tables and partitions in the pages
	reporters map[catalog.ServerID]reporter
}

// reporter is the last report of a server.
type reporter struct {
	incarnation catalog.ServerIncarnation
	sequence    uint64
}

// pageSlots is the number of consecutive IDs that share a page. A map entry for each would take more memory than their
// sizes do.
const pageSlots = 32

type pageKey struct {
	isPartition bool
	firstID     uint64
}

// page has the buckets of slot i in sizes[starts[i]:starts[i+1]].
type page struct {
	starts [pageSlots + 1]uint32
	sizes  []packedSize
}

func locate(o catalog.ObjectRef) (key pageKey, slot int) {
	id := uint64(o.Table)
	if o.Partition.Set {
		id = uint64(o.Partition.V)
	}
	return pageKey{isPartition: o.Partition.Set, firstID: id - id%pageSlots}, int(id % pageSlots)
}

// buckets returns the sizes in a slot. The receiver may be nil.
func (p *page) buckets(slot int) []packedSize {
	if p == nil {
		return nil
	}
	return p.sizes[p.starts[slot]:p.starts[slot+1]]
}

// reset gives a slot the given number of buckets, whose sizes are unknown.
func (p *page) reset(slot, count int) {
	growth := count - len(p.buckets(slot))
	p.sizes = slices.Concat(p.sizes[:p.starts[slot]], make([]packedSize, count), p.sizes[p.starts[slot+1]:])
	for i := slot + 1; i < len(p.starts); i++ {
		p.starts[i] = uint32(int(p.starts[i]) + growth)
	}
}

// packedSize is a floating-point number with significantBits, plus 1. The zero value is Unknown. Sizes up to 2 KiB are
// exact, and others are within 0.05%.
type packedSize uint16

const (
	maxBytes        = 1 << 62
	significantBits = 11
	// valuesPerExponent omits the leading bit, which is always set.
	valuesPerExponent = 1 << (significantBits - 1)
)

func pack(bytes int64) packedSize {
	if bytes < 0 {
		return 0
	}

	bytes = min(bytes, maxBytes)
	exponent := max(0, bits.Len64(uint64(bytes))-significantBits)
	half := int64(1) << exponent >> 1
	significand := (bytes + half) >> exponent
	return packedSize(1 + int64(exponent)*valuesPerExponent + significand)
}

func (p packedSize) bytes() int64 {
	if p == 0 {
		return Unknown
	}

	value := int64(p) - 1
	exponent := max(0, value/valuesPerExponent-1)
	return (value - exponent*valuesPerExponent) << exponent
}

// Record stores a report, except for the buckets that its server does not lead in the given epochs. It returns false if
// the report is obsolete. The state must be at least as recent as what the server knew.
func (s *Sizes) Record(st *state.State, r Report) bool {
	server, ok := st.Server(r.Lease.ID)
	if !ok || server.Incarnation != r.Lease.Incarnation {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	last := s.reporters[server.ID]
	if last.incarnation == server.Incarnation && last.sequence >= r.Sequence {
		return false
	}
	if s.pages == nil {
		s.pages = map[pageKey]*page{}
		s.reporters = map[catalog.ServerID]reporter{}
	}
	s.reporters[server.ID] = reporter{incarnation: server.Incarnation, sequence: r.Sequence}

	for _, b := range r.Buckets {
		placement := st.Placement(b.Bucket.Object())
		index := int(b.Bucket.Bucket)
		if index < 0 || index >= placement.Len() {
			continue
		}
		if leader, epoch := placement.Leader(index); leader == server.ID && epoch == b.LeaderEpoch {
			s.ensureObject(b.Bucket.Object(), placement.Len())[index] = pack(b.Bytes)
		}
	}
	return true
}

// ensureObject returns the sizes of a table or partition, whose count never changes. The caller must hold s.mu.
func (s *Sizes) ensureObject(o catalog.ObjectRef, count int) []packedSize {
	key, slot := locate(o)
	p := s.pages[key]
	if p == nil {
		p = &page{}
		s.pages[key] = p
	}

	if len(p.buckets(slot)) == 0 {
		p.reset(slot, count)
		s.objects++
	}
	return p.buckets(slot)
}

// Prune forgets dropped tables and partitions, once the sizes of more objects are stored than exist.
func (s *Sizes) Prune(current func() *state.State) {
	counts := current().Counts()

	s.mu.RLock()
	var keys []pageKey
	if s.objects > counts.Tables+counts.Partitions {
		keys = slices.Collect(maps.Keys(s.pages))
	}
	s.mu.RUnlock()

	for _, key := range keys {
		s.prunePage(current, key)
	}
}

func (s *Sizes) prunePage(current func() *state.State, key pageKey) {
	s.mu.Lock()
	defer s.mu.Unlock()

	st := current() // an earlier state could lack an object that was just recorded
	p := s.pages[key]
	for slot := range pageSlots {
		if len(p.buckets(slot)) > 0 && !exists(st, key, slot) {
			p.reset(slot, 0)
			s.objects--
		}
	}
	if p != nil && len(p.sizes) == 0 {
		delete(s.pages, key)
	}
}

func exists(st *state.State, key pageKey, slot int) bool {
	id := key.firstID + uint64(slot)
	if key.isPartition {
		_, ok := st.PartitionByID(catalog.PartitionID(id))
		return ok
	}
	_, ok := st.TableByID(catalog.TableID(id))
	return ok
}

// View reads the sizes of the buckets in one state. It is not safe for concurrent use.
type View struct {
	state       *state.State
	sizes       *Sizes
	isReporting map[catalog.ServerID]bool
	buffer      []int64
}

// View returns the sizes that are known in a state.
func (s *Sizes) View(st *state.State) *View {
	s.mu.RLock()
	defer s.mu.RUnlock()

	v := &View{state: st, sizes: s, isReporting: map[catalog.ServerID]bool{}}
	for id, last := range s.reporters {
		if server, ok := st.Server(id); ok && server.Live && server.Incarnation == last.incarnation {
			v.isReporting[id] = true
		}
	}
	return v
}

// State returns the state that v belongs to.
func (v *View) State() *state.State { return v.state }

// IsEmpty reports whether no live server has reported, so that all sizes are unknown.
func (v *View) IsEmpty() bool { return len(v.isReporting) == 0 }

// Buckets returns the size of each bucket of a table or partition, or none if it has no replicas. The result is valid until
// the next call on v.
func (v *View) Buckets(o catalog.ObjectRef) []int64 { return v.read(o, v.state.Placement(o)) }

func (v *View) read(o catalog.ObjectRef, placement *catalog.Placement) []int64 {
	v.sizes.mu.RLock()
	defer v.sizes.mu.RUnlock()

	key, slot := locate(o)
	stored := v.sizes.pages[key].buckets(slot)
	v.buffer = v.buffer[:0]
	for i := range placement.Len() {
		bytes := Unknown
		if leader, _ := placement.Leader(i); len(stored) > 0 && v.isReporting[leader] {
			bytes = stored[i].bytes()
		}
		v.buffer = append(v.buffer, bytes)
	}
	return v.buffer
}

// Sum returns the total of some sizes. It is Unknown if any of them is, or if there are none.
func Sum(sizes []int64) int64 {
	if len(sizes) == 0 || slices.Contains(sizes, Unknown) {
		return Unknown
	}

	var total int64
	for _, bytes := range sizes {
		total = add(total, bytes)
	}
	return total
}

// add adds two known sizes without overflowing.
func add(a, b int64) int64 { return a + min(b, math.MaxInt64-a) }

// Totals sums up the buckets of a table that have replicas.
type Totals struct {
	// KnownBuckets have KnownBytes together, and the largest of them has LargestBytes.
	KnownBuckets, UnknownBuckets int64
	KnownBytes, LargestBytes     int64
}

// Totals visits all buckets of a table.
func (v *View) Totals(t *catalog.Table) (totals Totals) {
	for o := range v.objects(t) {
		for _, bytes := range v.read(o.ref(), o.placement()) {
			if bytes == Unknown {
				totals.UnknownBuckets++
				continue
			}
			totals.KnownBuckets++
			totals.KnownBytes = add(totals.KnownBytes, bytes)
			totals.LargestBytes = max(totals.LargestBytes, bytes)
		}
	}
	return totals
}

// ServerSize is the sum of the known sizes of the buckets that have a replica on a tablet server.
type ServerSize struct {
	Server catalog.ServerID
	Bytes  int64
}

// Servers visits all buckets, and returns the servers for which any size is known, in ID order.
func (v *View) Servers() (list []ServerSize) {
	if v.IsEmpty() {
		return nil
	}

	totals := map[catalog.ServerID]int64{}
	space := make([]catalog.ServerID, 0, 16)
	for t := range v.state.Tables("") {
		for o := range v.objects(t) {
			placement := o.placement()
			for i, bytes := range v.read(o.ref(), placement) {
				if bytes == Unknown {
					continue
				}
				for _, id := range placement.Unpack(i, space).Replicas {
					totals[id] = add(totals[id], bytes)
				}
			}
		}
	}

	for _, id := range slices.Sorted(maps.Keys(totals)) {
		list = append(list, ServerSize{Server: id, Bytes: totals[id]})
	}
	return list
}
