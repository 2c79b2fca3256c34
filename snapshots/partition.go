package snapshots

import (
	"encoding/binary"
	"errors"
	"math"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog"
)

// Partitions make up most of a large snapshot, and packing them without reflection halves the time
// that a node needs to start. A packed partition consists of nine unsigned varints, the name, and,
// if it has one, the length and the binary form of its placement.

// Flags of a packed partition.
const (
	flagLegacy = 1 << iota
	flagImported
	flagPlaced
	allFlags = 1<<iota - 1
)

var errInvalidPartition = errors.New("invalid partition")

func appendPartition(buf []byte, p *catalog.Partition) ([]byte, error) {
	if !utf8.ValidString(p.Name) {
		return buf, errInvalidPartition
	}
	var flags uint64
	for i, set := range [...]bool{p.Legacy, p.Imported, p.Placement != nil} {
		if set {
			flags |= 1 << i
		}
	}
	for _, n := range [...]uint64{
		flags, uint64(p.ID), uint64(p.Table), uint64(uint32(p.Buckets)), uint64(p.Epoch), uint64(p.CreateTime),
		uint64(p.CreateRevision), uint64(p.Revision), uint64(len(p.Name)),
	} {
		buf = binary.AppendUvarint(buf, n)
	}
	buf = append(buf, p.Name...)
	if p.Placement == nil {
		return buf, nil
	}
	var space [256]byte
	placement, err := p.Placement.AppendBinary(space[:0])
	return append(binary.AppendUvarint(buf, uint64(len(placement))), placement...), err
}

// placements maps the binary form of decoded placements to their values. Replicas are assigned
// round-robin, so partitions with the same history often have equal placements and can share one.
type placements map[string]*catalog.Placement

// The map retains at most maxShared placements of at most maxSharedBytes each.
const maxShared, maxSharedBytes = 16_384, 1024

func (known placements) decode(data []byte) (*catalog.Placement, error) {
	if p, ok := known[string(data)]; ok {
		return p, nil
	}
	p := new(catalog.Placement)
	if err := p.UnmarshalBinary(data); err != nil {
		return nil, err
	}
	if len(known) < maxShared && len(data) <= maxSharedBytes {
		known[string(data)] = p
	}
	return p, nil
}

func decodePartition(data []byte, known placements) (p *catalog.Partition, rest []byte, err error) {
	r := fieldReader{data: data}
	flags := r.number(allFlags)
	p = &catalog.Partition{
		ID: catalog.PartitionID(r.any()), Table: catalog.TableID(r.any()), Buckets: int32(r.number(math.MaxUint32)),
		Epoch: catalog.Epoch(r.any()), CreateTime: catalog.Millis(r.any()), CreateRevision: catalog.Revision(r.any()),
		Revision: catalog.Revision(r.any()), Name: string(r.bytes()),
		Legacy: flags&flagLegacy != 0, Imported: flags&flagImported != 0,
	}
	if flags&flagPlaced != 0 {
		p.Placement, err = known.decode(r.bytes())
	}
	if r.failed || !utf8.ValidString(p.Name) {
		return nil, nil, errInvalidPartition
	}
	return p, r.data, err
}

// fieldReader reads varints in their shortest form. On an invalid value, it sets the failed field
// and returns a zero value.
type fieldReader struct {
	data   []byte
	failed bool
}

func (r *fieldReader) number(limit uint64) uint64 {
	n, size := binary.Uvarint(r.data)
	if size <= 0 || size > 1 && r.data[size-1] == 0 || n > limit {
		r.failed = true
		return 0
	}
	r.data = r.data[size:]
	return n
}

func (r *fieldReader) any() uint64 { return r.number(math.MaxUint64) }

// bytes reads a length and that many bytes.
func (r *fieldReader) bytes() []byte {
	n := r.any()
	if n > uint64(len(r.data)) {
		r.failed = true
		return nil
	}
	b := r.data[:n]
	r.data = r.data[n:]
	return b
}
