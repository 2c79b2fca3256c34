package client

import (
	"context"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// LakeSnapshot is the latest lake snapshot of a table. To commit one, pass a
// catalog.CommitLakeSnapshot to Client.Do.
type LakeSnapshot struct {
	Table     catalog.TableID
	ID        catalog.SnapshotID
	Committed catalog.Millis // wall-clock time of the commit
	// Offsets contains the log position of every bucket, ordered by partition ID. It only covers
	// partitions that have data in the lake. Readers resume at these positions. They read
	// any partition that is not listed from the beginning.
	Offsets []catalog.LakeOffsets
}

// LakeSnapshot returns a table's latest lake snapshot, including a consistent list of the
// snapshot's offsets. It returns catalog.ErrTableNotExist or catalog.ErrLakeSnapshotNotExist if the
// table or snapshot does not exist.
func (c *Client) LakeSnapshot(ctx context.Context, table string, opts ...ReadOption) (LakeSnapshot, Meta, error) {
	pages, meta, err := list[pb.GetLakeSnapshotResponse](ctx, c, pb.Storage_GetLakeSnapshot_FullMethodName,
		&pb.GetLakeSnapshotRequest{Consistency: consistency(opts), Table: table})
	var out LakeSnapshot
	for _, m := range pages {
		out.Table = catalog.TableID(m.GetTableId())
		out.ID = catalog.SnapshotID(m.GetSnapshotId())
		out.Committed = catalog.Millis(m.GetCommitTimeMs())
		for _, o := range m.GetOffsets() {
			out.Offsets = append(out.Offsets, wire.LakeOffsetsFromProto(o))
		}
	}
	return out, meta, err
}

// PartitionSnapshots contains the bucket snapshots of one partition or of an unpartitioned table.
// To commit snapshots, pass a catalog.CommitSnapshots to Client.Do.
type PartitionSnapshots struct {
	Table catalog.TableID
	ID    catalog.Opt[catalog.PartitionID]
	Name  string
	// Buckets is indexed by bucket ID. Each element lists that bucket's snapshots, ordered by
	// snapshot ID, and may be empty.
	Buckets [][]catalog.BucketSnapshot
}

// Snapshots returns a consistent list of a table's bucket snapshots, ordered by partition name. If
// partition is not empty, the list is limited to that partition. It returns
// catalog.ErrTableNotExist or catalog.ErrPartitionNotExists if the table or partition does not
// exist.
func (c *Client) Snapshots(
	ctx context.Context, table, partition string, opts ...ReadOption,
) ([]PartitionSnapshots, Meta, error) {
	pages, meta, err := list[pb.ListSnapshotsResponse](ctx, c, pb.Storage_ListSnapshots_FullMethodName,
		&pb.ListSnapshotsRequest{Consistency: consistency(opts), Table: table, Partition: partition})
	var out []PartitionSnapshots
	for _, m := range pages {
		for _, p := range m.GetPartitions() {
			row := PartitionSnapshots{
				Table: catalog.TableID(m.GetTableId()), Name: p.GetPartition(), Buckets: wire.SnapshotsFromProto(p),
			}
			if p.PartitionId != nil {
				row.ID = catalog.Some(catalog.PartitionID(p.GetPartitionId()))
			}
			out = append(out, row)
		}
	}
	return out, meta, err
}
