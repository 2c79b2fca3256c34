package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// The steps of a failover go up by ID. This file helps a node to choose the rows that it settles ahead of them, with
// catalog.ElectDefault. No command depends on it.

// newestShare is the fraction of all partitions that NewestPartitions returns.
const newestShare = 100

// MayFailOver reports whether buckets with the given leaders may be waiting for a failover, or will soon be.
func (s *State) MayFailOver(leaders ...catalog.ServerID) bool {
	isLate := func(id catalog.ServerID) bool { return s.isAlive(id) && !s.isRenewing(id) }
	return s.FailingOver() || slices.ContainsFunc(leaders, isLate)
}

// LatestFailover returns a revision that increases when another failover starts, or 0 if none is running.
func (s *State) LatestFailover() (start catalog.Revision) {
	for id := range tree.All(&s.failing) {
		v, _ := tree.Get(&s.servers, id)
		start = max(start, v.Revision)
	}
	return start
}

// NewestPartitions returns the partitions that are most likely to be written, starting with the newest.
func (s *State) NewestPartitions() (list []catalog.ObjectRef) {
	id := s.cluster.NextPartition
	for range (tree.Len(&s.partIDs) + newestShare - 1) / newestShare {
		p, _ := tree.Before(&s.partIDs, id)
		id = p.ID
		list = append(list, catalog.ObjectRef{Table: p.Table, Partition: catalog.Some(id)})
	}
	return list
}

// IsUnsettled reports whether a running failover has yet to change a bucket of a table or partition.
func (s *State) IsUnsettled(object catalog.ObjectRef) bool {
	ref, p, since := s.findPlacement(objectOf(object.Bucket(0)))
	if p == nil || ref.Object() != object || !s.FailingOver() {
		return false
	}

	e := s.elector(ref.Table)
	e.IsKept = s.isKept(ref)
	var space [stackServers]catalog.ServerID
	for i := range p.Len() {
		if b := p.Unpack(i, space[:0]); e.IsSettled(&b, since) {
			continue
		}

		b, changed := e.Settle(p.Bucket(i), since)
		needsStandIn := e.AllAreComplete(&b.BucketState) && !s.isAlive(b.Leader) && !b.Yield
		if changed || needsStandIn {
			return true
		}
	}
	return false
}
