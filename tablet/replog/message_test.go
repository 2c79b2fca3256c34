package replog

import (
	"math"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func TestReply_FitsItemBytes(t *testing.T) {
	bucket := routing.TableBucket{Table: math.MaxInt64, Partition: math.MaxInt64, Bucket: math.MaxInt32}
	largest := reply{Bucket: bucket, Finished: true, Position: catalog.Some(tablet.Position{
		Bucket: bucket, Epoch: math.MaxInt32, Follower: catalog.Lease{ID: math.MaxInt32, Incarnation: math.MaxInt64},
		Assignment: math.MaxInt32, End: math.MaxInt64, LastEpoch: math.MaxInt32, Committed: math.MaxInt64,
		DiskLevel: catalog.DiskExhausted, FreeBytes: math.MaxInt64, ReserveBytes: math.MaxInt64,
	})}

	data, err := codec.Marshal(&largest)
	if err != nil || len(data) > itemBytes {
		t.Errorf("Marshal() returned %d bytes and %v, want at most %d", len(data), err, itemBytes)
	}
}
