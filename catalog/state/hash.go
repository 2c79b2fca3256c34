package state

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/rowhash"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/codec"
)

// The state hash is the sum, modulo 2^64, of the hashes of all rows, so a command updates it in
// time proportional to the rows that it changes. A row's hash covers its kind and its fields. All
// nodes of a cluster must compute the same hash.
//
// Every write hashes a client and a result, and most hash a key. hash_gen.go does that without reflection.

// Hash returns the rolling hash of the state. Equal states have equal hashes on every node. The
// hash does not cover the revision.
func (s *State) Hash() uint64 {
	return s.hash + codec.Hash(&s.cluster, uint64(catalog.ObjectCluster))
}

// HasHash reports whether a snapshot or a restore that was recorded with the given hash contains this
// state. Unlike a comparison with Hash, it also accepts the hash of builds that hashed each list of
// lake offsets as a whole.
func (s *State) HasHash(recorded uint64) bool {
	hash := s.Hash()
	if hash == recorded {
		return true
	}

	var h hasher
	for r := range tree.Values(&s.remoteStorage) {
		hash += h.row(r.whole()) - h.row(&r.head)
		for b := range catalog.BucketID(r.offsets().len()) {
			hash -= h.offset(r, b)
		}
	}
	return hash == recorded
}

// hashed is embedded in a row to cache its hash.
type hashed = rowhash.Cache

// hasher computes hashes. The zero value is ready to use.
type hasher struct{}

// row returns the hash of a row. It uses the cached hashes of a znode's data and ACL and of a
// client's parts, so the caller must update those first.
func (h *hasher) row(o catalog.Object) uint64 {
	var cached uint64
	switch r := o.(type) {
	case *catalog.Table:
		cached = placementHash(r.Placement)
	case *catalog.Partition:
		return partitionDigest(r)
	case *catalog.DroppedObject:
		cached = placementHash(r.Rows.Placement())
		if r.Rows != nil && r.Rows.Stored != nil {
			cached += h.remoteStorage(newStoredRow(r.Rows.Stored))
		}
	case *Znode:
		return r.digest()
	case *catalog.KeyValue:
		return codec.HashSeeds(hashKeyValue(r), uint64(catalog.ObjectKeyValue), 0)
	case *Client:
		return codec.HashSeeds(hashClient(r), uint64(catalog.ObjectClient), r.partsHash)
	}
	return codec.Hash(o, uint64(o.Object()), cached)
}

// partitionDigest returns the hash of a partition. It avoids reflection, because loading a snapshot hashes
// millions of partitions twice.
func partitionDigest(p *catalog.Partition) uint64 {
	var flags uint64
	if p.Legacy {
		flags |= 1
	}
	if p.Imported {
		flags |= 2
	}
	fields := [...]uint64{
		uint64(catalog.ObjectPartition), uint64(p.ID), uint64(p.Table), xxhash.Sum64String(p.Name), uint64(p.Buckets), flags,
		uint64(p.Epoch), uint64(p.CreateTime), uint64(p.CreateRevision), uint64(p.Revision), placementHash(p.Placement),
	}
	hash := hashNumbers(fields[:])
	if p.Expiry != nil {
		hash = codec.Hash(p.Expiry, hash)
	}
	if p.Reshard != nil {
		hash = codec.Hash(p.Reshard, hash)
	}
	if p.Origin != nil {
		hash = codec.Hash(p.Origin, hash)
	}
	return hash
}

// digest returns the hash of a znode. It avoids reflection, because one command can write a hundred
// thousand znodes.
func (z *Znode) digest() uint64 {
	var flags, acl uint64
	if z.NullData {
		flags |= 1
	}
	if z.Container {
		flags |= 2
	}
	if z.access != nil {
		acl = z.access.Hash()
	}

	return hashNumbers([]uint64{
		uint64(catalog.ObjectZnode), xxhash.Sum64String(z.Path), z.dataHash, flags, acl, uint64(z.Czxid), uint64(z.Mzxid),
		uint64(z.Pzxid), uint64(z.CreateTime), uint64(z.UpdateTime), uint64(z.EmptyTime), uint64(z.Version),
		uint64(z.ACLVersion), uint64(z.Sequence), uint64(z.Children), uint64(z.Owner), uint64(z.TTL),
	})
}

func hashNumbers(numbers []uint64) uint64 {
	buf := make([]byte, 0, 8*20)
	for _, n := range numbers {
		buf = binary.LittleEndian.AppendUint64(buf, n)
	}
	return xxhash.Sum64(buf)
}

// placementHash returns the hash of a placement, or 0 if p is nil.
func placementHash(p *catalog.Placement) uint64 {
	if p == nil {
		return 0
	}
	return xxhash.Sum64String(p.Packed())
}

// remoteStorage returns the hash of a RemoteStorage row. It is a sum, so that a commit only hashes the
// row's head and the buckets that it changes.
func (h *hasher) remoteStorage(r *storedRow) uint64 {
	sum := h.row(&r.head)
	for b := range catalog.BucketID(r.offsets().len()) {
		sum += h.offset(r, b)
	}
	for b := range catalog.BucketID(r.snapshots().len()) {
		sum += h.snapshots(r, b)
	}
	return sum
}

// offset returns the hash of one bucket's lake offset, or 0 if the offset is 0 or is in the row's head.
func (h *hasher) offset(r *storedRow, bucket catalog.BucketID) uint64 {
	position := r.offsets().at(bucket)
	if position.Offset == 0 || bucket < pageBuckets {
		return 0
	}

	fields := [...]uint64{
		uint64(catalog.ObjectRemoteStorage), uint64(r.head.Table), uint64(r.head.Partition.V), uint64(bucket),
		uint64(position.Offset), uint64(position.Epoch),
	}
	if position.Epoch == catalog.UnknownEpoch { // as in snapshots that have only offsets
		return hashNumbers(fields[:len(fields)-1])
	}
	return hashNumbers(fields[:])
}

// snapshots returns the hash of one bucket's snapshots, or 0 if there are none.
func (h *hasher) snapshots(r *storedRow, bucket catalog.BucketID) uint64 {
	list := r.snapshots().at(bucket)
	if len(list) == 0 {
		return 0
	}
	ref := catalog.BucketRef{Table: r.head.Table, Partition: r.head.Partition, Bucket: bucket}
	return codec.Hash(list, uint64(catalog.ObjectRemoteStorage), codec.Hash(ref))
}

// result returns the hash of a client's stored result. It excludes the message, because two builds
// may word a rejection differently or quote a name differently.
func (h *hasher) result(id catalog.ClientID, seq uint64, r *catalog.Result) uint64 {
	var znodes uint64
	for i := range r.Znodes { // without reflection, because a multi has up to 65,536 results
		z := &r.Znodes[i]
		s := &r.Znodes[i].Stat
		znodes = hashNumbers([]uint64{
			znodes, uint64(z.Code), xxhash.Sum64String(z.Path), uint64(s.Czxid), uint64(s.Mzxid), uint64(s.Pzxid),
			uint64(s.CreateTime), uint64(s.UpdateTime), uint64(s.Version), uint64(s.ChildVersion), uint64(s.ACLVersion),
			uint64(s.DataLength), uint64(s.Children), s.Owner,
		})
	}
	return codec.HashSeeds(hashResult(r), uint64(id), seq, znodes)
}
