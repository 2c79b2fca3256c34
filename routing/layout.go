package routing

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// ErrPartialLayout is returned when all partitions of a table are requested from a layout that may not have all of them.
var ErrPartialLayout = errors.New("routing: the layout does not know every partition of the table")

// Layout is the information about one table that routing needs: its keys, its layout epoch, its partitions with
// their effective bucket counts, and the leaders of their buckets. It is immutable and safe for concurrent use.
type Layout struct {
	incarnation catalog.Incarnation
	revision    catalog.Revision
	table       *catalog.Table
	keys        *TableKeys
	parts       *partitionSet
	whole       *LayoutPartition // a table without partitions; nil otherwise
	// complete: parts are all partitions at revision.
	complete bool
	// floor is the revision of the last complete layout that was merged into this one. A partition that was read
	// before floor and is not here was dropped. Invariant: floor <= revision.
	floor catalog.Revision
}

// LayoutPartition is one partition of a layout, or a table without partitions. It is immutable; a different pointer for
// the same id means that the partition was read again.
type LayoutPartition struct {
	// ID is NoPartition for a table without partitions.
	ID   catalog.PartitionID
	Name string
	// Count is the effective bucket count; 0 if Err is set.
	Count int32
	// Epoch is the layout epoch at which the partition was created.
	Epoch catalog.Epoch
	// Legacy is set for a partition without a count of its own.
	Legacy bool
	// Revision is the revision at which the partition was read.
	Revision catalog.Revision
	// Err is ErrStaleMetadata if the count of the partition is not known. The count is never guessed.
	Err error
	// leaders is empty, or has one element per bucket, with NoServer for a bucket without a leader.
	leaders []Leader
}

// Leader is the tablet server that leads a bucket.
type Leader struct {
	Server catalog.ServerID
	// Listeners are nil if the layout was built without the server's record. The slice must not be changed.
	Listeners   []string
	LeaderEpoch catalog.LeaderEpoch
}

// Addr returns the host:port of the leader's first listener, without a "NAME://" prefix, or "" if it has none.
func (l Leader) Addr() string {
	if len(l.Listeners) == 0 {
		return ""
	}
	if _, addr, named := strings.Cut(l.Listeners[0], "://"); named {
		return addr
	}
	return l.Listeners[0]
}

// NewLayout returns a layout from rows of one state. partitions may be some of the table's partitions: the layout of a
// partitioned table is partial. servers are the records of the leaders. Errors: catalog.ErrTableImporting for a table
// that is being imported, and those of NewTableKeys. The rows are kept and must not change.
func NewLayout(inc catalog.Incarnation, rev catalog.Revision, t *catalog.Table, partitions []*catalog.Partition, servers []*catalog.Server) (*Layout, error) {
	if t.Importing() {
		return nil, &catalog.Error{Code: catalog.ErrTableImporting, Message: "table " + t.Path + " is being imported and has no routes yet"}
	}
	l := &Layout{incarnation: inc, revision: rev, table: t, parts: &partitionSet{}}
	var err error
	if l.keys, err = NewTableKeys(t); err != nil {
		return nil, fmt.Errorf("table %s: %w", t.Path, err)
	}
	listeners := make(map[catalog.ServerID][]string, len(servers))
	for _, s := range servers {
		listeners[s.ID] = s.Listeners
	}
	if !t.Partitioned() {
		l.whole = &LayoutPartition{ID: NoPartition, Count: t.Buckets, Epoch: t.Epoch, Revision: rev, leaders: leadersOf(t.Placement, listeners)}
		l.complete, l.floor = true, rev
		return l, nil
	}
	e := l.parts.edit()
	for _, p := range partitions {
		count, err := catalog.EffectiveCount(t, p)
		e.put(&LayoutPartition{
			ID: p.ID, Name: p.Name, Count: count, Epoch: p.Epoch, Legacy: p.Legacy, Revision: rev, Err: err,
			leaders: leadersOf(p.Placement, listeners),
		}, 0)
	}
	l.parts = e.done()
	return l, nil
}

