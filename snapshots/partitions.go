package snapshots

import (
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
)

// partitionColumns is a record that holds consecutive partitions of one table, with one slice per
// field. A snapshot can have millions of partitions, and go-msgpack is several times faster on
// slices than on structs, because it looks up the type of every struct field that it visits.
type partitionColumns struct {
	Table catalog.TableID
	Names []string
	// These columns hold the difference from the previous row, modulo 2^64. It usually fits in one
	// byte.
	IDs, CreateTimes, CreateRevisions, Revisions []int64
	// The columns Layout and Placement hold indexes into the distinct values in Layouts and
	// Placements. The index is -1 for a partition without a placement.
	Layout, Placement []int32
	Layouts           []partitionLayout
	Placements        []*catalog.Placement
	// Expiries lists the few partitions that are sealed, in row order.
	Expiries []partitionExpiry `since:"1"`
	// Reshards lists the few partitions that are being resharded or result from a reshard, in row order.
	Reshards []partitionReshard `since:"1"`
}

// partitionReshard has the optional reshard fields of the partition at index Row of a record.
type partitionReshard struct {
	Row     int32
	Reshard *catalog.Reshard
	Origin  *catalog.Origin
}

// partitionExpiry is the expiry of the partition at index Row of a record.
type partitionExpiry struct {
	Row    int32
	Expiry catalog.Expiry
}

// partitionLayout holds the fields that the partitions of a layout epoch usually share.
type partitionLayout struct {
	Buckets          int32
	Legacy, Imported bool
	Epoch            catalog.Epoch
}

// A record ends after runPartitions partitions, or once its distinct placements have runBuckets
// buckets.
var (
	runPartitions = knob.New("snapshots.runPartitions", 1024, 1)
	runBuckets    = knob.New("snapshots.runBuckets", 16_384, 1)
)

// partitionRun collects the partitions of one record. The zero value is an empty run.
type partitionRun struct {
	columns    partitionColumns
	last       catalog.Partition
	placements map[catalog.Placement]int32
	buckets    int
}

// accepts reports whether p can be added to the run.
func (r *partitionRun) accepts(p *catalog.Partition) bool {
	n := len(r.columns.Names)
	if n == 0 {
		return true
	}
	return p.Table == r.columns.Table && n < runPartitions.Get() && r.buckets < runBuckets.Get()
}

func (r *partitionRun) add(p *catalog.Partition) {
	c := &r.columns
	c.Table = p.Table
	if p.Expiry != nil {
		c.Expiries = append(c.Expiries, partitionExpiry{Row: int32(len(c.Names)), Expiry: *p.Expiry})
		r.buckets += len(p.Expiry.Ends)
	}
	if p.Reshard != nil || p.Origin != nil {
		c.Reshards = append(c.Reshards, partitionReshard{Row: int32(len(c.Names)), Reshard: p.Reshard, Origin: p.Origin})
	}
	if p.Reshard != nil {
		r.buckets += len(p.Reshard.Copies)
	}

	c.Names = append(c.Names, p.Name)
	c.IDs = append(c.IDs, int64(p.ID-r.last.ID))
	c.CreateTimes = append(c.CreateTimes, int64(p.CreateTime-r.last.CreateTime))
	c.CreateRevisions = append(c.CreateRevisions, int64(p.CreateRevision-r.last.CreateRevision))
	c.Revisions = append(c.Revisions, int64(p.Revision-r.last.Revision))
	layout := r.internLayout(partitionLayout{Buckets: p.Buckets, Legacy: p.Legacy, Imported: p.Imported, Epoch: p.Epoch})
	c.Layout = append(c.Layout, layout)
	placement := r.internPlacement(p.Placement)
	c.Placement = append(c.Placement, placement)
	r.last = *p
}

func (r *partitionRun) internLayout(l partitionLayout) int32 {
	i := slices.Index(r.columns.Layouts, l)
	if i < 0 {
		i = len(r.columns.Layouts)
		r.columns.Layouts = append(r.columns.Layouts, l)
	}
	return int32(i)
}

