package wire

import (
	"fmt"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// positionFromProto converts an offset and its optional epoch.
func positionFromProto(offset int64, epoch *int32) catalog.LogPosition {
	p := catalog.LogPosition{Offset: catalog.LogOffset(offset)}
	switch {
	case epoch != nil:
		p.Epoch = catalog.LeaderEpoch(*epoch)
	case offset != 0:
		p.Epoch = catalog.UnknownEpoch
	}
	return p
}

// recordEpochToProto returns nil for the start of a log, which follows no record.
func recordEpochToProto(p catalog.LogPosition) *int32 {
	if p == (catalog.LogPosition{}) {
		return nil
	}
	return new(int32(p.Epoch))
}

// missingRecordEpoch returns the error for an offset without an epoch. The format arguments name their message.
func missingRecordEpoch(offset int64, format string, args ...any) error {
	return invalid(fmt.Sprintf(format, args...)+".record_epoch", "not set",
		fmt.Sprintf("the leader epoch of the record before offset %d, or -1 if it is unknown", offset))
}

func checkSnapshotEpochs(commits []*pb.SnapshotCommit) error {
	for i, c := range commits {
		s := c.GetSnapshot()
		if s.GetLogOffset() > 0 && s.RecordEpoch == nil {
			return missingRecordEpoch(s.GetLogOffset(), "snapshots[%d].snapshot", i)
		}
	}
	return nil
}

func checkLakeEpochs(offsets []*pb.LakeOffsets) error {
	for i, o := range offsets {
		for j, b := range o.GetBuckets() {
			if b.GetLogOffset() > 0 && b.RecordEpoch == nil {
				return missingRecordEpoch(b.GetLogOffset(), "offsets[%d].buckets[%d]", i, j)
			}
		}
	}
	return nil
}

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
	if p == nil {
		return catalog.BucketSnapshot{}
	}
	return catalog.BucketSnapshot{
		ID: catalog.SnapshotID(p.GetSnapshotId()), Position: positionFromProto(p.GetLogOffset(), p.RecordEpoch),
		Location: p.GetLocation(),
	}
}

func bucketSnapshotToProto(s catalog.BucketSnapshot) *pb.BucketSnapshot {
	return &pb.BucketSnapshot{
		SnapshotId: uint64(s.ID), LogOffset: int64(s.Position.Offset), RecordEpoch: recordEpochToProto(s.Position),
		Location: s.Location,
	}
}

func bucketOffsetFromProto(p *pb.BucketOffset) catalog.BucketOffset {
	if p == nil {
		return catalog.BucketOffset{}
	}
	return catalog.BucketOffset{
		Bucket: catalog.BucketID(p.GetBucket()), Position: positionFromProto(p.GetLogOffset(), p.RecordEpoch),
	}
}

// LakeOffsetsFromProto converts the offsets of one partition.
func LakeOffsetsFromProto(p *pb.LakeOffsets) catalog.LakeOffsets {
	out := catalog.LakeOffsets{Buckets: convertEach(p.GetBuckets(), bucketOffsetFromProto)}
	if p != nil {
		out.Partition = optFromProto[catalog.PartitionID](p.PartitionId)
	}
	return out
}

func lakeOffsetsToProto(o catalog.LakeOffsets) *pb.LakeOffsets {
	return &pb.LakeOffsets{
		PartitionId: optToProto[uint64](o.Partition),
		Buckets: convertEach(o.Buckets, func(b catalog.BucketOffset) *pb.BucketOffset {
			return &pb.BucketOffset{
				Bucket: int32(b.Bucket), LogOffset: int64(b.Position.Offset), RecordEpoch: recordEpochToProto(b.Position),
			}
		}),
	}
}

// StoredOffsetsToProto converts the per-bucket lake offsets in r to their message.
func StoredOffsetsToProto(r *catalog.RemoteStorage) *pb.LakeOffsets {
	out := &pb.LakeOffsets{PartitionId: optToProto[uint64](r.Partition), Buckets: make([]*pb.BucketOffset, len(r.Offsets))}
	rows := make([]pb.BucketOffset, len(r.Offsets))
	for i, o := range r.Offsets {
		rows[i].Bucket = int32(i)
		rows[i].LogOffset = int64(o.Offset)
		rows[i].RecordEpoch = recordEpochToProto(o)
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
