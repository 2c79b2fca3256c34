package wire

import (
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func snapshotCommitFromProto(p *pb.SnapshotCommit) catalog.SnapshotCommit {
	return catalog.SnapshotCommit{
		Bucket: BucketRefFromProto(p.GetBucket()), LeaderEpoch: catalog.LeaderEpoch(p.GetLeaderEpoch()),
		Snapshot: bucketSnapshotFromProto(p.GetSnapshot()),
	}
}

func snapshotCommitToProto(c catalog.SnapshotCommit) *pb.SnapshotCommit {
	return &pb.SnapshotCommit{
		Bucket: BucketRefToProto(c.Bucket), LeaderEpoch: int32(c.LeaderEpoch), Snapshot: bucketSnapshotToProto(c.Snapshot),
	}
}

func bucketSnapshotFromProto(p *pb.BucketSnapshot) catalog.BucketSnapshot {
	return catalog.BucketSnapshot{
		ID: catalog.SnapshotID(p.GetSnapshotId()), Offset: catalog.LogOffset(p.GetLogOffset()), Location: p.GetLocation(),
	}
}

func bucketSnapshotToProto(s catalog.BucketSnapshot) *pb.BucketSnapshot {
	return &pb.BucketSnapshot{SnapshotId: uint64(s.ID), LogOffset: int64(s.Offset), Location: s.Location}
}

// LakeOffsetsFromProto converts the offsets of one partition.
func LakeOffsetsFromProto(p *pb.LakeOffsets) catalog.LakeOffsets {
	out := catalog.LakeOffsets{Buckets: convertEach(p.GetBuckets(), func(b *pb.BucketOffset) catalog.BucketOffset {
		return catalog.BucketOffset{Bucket: catalog.BucketID(b.GetBucket()), Offset: catalog.LogOffset(b.GetLogOffset())}
	})}
	if p != nil {
		out.Partition = optFromProto[catalog.PartitionID](p.PartitionId)
	}
	return out
}

func lakeOffsetsToProto(o catalog.LakeOffsets) *pb.LakeOffsets {
	return &pb.LakeOffsets{
		PartitionId: optToProto[uint64](o.Partition),
		Buckets: convertEach(o.Buckets, func(b catalog.BucketOffset) *pb.BucketOffset {
			return &pb.BucketOffset{Bucket: int32(b.Bucket), LogOffset: int64(b.Offset)}
		}),
	}
}

// StoredOffsetsToProto converts the per-bucket lake offsets in r to their message.
func StoredOffsetsToProto(r *catalog.RemoteStorage) *pb.LakeOffsets {
	out := &pb.LakeOffsets{PartitionId: optToProto[uint64](r.Partition), Buckets: make([]*pb.BucketOffset, len(r.Offsets))}
	rows := make([]pb.BucketOffset, len(r.Offsets))
	for i, o := range r.Offsets {
		rows[i].Bucket = int32(i)
		rows[i].LogOffset = int64(o)
		out.Buckets[i] = &rows[i]
	}
	return out
}

// SnapshotsToProto converts the bucket snapshots of partition p. For an unpartitioned table, p is
// nil. The count argument is the number of buckets. The stored argument may be nil if there are no
// snapshots.
func SnapshotsToProto(p *catalog.Partition, count int32, stored *catalog.RemoteStorage) *pb.PartitionSnapshots {
	out := &pb.PartitionSnapshots{Buckets: make([]*pb.BucketSnapshots, count)}
	if p != nil {
		out.PartitionId = (*uint64)(&p.ID)
		out.Partition = p.Name
	}
	for i := range out.Buckets {
		out.Buckets[i] = &pb.BucketSnapshots{}
		if stored != nil && i < len(stored.Snapshots) {
			out.Buckets[i].Snapshots = convertEach(stored.Snapshots[i], bucketSnapshotToProto)
		}
	}
	return out
}

// SnapshotsFromProto converts the snapshots of each bucket.
func SnapshotsFromProto(p *pb.PartitionSnapshots) [][]catalog.BucketSnapshot {
	return convertEach(p.GetBuckets(), func(b *pb.BucketSnapshots) []catalog.BucketSnapshot {
		return convertEach(b.GetSnapshots(), bucketSnapshotFromProto)
	})
}
