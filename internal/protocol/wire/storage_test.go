package wire

import (
	"errors"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func TestCommandFromProto_OffsetNeedsEpoch(t *testing.T) {
	for field, req := range map[string]Request{
		"offsets[0].buckets[1].record_epoch": &pb.CommitLakeSnapshotRequest{
			Offsets: []*pb.LakeOffsets{{Buckets: []*pb.BucketOffset{{}, {Bucket: 1, LogOffset: 7}}}},
		},
		"snapshots[1].snapshot.record_epoch": &pb.CommitSnapshotsRequest{Snapshots: []*pb.SnapshotCommit{
			{Snapshot: &pb.BucketSnapshot{LogOffset: 7, RecordEpoch: new(int32(-1))}},
			{Snapshot: &pb.BucketSnapshot{LogOffset: 7}},
		}},
	} {
		_, err := commandFromProto(req)
		if !errors.Is(err, catalog.ErrInvalidArgument) || !strings.Contains(err.Error(), field) {
			t.Errorf("commandFromProto() = %v, want an invalid argument that names %s", err, field)
		}
	}
}
