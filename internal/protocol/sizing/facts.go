package sizing

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/timepattern"
	"github.com/stavedb/stave/internal/protocol/autopartition"
)

const (
	daysPerWeek = 7
	hoursPerDay = 24
	longPeriods = 4
	// lookBack is how many windows are searched for partitions with rows, so that a table may be empty on most days.
	lookBack = 7
)

// windowOf returns the number of partitions that a decision considers. It covers a daily or weekly cycle, which the
// count should not follow. Longer periods average those out, so a few of them suffice.
func windowOf(unit timepattern.Unit) int {
	switch unit {
	case timepattern.Hour:
		return hoursPerDay
	case timepattern.Day:
		return daysPerWeek
	default:
		return longPeriods
	}
}

// object is a partition, or a table without partitions.
type object struct {
	table     *catalog.Table
	partition *catalog.Partition // nil for a table
}

func (o object) ref() catalog.ObjectRef {
	ref := catalog.ObjectRef{Table: o.table.ID}
	if o.partition != nil {
		ref.Partition = catalog.Some(o.partition.ID)
	}
	return ref
}

func (o object) placement() *catalog.Placement {
	if o.partition != nil {
		return o.partition.Placement
	}
	return o.table.Placement
}

// objects yields the partitions of a table, or the table if it is not partitioned.
func (v *View) objects(t *catalog.Table) iter.Seq[object] {
	return func(yield func(object) bool) {
		if !t.Partitioned() {
			yield(object{table: t})
			return
		}
		for p := range v.state.Partitions(t.ID, "") {
			if !yield(object{table: t, partition: p}) {
				return
			}
		}
	}
}

// IsManaged reports whether the leader carries out the decisions for a table.
func IsManaged(t *catalog.Table) bool {
	return t.AutoPartitioned() && !t.PropagatesRescale() && !state.LakeFixesCount(t)
}

// Rescale returns the command that is due for a table at the given Unix time, if there is one.
func (v *View) Rescale(t *catalog.Table, now catalog.Millis) (catalog.RescaleTable, bool) {
	if !IsManaged(t) {
		return catalog.RescaleTable{}, false
	}
	facts, ok := v.facts(t, now)
	if !ok {
		return catalog.RescaleTable{}, false
	}

	d := Decide(facts)
	isDue := d.Buckets != t.Buckets && v.state.HasRoomForRescale(t, d.Buckets)
	return catalog.RescaleTable{
		Table: t.Path, TableID: catalog.Some(t.ID), Buckets: d.Buckets, ExpectedEpoch: catalog.Some(t.Epoch),
		Estimate: d.Estimate,
	}, isDue
}

// facts returns false if the table has no target, or cannot be changed now.
func (v *View) facts(t *catalog.Table, now catalog.Millis) (Facts, bool) {
	target, ok := t.SizeTarget()
	if !ok || t.Dropped || t.Returning || t.Importing() || t.Origin.IsPending() {
		return Facts{}, false
	}

	f := Facts{Target: target, Buckets: t.Buckets, Limit: v.state.MaxBuckets(t)}
	last, wasRescaled := lastRescale(t)
	f.SinceManual.Set = wasRescaled && last.Estimate.IsZero()

	periods, window := v.recentPeriods(t, now)
	for _, partitions := range periods {
		if len(f.Recent) == window {
			break
		}
		bytes := v.meanSize(t, f, partitions)
		if bytes == 0 {
			continue
		}

		f.Recent = append(f.Recent, bytes)
		hasRows := bytes != Unknown
		if f.SinceManual.Set && hasRows && slices.ContainsFunc(partitions, last.appliedTo) {
			f.SinceManual.V++
		}
	}
	return f, true
}

// countChange is an entry of a table's history that has changed its count.
type countChange struct {
	catalog.LayoutEntry
	before int32
}

// appliedTo reports whether a partition was created with the count of this change. A reshard does not alter that.
func (c countChange) appliedTo(p *catalog.Partition) bool {
	createdBuckets := p.Buckets
	if p.Origin != nil {
		createdBuckets = p.Origin.Buckets
	}
	return p.Epoch >= c.Epoch && createdBuckets == c.Buckets
}

func lastRescale(t *catalog.Table) (countChange, bool) {
	for i := len(t.History) - 1; i > 0; i-- {
		if before := t.History[i-1].Buckets; before != t.Buckets {
			return countChange{LayoutEntry: t.History[i], before: before}, true
		}
	}
	return countChange{}, false
}

// recentPeriods returns the partitions of each finished period, newest first, and how many periods make a window. A period
// has several partitions if the table has several partition keys.
func (v *View) recentPeriods(t *catalog.Table, now catalog.Millis) (periods [][]*catalog.Partition, window int) {
	strategy, err := autopartition.NewStrategy(t)
	if err != nil || !strategy.Enabled {
		return v.newestPartitions(t, lookBack*daysPerWeek), daysPerWeek
	}

	window = windowOf(strategy.Pattern.Unit())
	byValue := map[string][]*catalog.Partition{}
	for value, p := range strategy.Finished(v.state, t, now, lookBack*window) {
		byValue[value] = append(byValue[value], p)
	}
	for _, value := range slices.Backward(slices.Sorted(maps.Keys(byValue))) {
		periods = append(periods, byValue[value])
	}
	return periods, window
}

// newestPartitions stands in for the periods of a table without a schedule. Nothing says which of its partitions are
// finished, so an unfinished one is left to be outvoted.
func (v *View) newestPartitions(t *catalog.Table, count int) (periods [][]*catalog.Partition) {
	var newest []*catalog.Partition
	keepNewest := func() {
		slices.SortFunc(newest, func(a, b *catalog.Partition) int { return cmp.Compare(b.ID, a.ID) })
		newest = newest[:min(count, len(newest))]
	}

	for p := range v.state.Partitions(t.ID, "") {
		newest = append(newest, p)
		if len(newest) == 2*count { // a table can have millions
			keepNewest()
		}
	}
	keepNewest()
	return slices.Collect(slices.Chunk(newest, 1))
}

// meanSize returns the mean size of the partitions that have rows, 0 if none has any, or Unknown.
func (v *View) meanSize(t *catalog.Table, f Facts, partitions []*catalog.Partition) int64 {
	var total, count int64
	for _, p := range partitions {
		s, ok := v.spreadOf(object{table: t, partition: p})
		if !ok {
			return Unknown
		}
		if s.totalBytes > 0 {
			total = add(total, f.sizeOf(s))
			count++
		}
	}
	return total / max(count, 1)
}

// sizeOf returns the size with which a partition votes. A hot key counts only as far as the current count has room for it.
// It must not raise the count. Ignoring it could lower the count to 1, where it would no longer be recognized.
func (f Facts) sizeOf(s spread) int64 {
	if s.totalBytes/int64(f.Buckets) <= f.Target.Bytes {
		return s.totalBytes
	}
	return max(s.divisibleBytes(), f.Target.Bytes*int64(f.Buckets))
}
