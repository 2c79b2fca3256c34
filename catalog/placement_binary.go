package catalog

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
)

// Placement records which tablet servers host the buckets of a table or partition, and which server
// leads each bucket. It is immutable. Placements that were built from the same buckets are equal as values.
//
// A state can have tens of millions of buckets, so they are stored packed, in about 15 bytes each.
type Placement struct {
	// data starts with an index: for each bucket except the first, the bucket's offset in
	// data as a little-endian uint32. The buckets follow, as encoded by Bucket.appendBinary.
	data              string
	buckets, replicas int32
}

// Bucket is one bucket of a placement.
type Bucket struct {
	BucketState
	// Replicas lists the servers assigned to the bucket, starting with the preferred leader.
	Replicas []ServerID
}

// Flags of a packed bucket.
const (
	flagReady  = 1 << iota
	flagOwnISR // the ISR differs from the replicas
	flagOwnMin // MinISR is not a majority of the replicas
	flagMoved  // AssignmentEpoch is not 0
	flagYield
	flagRecovery // Eligible, Suspect, Recovery or Logs is set
	flagDegraded
	flagLoss // LossEpoch is not 0
)

const (
	// minBucketBytes is the smallest size of a packed bucket, and indexBytes is the size of its
	// index entry.
	minBucketBytes = 7
	indexBytes     = 4
	// usualBucketBytes is enough for most buckets, including the index entry.
	usualBucketBytes = 20
	// A placement of up to stackBytes bytes is built, and a bucket that lists up to stackServers
	// servers is scanned, without a temporary allocation.
	stackBytes   = 512
	stackServers = 16
)

var errInvalidPlacement = errors.New("invalid placement")

// NewPlacement returns a placement that contains a copy of the given buckets.
func NewPlacement(buckets []Bucket) *Placement {
	p := new(Placement)
	p.Pack(len(buckets), func(i int) Bucket { return buckets[i] })
	return p
}

// Pack initializes p with n buckets. It must not be called on a placement that is in use.
//
// Unstable: only Stave's own packages may use this method.
func (p *Placement) Pack(n int, bucket func(i int) Bucket) {
	buf := newPacked(slices.Grow(make([]byte, 0, stackBytes), n*usualBucketBytes), n)
	replicas := 0
	for i := range n {
		b := bucket(i)
		startPacked(buf, i)
		buf = b.appendBinary(buf)
		replicas += len(b.Replicas)
	}
	*p = Placement{data: string(buf), buckets: int32(n), replicas: int32(replicas)}
}

// newPacked appends the empty index of n buckets to an empty buffer.
func newPacked(buf []byte, n int) []byte {
	return append(buf, make([]byte, indexBytes*max(0, n-1))...)
}

// startPacked records in the index that bucket i starts at the end of buf.
func startPacked(buf []byte, i int) {
	if i > 0 {
		binary.LittleEndian.PutUint32(buf[indexBytes*(i-1):], uint32(len(buf)))
	}
}

// BucketEdit is the new value of one bucket of a placement.
//
// Unstable: only Stave's own packages may use this type.
type BucketEdit struct {
	ID BucketID
	Bucket
}

// With returns a copy of p in which some buckets are replaced. It sorts the edits in place. If a
// bucket has several edits, the last one applies.
//
// Unstable: only Stave's own packages may use this method.
func (p *Placement) With(edits []BucketEdit) *Placement {
	slices.SortStableFunc(edits, func(a, b BucketEdit) int { return cmp.Compare(a.ID, b.ID) })
	q := *p
	buf := newPacked(slices.Grow(make([]byte, 0, stackBytes), len(p.data)+len(p.data)/4), p.Len())
	var space [stackServers]ServerID
	for i := range p.Len() {
		startPacked(buf, i)
		if len(edits) == 0 || int(edits[0].ID) != i {
			buf = append(buf, p.packed(i)...)
			continue
		}
		for len(edits) > 1 && edits[1].ID == edits[0].ID {
			edits = edits[1:]
		}
		q.replicas += int32(len(edits[0].Replicas) - len(p.Unpack(i, space[:0]).Replicas))
		buf = edits[0].appendBinary(buf)
		edits = edits[1:]
	}

	q.data = string(buf)
	return &q
}

