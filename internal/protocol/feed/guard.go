package feed

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/routing"
)

// GuardUpdate converts the step to an update for the server's guard.
//
// The update reports a table or partition as dropped only if a drop or a deletion covers all of its buckets.
// A bucket that was moved to another server does not count as a drop, because its partition still
// exists and this server may host other buckets of that partition. Such a bucket is listed in
// Removed, or omitted from the snapshot.
func (s *Step) GuardUpdate(server catalog.ServerID) guard.Update {
	u := guard.Update{
		Incarnation: s.Incarnation, Revision: s.Revision, Reset: s.Snapshot,
		Epochs: make(map[catalog.TableID]catalog.Epoch, len(s.Epochs)), Past: s.Past,
	}
	for _, e := range s.Epochs {
		u.Epochs[e.Table] = e.Epoch
		if e.Keyless {
			if u.Keyless == nil {
				u.Keyless = map[catalog.TableID]bool{}
			}
			u.Keyless[e.Table] = true
		}
	}

	for _, a := range s.Activations {
		u.Activations = append(u.Activations, guard.Activation{
			Bucket: TableBucket(a.Bucket), Table: a.Table, Partition: a.Partition, Count: a.Count,
			Leading: a.State.Leader == server, LeaderEpoch: a.State.LeaderEpoch,
			BucketEpoch: a.State.BucketEpoch, ISR: a.State.ISR,
		})
	}

	for _, r := range s.Removed {
		u.Removed = append(u.Removed, TableBucket(r))
	}

	for _, d := range s.Drops {
		addDropped(&u, d)
	}
	for _, d := range s.Deletions {
		if !d.Bucket.Set { // a moved bucket is not a drop
			addDropped(&u, catalog.ObjectRef{Table: d.Table, Partition: d.Partition})
		}
	}
	return u
}

func addDropped(u *guard.Update, d catalog.ObjectRef) {
	if !d.Partition.Set {
		u.DroppedTables = append(u.DroppedTables, d.Table)
		return
	}

	if u.DroppedPartitions == nil {
		u.DroppedPartitions = map[catalog.TableID][]catalog.PartitionID{}
	}
	u.DroppedPartitions[d.Table] = append(u.DroppedPartitions[d.Table], d.Partition.V)
}

// TableBucket converts a bucket reference to a routing.TableBucket.
func TableBucket(r catalog.BucketRef) routing.TableBucket {
	return routing.TableBucket{Table: r.Table, Partition: r.Partition.Or(routing.NoPartition), Bucket: int32(r.Bucket)}
}
