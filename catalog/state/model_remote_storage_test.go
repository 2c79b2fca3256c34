package state

import (
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/opcode"
)

// modelStored models the RemoteStorage row of a table or partition. Each list is either nil or has
// one element per bucket.
type modelStored struct {
	offsets []int64
	ids     [][]uint64 // snapshot IDs
}

func (s modelStored) String() string { return fmt.Sprint("lake ", s.offsets, " snapshots ", s.ids) }

// findStorage returns the RemoteStorage row and the bucket count of a table or partition.
func (m *model) findStorage(table uint64, part catalog.Opt[catalog.PartitionID]) (*modelStored, int) {
	for _, t := range m.tables {
		if t.id != table {
			continue
		}
		if !part.Set && !t.partitioned {
			return &t.stored, t.buckets
		}
		for _, p := range t.parts {
			if part.Set && p.id == uint64(part.V) {
				return &p.stored, t.effective(p)
			}
		}
	}
	return nil, 0
}

func (m *model) commitLake(c catalog.CommitLakeSnapshot) outcome {
	t := m.tables[c.Table]
	switch {
	case !t.matches(c.TableID):
		return no(catalog.ErrTableNotExist)
	case t.imp != "":
		return no(catalog.ErrTableImporting)
	case c.ID == 0:
		return no(catalog.ErrInvalidArgument)
	case uint64(c.ID) <= t.lakeID:
		return no(catalog.ErrVersionConflict)
	case c.Expected.Set && uint64(c.Expected.V) != t.lakeID:
		return no(catalog.ErrVersionConflict)
	}

	for i, o := range c.Offsets {
		outOfOrder := i > 0 && o.Partition.V <= c.Offsets[i-1].Partition.V
		if outOfOrder || o.Partition.Set != t.partitioned {
			return no(catalog.ErrInvalidArgument)
		}
		s, count := m.findStorage(t.id, o.Partition)
		if s == nil {
			return no(catalog.ErrPartitionNotExists)
		}
		for _, b := range o.Buckets {
			if int(b.Bucket) >= count {
				return no(catalog.ErrUnknownTableOrBucket)
			}
		}
	}

	for _, o := range c.Offsets {
		s, count := m.findStorage(t.id, o.Partition)
		for _, b := range o.Buckets {
			if s.offsets == nil {
				s.offsets = make([]int64, count)
			}
			s.offsets[b.Bucket] = int64(b.Position.Offset)
		}
	}

	t.lakeID = uint64(c.ID)
	return outcome{Changed: true}
}

func (m *model) checkCaller(id catalog.ServerID, incarnation catalog.ServerIncarnation) catalog.Code {
	switch v := m.servers[int(id)]; {
	case v == nil:
		return catalog.ErrSessionExpired
	case v.incarnation != uint64(incarnation):
		return catalog.ErrFenced
	case v.expired:
		return catalog.ErrSessionExpired
	}
	return catalog.Done
}

func (m *model) commitSnapshots(c catalog.CommitSnapshots) outcome {
	if code := m.checkCaller(c.Server, c.Incarnation); code != catalog.Done {
		return no(code)
	}

	var res outcome
	for _, s := range c.Snapshots {
		code := catalog.Done
		row, count := m.findStorage(uint64(s.Bucket.Table), s.Bucket.Partition)
		leader, epoch, ok := m.leads(s.Bucket)
		switch {
		case ok && m.isSuccessor(s.Bucket.Object()):
			code = catalog.ErrLeaderNotAvailable
		case row == nil || int(s.Bucket.Bucket) >= count || !ok:
			code = catalog.ErrUnknownTableOrBucket
		case s.LeaderEpoch > epoch:
			code = catalog.ErrInvalidCoordinator
		case s.LeaderEpoch < epoch || c.Server != leader:
			code = catalog.ErrFencedLeaderEpoch
		default:
			if row.ids == nil {
				row.ids = make([][]uint64, count)
			}

			ids := row.ids[s.Bucket.Bucket]
			id := uint64(s.Snapshot.ID)
			switch {
			case len(ids) > 0 && id < ids[len(ids)-1]:
				code = catalog.ErrInvalidUpdateVersion
			case len(ids) == 0 || id > ids[len(ids)-1]:
				ids = append(slices.Clone(ids), id)
				row.ids[s.Bucket.Bucket] = ids[max(0, len(ids)-2):]
				res.Changed = true
			}
		}
		res.Buckets = append(res.Buckets, code)
	}
	return res
}

// bucketOf picks a random bucket of a partition or of the table itself. The bucket usually exists.
func (r *modelRun) bucketOf(path string) catalog.BucketRef {
	t := r.m.tables[path]
	if t == nil {
		return catalog.BucketRef{Table: 99}
	}
	ref := catalog.BucketRef{Table: catalog.TableID(t.id), Bucket: catalog.BucketID(r.between(0, 4))}
	if t.partitioned {
		ref.Partition = catalog.Some(catalog.PartitionID(r.upTo(0, r.m.nextPart)))
	}
	return ref
}

func (r *modelRun) storageCommand(kind catalog.Kind) catalog.Command {
	path := r.path()
	if kind == opcode.CommitLakeSnapshot {
		c := catalog.CommitLakeSnapshot{Table: path, TableID: r.tableID(path)}
		if t := r.m.tables[path]; t != nil {
			c.ID = catalog.SnapshotID(t.lakeID + r.upTo(0, 5))
			if r.coin("expect") {
				c.Expected = catalog.Some(catalog.SnapshotID(t.lakeID + one(r, []uint64{0, 0, 0, 1})))
			}
		}

		for range r.between(0, 2) {
			ref := r.bucketOf(path)
			c.Offsets = append(
				c.Offsets,
				catalog.LakeOffsets{
					Partition: ref.Partition,
					Buckets:   []catalog.BucketOffset{{Bucket: ref.Bucket, Position: atOffset(catalog.LogOffset(r.between(0, 99)))}},
				},
			)
		}
		return c
	}

	var c catalog.CommitSnapshots
	for range r.between(1, 3) {
		ref := r.bucketOf(path)
		leader, epoch, ok := r.m.leads(ref)
		if ok && r.between(0, 9) > 0 {
			c.Server = max(0, leader)
		}

		epoch += catalog.LeaderEpoch(one(r, []int{0, 0, 0, 0, 0, 1, -1}))
		c.Snapshots = append(
			c.Snapshots,
			catalog.SnapshotCommit{
				Bucket:      ref,
				LeaderEpoch: epoch,
				Snapshot:    catalog.BucketSnapshot{ID: catalog.SnapshotID(r.between(0, 20))},
			},
		)
	}

	if v := r.m.servers[int(c.Server)]; v != nil {
		c.Incarnation = catalog.ServerIncarnation(v.incarnation + one(r, []uint64{0, 0, 0, 0, 0, 0, 1}))
	}
	return c
}

func (r *modelRun) leads(ref catalog.BucketRef) (catalog.ServerID, catalog.LeaderEpoch, bool) {
	s, _, ok := r.tx.View().Bucket(ref)
	return s.Leader, s.LeaderEpoch, ok
}

func dumpStored(s *State, t catalog.TableID, p catalog.Opt[catalog.PartitionID]) string {
	var m modelStored
	if r, ok := s.RemoteStorage(t, p); ok {
		for _, o := range r.Offsets {
			m.offsets = append(m.offsets, int64(o.Offset))
		}
		for _, list := range r.Snapshots {
			var ids []uint64
			for _, x := range list {
				ids = append(ids, uint64(x.ID))
			}
			m.ids = append(m.ids, ids)
		}
	}
	return m.String()
}