// NewCompleteLayout is NewLayout for all partitions that the table has at the revision.
func NewCompleteLayout(inc catalog.Incarnation, rev catalog.Revision, t *catalog.Table, partitions []*catalog.Partition, servers []*catalog.Server) (*Layout, error) {
	l, err := NewLayout(inc, rev, t, partitions, servers)
	if err != nil {
		return nil, err
	}
	l.complete, l.floor = true, rev
	return l, nil
}

// LayoutOf returns a complete layout of a table from a state.
func LayoutOf(st *catalog.State, path string) (*Layout, error) {
	t, ok := st.Table(path)
	if !ok {
		return nil, &catalog.Error{Code: catalog.ErrTableNotExist, Message: "table " + path + " does not exist"}
	}
	partitions, servers := slices.Collect(st.Partitions(t.ID, "")), slices.Collect(st.Servers())
	return NewCompleteLayout(st.Incarnation(), st.Revision(), t, partitions, servers)
}

// leadersOf combines leaders with their listeners, so that later layouts do not need the server records.
func leadersOf(p *catalog.Placement, listeners map[catalog.ServerID][]string) []Leader {
	if p == nil {
		return nil
	}
	out := make([]Leader, len(p.Buckets))
	for i := range p.Buckets {
		s := &p.Buckets[i]
		out[i] = Leader{Server: s.Leader, Listeners: listeners[s.Leader], LeaderEpoch: s.LeaderEpoch}
	}
	return out
}

// Incarnation returns the incarnation to which the layout belongs.
func (l *Layout) Incarnation() catalog.Incarnation { return l.incarnation }

// Revision returns the latest revision at which any part of the layout was read.
func (l *Layout) Revision() catalog.Revision { return l.revision }

// Table returns the table's row as of Revision.
func (l *Layout) Table() *catalog.Table { return l.table }

// Keys returns the encoders of the table's keys.
func (l *Layout) Keys() *TableKeys { return l.keys }

// Complete reports whether the layout has every partition the table had at Revision, and no others.
func (l *Layout) Complete() bool { return l.complete }

// Len returns how many partitions the layout knows; 1 for a table without partitions.
func (l *Layout) Len() int {
	if l.whole != nil {
		return 1
	}
	return l.parts.ids.n
}

// Partition returns a partition by name. For a table without partitions the empty name returns the whole table.
func (l *Layout) Partition(name string) (*LayoutPartition, bool) {
	if l.whole != nil {
		return l.whole, name == ""
	}
	p := l.parts.byName(name)
	return p, p != nil
}

// PartitionByID returns a partition by id.
func (l *Layout) PartitionByID(id catalog.PartitionID) (*LayoutPartition, bool) {
	if l.whole != nil {
		return l.whole, id == NoPartition
	}
	p := l.parts.byID(id)
	return p, p != nil
}

// Known returns the partitions the layout knows, in order of their ids; unless it is complete the table may have more.
// The slice is the caller's.
func (l *Layout) Known() []*LayoutPartition {
	if l.whole != nil {
		return []*LayoutPartition{l.whole}
	}
	out := make([]*LayoutPartition, 0, l.parts.ids.n)
	l.parts.ids.each(func(_ catalog.PartitionID, p *LayoutPartition) { out = append(out, p) })
	slices.SortFunc(out, func(a, b *LayoutPartition) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// Partitions returns all partitions of the table in order of their ids; ErrPartialLayout unless the layout is complete.
// The slice is the caller's.
func (l *Layout) Partitions() ([]*LayoutPartition, error) {
	if !l.complete {
		return nil, fmt.Errorf("table %s: %w", l.table.Path, ErrPartialLayout)
	}
	return l.Known(), nil
}

// Leader returns the leader of a bucket when the partition was read, or false if there was none.
func (p *LayoutPartition) Leader(bucket int32) (Leader, bool) {
	if bucket < 0 || int(bucket) >= len(p.leaders) || p.leaders[bucket].Server == catalog.NoServer {
		return Leader{}, false
	}
	return p.leaders[bucket], true
}
