package client

import (
	"context"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// LakeSnapshot is the newest lake snapshot of a table. Snapshots are committed with
// Do and a catalog.CommitLakeSnapshot.
type LakeSnapshot struct {
	Table     catalog.TableID
	ID        catalog.SnapshotID
	Committed catalog.Millis // wall time
	// Offsets has every bucket of the partitions that have data in the lake, in ascending order of
	// their ids. Readers continue at these offsets; a partition that is missing is read from its
	// beginning.
	Offsets []catalog.LakeOffsets
}

// LakeSnapshot reads the newest lake snapshot of a table with all its offsets, from
// one state. Errors: catalog.ErrTableNotExist, catalog.ErrLakeSnapshotNotExist.
func (c *Client) LakeSnapshot(ctx context.Context, table string, opts ...ReadOption) (LakeSnapshot, Meta, error) {
	pages, meta, err := list[pb.GetLakeSnapshotResponse](ctx, c, pb.Storage_GetLakeSnapshot_FullMethodName,
		&pb.GetLakeSnapshotRequest{Consistency: consistency(opts), Table: table})
	var out LakeSnapshot
	for _, m := range pages {
		out.Table, out.ID = catalog.TableID(m.GetTableId()), catalog.SnapshotID(m.GetSnapshotId())
		out.Committed = catalog.Millis(m.GetCommitTimeMs())
		for _, o := range m.GetOffsets() {
			out.Offsets = append(out.Offsets, api.LakeOffsetsFromProto(o))
		}
	}
	return out, meta, err
}

// PartitionSnapshots are the snapshots of the buckets of one partition, or of a
// table without partitions. Snapshots are committed with Do and a
// catalog.CommitSnapshots.
type PartitionSnapshots struct {
	Table catalog.TableID
	ID    catalog.Opt[catalog.PartitionID]
	Name  string
	// Buckets has one list per bucket, by the partition's own count, each in
	// ascending order of ids; it is empty for a bucket without snapshots.
	Buckets [][]catalog.BucketSnapshot
}

// Snapshots reads the snapshots of all buckets of a table, in the order of its
// partitions' names, or of one partition if its name is not empty, from one state.
// Errors: catalog.ErrTableNotExist, catalog.ErrPartitionNotExists.
func (c *Client) Snapshots(ctx context.Context, table, partition string, opts ...ReadOption) ([]PartitionSnapshots, Meta, error) {
	pages, meta, err := list[pb.ListSnapshotsResponse](ctx, c, pb.Storage_ListSnapshots_FullMethodName,
		&pb.ListSnapshotsRequest{Consistency: consistency(opts), Table: table, Partition: partition})
	var out []PartitionSnapshots
	for _, m := range pages {
		for _, p := range m.GetPartitions() {
			row := PartitionSnapshots{Table: catalog.TableID(m.GetTableId()), Name: p.GetPartition(), Buckets: api.SnapshotsFromProto(p)}
			if p.PartitionId != nil {
				row.ID = catalog.Some(catalog.PartitionID(p.GetPartitionId()))
			}
			out = append(out, row)
		}
	}
	return out, meta, err
}
