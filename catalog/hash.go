package catalog

import "github.com/stavedb/stave/internal/msgpack"

// The state hash is the sum, modulo 2^64, of the hashes of all rows, so that a
// command updates it in time proportional to the rows it changes. A row's hash covers
// its kind and its record. A placement contributes the sum of the hashes of its
// buckets, so that changing a few of many buckets is cheap. Frozen: hash v1.

// Hash returns the rolling state hash. Equal states have equal hashes on every
// node; the revision is not part of it.
func (s *State) Hash() uint64 {
	return s.hash + new(hasher).row(&s.cluster)
}

// hashed is embedded in every row and holds the row's share of the state hash.
type hashed struct{ hash uint64 }

func (h *hashed) share() *uint64 { return &h.hash }

// hasher computes hashes one after the other. The zero hasher is ready for use.
type hasher struct{ c msgpack.Codec }

// begin starts a hash with a kind and returns the codec that hashes the rest.
func (h *hasher) begin(k ObjectKind) *msgpack.Codec {
	h.c.StartHash()
	msgpack.Uint(&h.c, &k)
	return &h.c
}

func (h *hasher) sum() uint64 { return h.c.Sum() }

// row hashes any row. A table or partition must have the sum of its placement.
func (h *hasher) row(o Object) uint64 {
	c := h.begin(o.Object())
	switch r := o.(type) {
	case *Table:
		r.plain(c)
		r.sum.fields(c)
	case *Partition:
		r.plain(c)
		r.sum.fields(c)
	case *Stored:
		r.plain(c)
	default:
		o.fields(c)
	}
	return h.sum()
}

// placementSum is the sum of the hashes of the buckets of one placement. It is valid
// for that placement only: a row with another placement must compute it again.
type placementSum struct {
	of       *Placement
	hash     uint64
	replicas int // of all buckets, for the size of the row
}

func (s *placementSum) fields(c *msgpack.Codec) {
	placed := s.of != nil
	c.Bool(&placed)
	c.Uint64(&s.hash)
}

// sumOf computes the sum from all buckets.
func (h *hasher) sumOf(p *Placement) placementSum {
	s := placementSum{of: p}
	if p != nil {
		for i := range max(len(p.Buckets), len(p.Replicas)) {
			s.hash += h.bucket(p, i)
		}
		for _, list := range p.Replicas {
			s.replicas += len(list)
		}
	}
	return s
}

// known returns the sum of a placement. It computes the sum only if s is that of
// another placement.
func (h *hasher) known(s placementSum, p *Placement) placementSum {
	if s.of == p {
		return s
	}
	return h.sumOf(p)
}

// sumAfter returns the sum of q, which differs from p in some buckets.
func (h *hasher) sumAfter(s placementSum, p, q *Placement, buckets []int) placementSum {
	s = h.known(s, p)
	s.of = q
	for _, i := range buckets {
		s.hash += h.bucket(q, i) - h.bucket(p, i)
		s.replicas += len(q.Replicas[i]) - len(p.Replicas[i])
	}
	return s
}

// bucket accepts placements with different numbers of states and replica lists: Check
// hashes such a state and reports it.
func (h *hasher) bucket(p *Placement, i int) uint64 {
	s, replicas := &noBucket, []ServerID(nil)
	if i < len(p.Buckets) {
		s = &p.Buckets[i]
	}
	if i < len(p.Replicas) {
		replicas = p.Replicas[i]
	}
	c := h.begin(0)
	msgpack.Int(c, &i)
	servers(c, &replicas)
	s.fields(c, replicas)
	return h.sum()
}

var noBucket BucketState

// stored returns the share of a whole Stored row, snapshots included.
func (h *hasher) stored(r *Stored) uint64 {
	sum := h.row(r)
	for i := range r.Snapshots {
		sum += h.snapshots(r, BucketID(i))
	}
	return sum
}

// snapshots hashes the snapshots of one bucket; 0 if there are none.
func (h *hasher) snapshots(r *Stored, bucket BucketID) uint64 {
	if int(bucket) >= len(r.Snapshots) || len(r.Snapshots[bucket]) == 0 {
		return 0
	}
	c := h.begin(ObjectStored)
	ref := BucketRef{r.Table, r.Partition, bucket}
	ref.fields(c)
	records(c, &r.Snapshots[bucket])
	return h.sum()
}

// result hashes one stored result of a client, without the message: two builds may phrase a
// refusal differently, or be compiled with Go versions that quote a name differently.
func (h *hasher) result(id ClientID, seq uint64, r *Result) uint64 {
	c := h.begin(0)
	msgpack.Uint(c, &id)
	c.Uint64(&seq)
	silent := *r
	silent.Message = ""
	silent.fields(c)
	return h.sum()
}
