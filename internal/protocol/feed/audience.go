package feed

import (
	"slices"

	"github.com/stavedb/stave/catalog"
)

// Audience returns the servers for which Feed.Event can have a step, and those whose own record the
// event changes. It returns true instead if the event concerns all servers. st must be a state at or after
// the event's revision.
//
// Audience runs while commands are applied, so it unpacks only the buckets that have changed.
func Audience(e *catalog.Event, st State) (ids []catalog.ServerID, all bool) {
	var a audience
	for _, c := range e.Changes {
		switch c.Kind() {
		case catalog.ObjectTable:
			before, after := rowsOf[catalog.Table](c)
			if before != nil && after != nil && before.Epoch != after.Epoch {
				return nil, true
			}
			a.addBuckets(tablePlacement(before), tablePlacement(after), lifecycleOf(before, nil) != lifecycleOf(after, nil))
		case catalog.ObjectPartition:
			before, after := rowsOf[catalog.Partition](c)
			lifecycleChanged := lifecycleOf(nil, before) != lifecycleOf(nil, after)
			a.addBuckets(partitionPlacement(before), partitionPlacement(after), lifecycleChanged)
		case catalog.ObjectDropped:
			before, after := rowsOf[catalog.DroppedObject](c)
			a.addDrop(st, before, after)
		case catalog.ObjectServer:
			a.addServers(rowsOf[catalog.Server](c))
		default: // no feed reports the other kinds
		}
	}

	return a.servers, false
}

// rowsOf returns the rows of a change. Either may be nil.
func rowsOf[T any](c catalog.Change) (before, after *T) {
	before, _ = any(c.Before).(*T)
	after, _ = any(c.After).(*T)
	return before, after
}

func tablePlacement(t *catalog.Table) *catalog.Placement {
	if t == nil {
		return nil
	}
	return t.Placement
}

func partitionPlacement(p *catalog.Partition) *catalog.Placement {
	if p == nil {
		return nil
	}
	return p.Placement
}

// audience is a sorted set of servers.
type audience struct{ servers []catalog.ServerID }

func (a *audience) add(id catalog.ServerID) {
	if i, found := slices.BinarySearch(a.servers, id); !found {
		a.servers = slices.Insert(a.servers, i, id)
	}
}

func (a *audience) addServers(rows ...*catalog.Server) {
	for _, row := range rows {
		if row != nil {
			a.add(row.ID)
		}
	}
}

// addBuckets adds the old and new replicas of the buckets that differ. A change of the Lifecycle changes
// every bucket.
func (a *audience) addBuckets(before, after *catalog.Placement, lifecycleChanged bool) {
	if before == after && !lifecycleChanged {
		return
	}

	for b := range max(before.Len(), after.Len()) {
		if !lifecycleChanged && after.SameBucket(before, b) {
			continue
		}
		a.addReplicas(before, b)
		a.addReplicas(after, b)
	}
}

// addReplicas adds the replicas of bucket b, if the placement has it.
func (a *audience) addReplicas(p *catalog.Placement, b int) {
	if b >= p.Len() {
		return
	}
	for id := range p.Replicas(b) {
		a.add(id)
	}
}

// addDrop mirrors Feed.addDropChange. A server that gets a replica of the historical partition after st
// receives all dropped partitions with it.
func (a *audience) addDrop(st State, before, after *catalog.DroppedObject) {
	if after == nil {
		return
	}

	a.addBuckets(replicatedPlacement(before), replicatedPlacement(after), false)
	for _, p := range after.Pending {
		f := Feed{server: p.Server}
		startsDeletion := f.mustDelete(after) && !f.mustDelete(before)
		if before == nil || startsDeletion {
			a.add(p.Server)
		}
	}

	if before == nil && after.Replacement != nil {
		for _, id := range slices.Concat(after.Replacement.Replicas...) {
			a.add(id)
		}
	}

	if !dropsPartition(before, after) {
		return
	}
	if historical, ok := st.Partition(after.Table, catalog.HistoricalPartition); ok {
		a.addBuckets(nil, historical.Placement, false)
	}
}