// Len returns the number of buckets. It returns 0 if p is nil.
func (p *Placement) Len() int {
	if p == nil {
		return 0
	}
	return int(p.buckets)
}

// ReplicaCount returns the total number of replicas of all buckets. It returns 0 if p is nil.
func (p *Placement) ReplicaCount() int {
	if p == nil {
		return 0
	}
	return int(p.replicas)
}

// Bucket returns a copy of bucket i, in constant time. Its ISR and Replicas may share memory with
// each other. Like Leader and Hosts, Bucket panics unless 0 <= i < Len().
func (p *Placement) Bucket(i int) Bucket {
	// Each listed server adds at least one byte to minBucketBytes, so this capacity is enough.
	return p.Unpack(i, make([]ServerID, 0, len(p.packed(i))-minBucketBytes))
}

// Buckets returns an iterator over the IDs and copies of the buckets. p may be nil.
func (p *Placement) Buckets() iter.Seq2[int, Bucket] {
	return func(yield func(int, Bucket) bool) {
		for i := range p.Len() {
			if !yield(i, p.Bucket(i)) {
				return
			}
		}
	}
}

// Leader returns the leader of bucket i, which may be NoServer, and the leader epoch. It does not
// allocate.
func (p *Placement) Leader(i int) (ServerID, LeaderEpoch) {
	r := p.packed(i)[1:]
	leader := ServerID(r.readNumber())
	epoch := LeaderEpoch(r.readNumber())
	return leader, epoch
}

// Hosts reports whether the server has a replica of bucket i.
func (p *Placement) Hosts(i int, server ServerID) bool {
	for replicas := p.packedReplicas(i); replicas != ""; {
		if ServerID(replicas.readNumber()) == server {
			return true
		}
	}
	return false
}

// HostsAny reports whether the server has a replica of any bucket. p may be nil.
func (p *Placement) HostsAny(server ServerID) bool {
	// Every feed asks this for every changed row, and most can tell without decoding the buckets.
	var id [binary.MaxVarintLen32]byte
	if p == nil || !strings.Contains(p.data, string(binary.AppendVarint(id[:0], int64(server)))) {
		return false
	}
	for i := range p.Len() {
		if p.Hosts(i, server) {
			return true
		}
	}
	return false
}

// Equal reports whether two placements have the same buckets. Either may be nil.
func (p *Placement) Equal(q *Placement) bool {
	if p == q {
		return true
	}
	return p != nil && q != nil && *p == *q
}

// SameBucket reports whether both placements have bucket i, and it is equal. Either may be nil.
//
// Unstable: only Stave's own packages may use this method.
func (p *Placement) SameBucket(q *Placement, i int) bool {
	return i < p.Len() && i < q.Len() && p.packed(i) == q.packed(i)
}

// PackedBucket returns the in-memory form of bucket i, which is equal for equal buckets.
//
// Unstable: only Stave's own packages may use this method.
func (p *Placement) PackedBucket(i int) string { return string(p.packed(i)) }

// Replicas returns an iterator over the replicas of bucket i.
//
// Unstable: only Stave's own packages may use this method.
func (p *Placement) Replicas(i int) iter.Seq[ServerID] {
	return func(yield func(ServerID) bool) {
		for replicas := p.packedReplicas(i); replicas != ""; {
			if !yield(ServerID(replicas.readNumber())) {
				return
			}
		}
	}
}

// SameReplicas reports whether two placements have the same replica lists. Either may be nil.
//
// Unstable: only Stave's own packages may use this method.
func (p *Placement) SameReplicas(q *Placement) bool {
	if p.Len() != q.Len() {
		return false
	}
	for i := range p.Len() {
		if !p.SameBucket(q, i) && p.packedReplicas(i) != q.packedReplicas(i) {
			return false
		}
	}
	return true
}

