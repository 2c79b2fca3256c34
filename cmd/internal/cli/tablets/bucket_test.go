package tablets

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// An operator needs the reported logs to choose the replica that loses the fewest rows.
func TestLeaderlessText_ListsReportedLogs(t *testing.T) {
	t.Parallel()
	got := leaderlessText(&pb.Bucket{
		Table: "shop.t", Partition: "x", Bucket: 3, Cause: "it waits",
		State: &pb.BucketState{Logs: []*pb.LogEnd{{ServerId: 1, Epoch: 2, Offset: 70}}},
	})
	const want = "bucket 3 of shop.t/x has no leader: it waits; the log of server 1 ends at offset 70 in epoch 2"
	if got != want {
		t.Errorf("text = %q, want %q", got, want)
	}
}
