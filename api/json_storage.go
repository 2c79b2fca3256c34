package api

import (
	pb "github.com/stavedb/stave/api/stave/v1"
)

// BucketSnapshot is the JSON of a snapshot of a bucket.
type BucketSnapshot struct {
	SnapshotID uint64 `json:"snapshot_id"`
	LogOffset  int64  `json:"log_offset"`
	Place      string `json:"place"`
}

// BucketSnapshots is the JSON of the snapshots of one bucket, in ascending order.
type BucketSnapshots struct {
	Bucket    int              `json:"bucket"`
	Snapshots []BucketSnapshot `json:"snapshots"`
}

// PartitionSnapshots is the JSON of the snapshots of a partition. ID and name are
// absent for a table without partitions.
type PartitionSnapshots struct {
	PartitionID *uint64           `json:"partition_id,omitempty"`
	Name        string            `json:"name,omitempty"`
	Buckets     []BucketSnapshots `json:"buckets"`
}

// SnapshotList is the JSON of the snapshots of a table, from one state.
type SnapshotList struct {
	Result
	TableID    uint64               `json:"table_id"`
	Partitions []PartitionSnapshots `json:"partitions"`
}

// LakeOffsets is the JSON of the log offsets up to which the lake contains a
// partition, one per bucket. The ID is absent for a table without partitions.
type LakeOffsets struct {
	PartitionID *uint64 `json:"partition_id,omitempty"`
	LogOffsets  []int64 `json:"log_offsets"`
}

// LakeSnapshot is the JSON of the newest lake snapshot of a table, from one state.
type LakeSnapshot struct {
	Result
	TableID     uint64        `json:"table_id"`
	SnapshotID  uint64        `json:"snapshot_id"`
	CommittedMS int64         `json:"committed_ms"`
	Partitions  []LakeOffsets `json:"partitions"`
}

// SnapshotListJSON makes the JSON of the chunks of a list.
func SnapshotListJSON(chunks []*pb.ListSnapshotsResponse) SnapshotList {
	out := SnapshotList{Partitions: []PartitionSnapshots{}}
	for _, c := range chunks {
		out.Result = ResultJSON(c.GetHeader())
		out.TableID = c.GetTableId()
		for _, p := range c.GetPartitions() {
			row := PartitionSnapshots{PartitionID: p.PartitionId, Name: p.GetPartition(), Buckets: []BucketSnapshots{}}
			for i, b := range p.GetBuckets() {
				row.Buckets = append(row.Buckets, BucketSnapshots{i, list(each(b.GetSnapshots(), bucketSnapshotJSON))})
			}
			out.Partitions = append(out.Partitions, row)
		}
	}
	return out
}

func bucketSnapshotJSON(s *pb.BucketSnapshot) BucketSnapshot {
	return BucketSnapshot{SnapshotID: s.GetSnapshotId(), LogOffset: s.GetLogOffset(), Place: s.GetLocation()}
}

// LakeSnapshotJSON makes the JSON of the chunks of a lake snapshot.
func LakeSnapshotJSON(chunks []*pb.GetLakeSnapshotResponse) LakeSnapshot {
	out := LakeSnapshot{Partitions: []LakeOffsets{}}
	for _, c := range chunks {
		out.Result = ResultJSON(c.GetHeader())
		out.TableID, out.SnapshotID, out.CommittedMS = c.GetTableId(), c.GetSnapshotId(), c.GetCommitTimeMs()
		for _, p := range c.GetOffsets() {
			out.Partitions = append(out.Partitions, LakeOffsets{p.PartitionId, list(each(p.GetBuckets(), (*pb.BucketOffset).GetLogOffset))})
		}
	}
	return out
}