// internPlacement compares placements by value, so that the encoding does not depend on which
// partitions share a placement in memory.
func (r *partitionRun) internPlacement(p *catalog.Placement) int32 {
	if p == nil {
		return -1
	}

	i, ok := r.placements[*p]
	if !ok {
		if r.placements == nil {
			r.placements = map[catalog.Placement]int32{}
		}
		i = int32(len(r.columns.Placements))
		r.columns.Placements = append(r.columns.Placements, p)
		r.placements[*p] = i
		r.buckets += p.Len()
	}
	return i
}

// reset empties the run and keeps its memory.
func (r *partitionRun) reset() {
	c := &r.columns
	clear(r.placements)
	*r = partitionRun{placements: r.placements, columns: partitionColumns{
		Names: c.Names[:0], IDs: c.IDs[:0], CreateTimes: c.CreateTimes[:0], CreateRevisions: c.CreateRevisions[:0],
		Revisions: c.Revisions[:0], Layout: c.Layout[:0], Placement: c.Placement[:0], Layouts: c.Layouts[:0],
		Placements: c.Placements[:0],
	}}
}

// appendRows appends a *catalog.Partition to rows for each partition of the record.
func (c *partitionColumns) appendRows(rows []any, known placements) ([]any, error) {
	lengths := []int{
		len(c.Names), len(c.IDs), len(c.CreateTimes), len(c.CreateRevisions), len(c.Revisions), len(c.Layout),
		len(c.Placement),
	}
	if n := slices.Min(lengths); n == 0 || n != slices.Max(lengths) {
		return rows, fmt.Errorf("partition columns have the lengths %v, want equal and nonzero lengths", lengths)
	}

	for i, p := range c.Placements {
		c.Placements[i] = known.share(p)
	}

	expiries := c.Expiries
	reshards := c.Reshards
	p := catalog.Partition{Table: c.Table}
	for i, name := range c.Names {
		layout := int(c.Layout[i])
		placement := int(c.Placement[i])
		if layout < 0 || layout >= len(c.Layouts) || placement < -1 || placement >= len(c.Placements) {
			return rows, fmt.Errorf("partition %q refers to layout %d of %d and placement %d of %d", name, layout,
				len(c.Layouts), placement, len(c.Placements))
		}

		l := c.Layouts[layout]
		p.Name = name
		p.Buckets = l.Buckets
		p.Legacy = l.Legacy
		p.Imported = l.Imported
		p.Epoch = l.Epoch
		p.ID += catalog.PartitionID(c.IDs[i])
		p.CreateTime += catalog.Millis(c.CreateTimes[i])
		p.CreateRevision += catalog.Revision(c.CreateRevisions[i])
		p.Revision += catalog.Revision(c.Revisions[i])
		p.Placement = nil
		if placement >= 0 {
			p.Placement = c.Placements[placement]
		}
		p.Expiry = nil
		if len(expiries) > 0 && int(expiries[0].Row) == i {
			p.Expiry = new(expiries[0].Expiry)
			expiries = expiries[1:]
		}
		p.Reshard = nil
		p.Origin = nil
		if len(reshards) > 0 && int(reshards[0].Row) == i {
			p.Reshard = reshards[0].Reshard
			p.Origin = reshards[0].Origin
			reshards = reshards[1:]
		}
		rows = append(rows, new(p))
	}

	if len(expiries) > 0 {
		return rows, fmt.Errorf("an expiry refers to row %d of %d, or is out of order", expiries[0].Row, len(c.Names))
	}
	if len(reshards) > 0 {
		return rows, fmt.Errorf("a reshard refers to row %d of %d, or is out of order", reshards[0].Row, len(c.Names))
	}
	return rows, nil
}

// placements is a set of decoded placements. Replicas are assigned round-robin, so partitions with
// the same history often have equal placements and can share one.
type placements map[catalog.Placement]*catalog.Placement

// maxShared limits the size of the set.
var maxShared = knob.New("snapshots.maxShared", 16_384, 1)

// share returns a known placement that equals p, or else p, which may be nil.
func (known placements) share(p *catalog.Placement) *catalog.Placement {
	if p == nil {
		return nil
	}
	if equal, ok := known[*p]; ok {
		return equal
	}
	if len(known) < maxShared.Get() {
		known[*p] = p
	}
	return p
}
