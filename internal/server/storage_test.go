package server_test

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// Each partition is listed with the bucket count that it was created with, and a lake snapshot is
// committed atomically.
func TestStorage_OwnCounts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		storage := pb.NewStorageClient(s.Conn)
		server := testkit.Must(s.Placement.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
			ServerId: 1, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 60_000,
		}))(t)
		s.OrdersTable(2)
		p1 := testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("p1"),
		}))(t).GetPartitions()[0]

		testkit.Must(s.Catalog.RescaleTable(s.Ctx(), &pb.RescaleTableRequest{Table: "shop.orders", Buckets: 4}))(t)
		p2 := testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("p2"),
		}))(t).GetPartitions()[0]

		commit := &pb.CommitSnapshotsRequest{ServerId: 1, Incarnation: server.GetServer().GetIncarnation()}
		for _, bucket := range []int32{3, 4} {
			commit.Snapshots = append(commit.Snapshots, &pb.SnapshotCommit{
				Bucket:   &pb.BucketRef{TableId: p2.GetTableId(), PartitionId: &p2.PartitionId, Bucket: bucket},
				Snapshot: &pb.BucketSnapshot{SnapshotId: 7, LogOffset: 70, RecordEpoch: new(int32(0)), Location: "seven"},
			})
		}

		codes := testkit.Must(storage.CommitSnapshots(s.Ctx(), commit))(t).GetResult().GetBucketCodes()
		if len(codes) != 2 || codes[0] != 0 || catalog.Code(codes[1]) != catalog.ErrUnknownTableOrBucket {
			t.Errorf("bucket codes = %v, want success and ErrUnknownTableOrBucket", codes)
		}

		stream, err := storage.ListSnapshots(s.Ctx(), &pb.ListSnapshotsRequest{Table: "shop.orders"})
		list := all(t, stream, err)[0].GetPartitions()
		if len(list) != 2 || len(list[0].GetBuckets()) != 2 || len(list[1].GetBuckets()) != 4 ||
			list[1].GetPartition() != "p2" {
			t.Fatalf("snapshots = %v, want 2 partitions with 2 and 4 buckets", list)
		}
		if x := list[1].GetBuckets()[3].GetSnapshots(); len(x) != 1 || x[0].GetLocation() != "seven" ||
			x[0].GetLogOffset() != 70 {
			t.Errorf("snapshots of bucket 3 of p2 = %v, want one at location seven with offset 70", x)
		}

		lake := &pb.CommitLakeSnapshotRequest{Table: "shop.orders", SnapshotId: 1, Offsets: []*pb.LakeOffsets{
			{PartitionId: &p1.PartitionId, Buckets: []*pb.BucketOffset{{Bucket: 1, LogOffset: 10, RecordEpoch: new(int32(0))}}},
			{PartitionId: &p2.PartitionId, Buckets: []*pb.BucketOffset{{Bucket: 4, LogOffset: 10, RecordEpoch: new(int32(0))}}},
		}}
		_, err = storage.CommitLakeSnapshot(s.Ctx(), lake)
		wantCode(t, err, catalog.ErrUnknownTableOrBucket)
		got, err := storage.GetLakeSnapshot(s.Ctx(), &pb.GetLakeSnapshotRequest{Table: "shop.orders"})
		if err == nil {
			_, err = got.Recv()
		}

		wantCode(t, err, catalog.ErrLakeSnapshotNotExist)
		lake.Offsets[1].Buckets[0].Bucket = 3
		testkit.Must(storage.CommitLakeSnapshot(s.Ctx(), lake))(t)
		got, err = storage.GetLakeSnapshot(s.Ctx(), &pb.GetLakeSnapshotRequest{Table: "shop.orders"})
		response := all(t, got, err)[0]
		if o := response.GetOffsets(); response.GetSnapshotId() != 1 || len(o) != 2 || len(o[0].GetBuckets()) != 2 ||
			o[1].GetBuckets()[3].GetLogOffset() != 10 {
			t.Errorf("lake snapshot = %v, want ID 1 with the committed offsets of 2 partitions", response)
		}
	})
}