// Packed returns the in-memory form of the buckets, for hashing and accounting.
//
// Unstable: only Stave's own packages may use this method.
func (p *Placement) Packed() string { return p.data }

// Servers is an iterator over the replicas of all buckets. p may be nil.
func (p *Placement) Servers(yield func(ServerID) bool) {
	for i := range p.Len() {
		for id := range p.Replicas(i) {
			if !yield(id) {
				return
			}
		}
	}
}

// packed returns the encoding of bucket i.
func (p *Placement) packed(i int) varints {
	n := p.Len()
	if i < 0 || i >= n {
		panic(fmt.Sprintf("bucket %d of a placement with %d buckets", i, n))
	}

	from := indexBytes * (n - 1)
	to := len(p.data)
	if i > 0 {
		from = p.offset(i)
	}
	if i < n-1 {
		to = p.offset(i + 1)
	}
	return varints(p.data[from:to])
}

// packedReplicas returns the encoded IDs of the replicas of bucket i.
func (p *Placement) packedReplicas(i int) varints {
	r := p.packed(i)[1:]
	r = r[r.sizeOf(4):] // the leader and three epochs
	count := int(r.readNumber())
	return r[:r.sizeOf(count)]
}

func (p *Placement) offset(i int) int {
	return int(binary.LittleEndian.Uint32([]byte(p.data[indexBytes*(i-1) : indexBytes*i])))
}

// Unpack returns bucket i. Its server lists are stored in space, which must be empty, if they fit
// its capacity.
//
// Unstable: only Stave's own packages may use this method.
func (p *Placement) Unpack(i int, space []ServerID) (b Bucket) {
	r := p.packed(i)
	flags := r[0]
	r = r[1:]
	b.Ready = flags&flagReady != 0
	b.Leader = ServerID(r.readNumber())
	b.LeaderEpoch = LeaderEpoch(r.readNumber())
	b.BucketEpoch = BucketEpoch(r.readNumber())
	b.CoordinatorEpoch = CoordinatorEpoch(r.readNumber())
	b.Replicas, space = r.readServers(space)
	b.ISR = b.Replicas
	if flags&flagOwnISR != 0 {
		b.ISR, space = r.readServers(space)
	}

	retired := int(r.readNumber()) // see appendBinary
	r = r[r.sizeOf(retired):]
	b.MinISR = int32(majority(len(b.Replicas)))
	b.Yield = flags&flagYield != 0
	b.Degraded = flags&flagDegraded != 0
	if flags&flagOwnMin != 0 {
		b.MinISR = int32(r.readNumber())
	}
	if flags&flagMoved != 0 {
		b.AssignmentEpoch = BucketEpoch(r.readNumber())
	}
	if flags&flagLoss != 0 {
		b.LossEpoch = LeaderEpoch(r.readNumber())
	}
	if flags&flagRecovery != 0 {
		b.Eligible, space = r.readServers(space)
		b.Suspect, _ = r.readServers(space)
		b.Recovery = Recovery(r.readNumber())
		for range r.readNumber() {
			var end LogEnd
			end.Server = ServerID(r.readNumber())
			end.Epoch = LeaderEpoch(r.readNumber())
			end.Offset = LogOffset(r.readNumber())
			b.Logs = append(b.Logs, end)
		}
	}
	return b
}

// packedFlags returns the first byte of the packed form of a bucket.
func (b *Bucket) packedFlags() (flags byte) {
	if b.Ready {
		flags |= flagReady
	}
	if !slices.Equal(b.ISR, b.Replicas) {
		flags |= flagOwnISR
	}
	if int(b.MinISR) != majority(len(b.Replicas)) {
		flags |= flagOwnMin
	}
	if b.AssignmentEpoch != 0 {
		flags |= flagMoved
	}
	if b.Degraded {
		flags |= flagDegraded
	}
	if b.LossEpoch != 0 {
		flags |= flagLoss
	}
	if b.Yield {
		flags |= flagYield
	}
	if len(b.Eligible) > 0 || len(b.Suspect) > 0 || b.Recovery != RecoverQuorum || len(b.Logs) > 0 {
		flags |= flagRecovery
	}
	return flags
}

