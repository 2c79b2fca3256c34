package syscmd

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/stavedb/stave/catalog"
)

// CreationOf returns the fingerprint that distinguishes partition p, or table t if p is nil, from another one with the
// same ID. It is never 0. Tablet servers store the result, so the formula must never change.
func CreationOf(t *catalog.Table, p *catalog.Partition) uint64 {
	var revision catalog.Revision
	var created catalog.Millis
	if p != nil {
		revision = p.CreateRevision
		created = p.CreateTime
	} else {
		revision = t.CreateRevision
		created = t.CreateTime
	}

	var data [16]byte
	binary.BigEndian.PutUint64(data[:8], uint64(revision))
	binary.BigEndian.PutUint64(data[8:], uint64(created))
	return max(xxhash.Sum64(data[:]), 1)
}