// appendBinary appends the packed form of a bucket: a byte of flags, followed by varints.
func (b *Bucket) appendBinary(buf []byte) []byte {
	flags := b.packedFlags()
	buf = append(buf, flags)
	for _, n := range [...]int64{int64(b.Leader), int64(b.LeaderEpoch), int64(b.BucketEpoch), int64(b.CoordinatorEpoch)} {
		buf = binary.AppendVarint(buf, n)
	}

	buf = appendServers(buf, b.Replicas)
	if flags&flagOwnISR != 0 {
		buf = appendServers(buf, b.ISR)
	}

	// Old snapshots list standby replicas here. Their hashes cover that list, so it stays until the bucket changes.
	buf = appendServers(buf, nil)
	if flags&flagOwnMin != 0 {
		buf = binary.AppendVarint(buf, int64(b.MinISR))
	}
	if flags&flagMoved != 0 {
		buf = binary.AppendVarint(buf, int64(b.AssignmentEpoch))
	}
	if flags&flagLoss != 0 {
		buf = binary.AppendVarint(buf, int64(b.LossEpoch))
	}
	if flags&flagRecovery != 0 {
		buf = appendServers(buf, b.Eligible)
		buf = appendServers(buf, b.Suspect)
		buf = binary.AppendVarint(buf, int64(b.Recovery))
		buf = binary.AppendVarint(buf, int64(len(b.Logs)))
		for _, l := range b.Logs {
			for _, n := range [...]int64{int64(l.Server), int64(l.Epoch), int64(l.Offset)} {
				buf = binary.AppendVarint(buf, n)
			}
		}
	}
	return buf
}

func appendServers(buf []byte, ids []ServerID) []byte {
	buf = binary.AppendVarint(buf, int64(len(ids)))
	for _, id := range ids {
		buf = binary.AppendVarint(buf, int64(id))
	}
	return buf
}

// varints is the unread part of a packed bucket, which must be valid.
type varints string

// readNumber reads one varint. It is like [binary.Varint], but reads from a string.
func (r *varints) readNumber() int64 {
	s := *r
	n := 1
	u := uint64(s[0] & 0x7f)
	for ; s[n-1] >= 0x80; n++ {
		u |= uint64(s[n]&0x7f) << (7 * uint(n))
	}
	*r = s[n:]
	return int64(u>>1) ^ -int64(u&1)
}

// sizeOf returns the number of bytes in the next n varints.
func (r *varints) sizeOf(n int) (size int) {
	for ; n > 0; size++ {
		if (*r)[size] < 0x80 {
			n--
		}
	}
	return size
}

// readServers reads a list of servers, using space as storage. It also returns the unused part of
// space.
func (r *varints) readServers(space []ServerID) (list, rest []ServerID) {
	n := int(r.readNumber())
	if n == 0 {
		return nil, space
	}
	if n > cap(space) {
		space = make([]ServerID, 0, n)
	}
	list = space[:n:n]
	for i := range list {
		list[i] = ServerID(r.readNumber())
	}
	return list, space[n:n]
}

// MarshalBinary implements [encoding.BinaryMarshaler]. It returns the number of buckets as a varint,
// followed by the packed buckets.
func (p *Placement) MarshalBinary() ([]byte, error) {
	buf := binary.AppendVarint(make([]byte, 0, binary.MaxVarintLen32+len(p.data)), int64(p.buckets))
	return append(buf, p.data[indexBytes*max(0, p.Len()-1):]...), nil
}

// UnmarshalBinary implements [encoding.BinaryUnmarshaler]. It accepts only the output of
// MarshalBinary.
func (p *Placement) UnmarshalBinary(data []byte) error {
	v := validator{data: data, failed: len(data) > math.MaxInt32}
	n := int(v.readNumber(0, int64(len(data)/minBucketBytes)))
	replicas := 0
	buf := newPacked(slices.Grow(make([]byte, 0, stackBytes), n*indexBytes+len(data)), n)
	for i := 0; i < n && !v.failed; i++ {
		start := v.offset
		replicas += v.skipBucket()
		startPacked(buf, i)
		buf = append(buf, data[start:v.offset]...)
	}

	if v.failed || v.offset < len(data) {
		return fmt.Errorf("%w at offset %d", errInvalidPlacement, v.offset)
	}

	*p = Placement{data: string(buf), buckets: int32(n), replicas: int32(replicas)}
	return nil
}

// validator reads packed values. On an invalid value, it sets the failed field and returns 0.
type validator struct {
	data   []byte
	offset int
	failed bool
}

// skipBucket skips a bucket and returns its number of replicas.
func (v *validator) skipBucket() int {
	if v.offset == len(v.data) {
		v.failed = true
		return 0
	}

	flags := v.data[v.offset]
	v.offset++
	v.skipInt32s(3) // the leader and two epochs
	v.readNumber(math.MinInt64, math.MaxInt64)
	n, replicas := v.skipServers()
	if flags&flagOwnISR != 0 {
		_, isr := v.skipServers()
		if bytes.Equal(isr, replicas) {
			v.failed = true
		}
	}

	v.skipServers() // the retired list; see appendBinary
	canonical := v.skipOptionalFields(flags, n)
	if !canonical {
		v.failed = true
	}
	return n
}

// skipOptionalFields skips the last fields of a bucket. It stops and returns false if a field has the value
// that its absence stands for.
func (v *validator) skipOptionalFields(flags byte, replicas int) bool {
	if flags&flagOwnMin != 0 {
		minISR := v.readNumber(math.MinInt32, math.MaxInt32)
		if minISR == int64(majority(replicas)) {
			return false
		}
	}
	for _, flag := range [...]byte{flagMoved, flagLoss} {
		if flags&flag == 0 {
			continue
		}
		epoch := v.readNumber(math.MinInt32, math.MaxInt32)
		if epoch == 0 {
			return false
		}
	}
	if flags&flagRecovery != 0 {
		return v.skipRecovery()
	}
	return true
}

// skipRecovery skips the fields that flagRecovery covers, and reports whether any of them is set.
func (v *validator) skipRecovery() bool {
	eligible, _ := v.skipServers()
	suspect, _ := v.skipServers()
	mode := v.readNumber(0, math.MaxUint8)
	logs := v.readNumber(0, int64(len(v.data)-v.offset))
	for i := int64(0); i < logs && !v.failed; i++ {
		v.skipInt32s(2)
		v.readNumber(math.MinInt64, math.MaxInt64)
	}
	return int64(eligible+suspect)+mode+logs > 0
}

// skipServers skips a list, and returns its length and its encoded elements.
func (v *validator) skipServers() (int, []byte) {
	n := int(v.readNumber(0, int64(len(v.data)-v.offset)))
	start := v.offset
	v.skipInt32s(n)
	return n, v.data[start:v.offset]
}

func (v *validator) skipInt32s(n int) {
	for ; n > 0 && !v.failed; n-- {
		if v.offset < len(v.data) && v.data[v.offset] < 0x80 { // most values take one byte, and are always valid
			v.offset++
		} else {
			v.readNumber(math.MinInt32, math.MaxInt32)
		}
	}
}

func (v *validator) readNumber(low, high int64) int64 {
	n, size := binary.Varint(v.data[v.offset:])
	padded := size > 1 && v.data[v.offset+size-1] == 0
	if size <= 0 || padded || n < low || n > high {
		v.failed = true
		return 0
	}
	v.offset += size
	return n
}

func majority(replicas int) int { return replicas/2 + 1 }
