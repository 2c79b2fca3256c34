package server

import (
	"math"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestEncodeFeed_MatchesGeneratedCode(t *testing.T) {
	full := feed.Activation{
		Bucket: catalog.BucketRef{Table: 1 << 40, Partition: catalog.Some[catalog.PartitionID](300), Bucket: 4095},
		Table:  "d.t", Partition: strings.Repeat("p", 20_000), Count: 4096, Creation: math.MaxUint64,
		Replicas: []catalog.ServerID{0, 200, math.MaxInt32},
		State: catalog.BucketState{
			Leader: 0, LeaderEpoch: 2, BucketEpoch: 3, CoordinatorEpoch: 4, Ready: true, ISR: []catalog.ServerID{0}, MinISR: 5,
			AssignmentEpoch: 6, Yield: true, Degraded: true, LossEpoch: 7, Eligible: []catalog.ServerID{8},
			Suspect: []catalog.ServerID{9}, Recovery: catalog.RecoverAll,
			Logs: []catalog.LogEnd{{Server: 10, Epoch: -1, Offset: 11}, {}},
		},
		Lifecycle: feed.Lifecycle{Seal: 12, Successor: catalog.Some(catalog.ObjectRef{Table: 13}), Kept: feed.KeptSource},
	}
	activations := []feed.Activation{full, {State: catalog.BucketState{Leader: catalog.NoServer}}, {
		Bucket:    catalog.BucketRef{Partition: catalog.Some[catalog.PartitionID](0)},
		Lifecycle: feed.Lifecycle{Pending: true, Successor: catalog.Some(catalog.ObjectRef{})},
	}}

	want := &pb.FeedResponse{Revision: 14, More: true}
	frame := testkit.Must(encodeFeed(want, activations))(t)
	for _, a := range activations {
		want.Activations = append(want.Activations, &pb.Activation{
			Bucket: wire.BucketRefToProto(a.Bucket), Table: a.Table, Partition: a.Partition, BucketCount: a.Count,
			State: wire.BucketStateToProto(catalog.Bucket{BucketState: a.State, Replicas: a.Replicas}),
			Seal:  uint64(a.Seal), Creation: a.Creation, Successor: wire.SuccessorToProto(a.Successor),
			Pending: a.Pending || a.Kept != feed.NotKept, Kept: pb.Kept(a.Kept),
		})
	}

	var got pb.FeedResponse
	testkit.NoError(t, proto.Unmarshal(mem.BufferSlice(frame).Materialize(), &got))
	if diff := cmp.Diff(want, &got, protocmp.Transform()); diff != "" {
		t.Errorf("decoded message (-want +got):\n%s", diff)
	}

	a := got.GetActivations()[0]
	for _, m := range []proto.Message{a, a.GetBucket(), a.GetState(), a.GetState().GetLogs()[0]} {
		fields := m.ProtoReflect().Descriptor().Fields()
		for i := range fields.Len() {
			if !m.ProtoReflect().Has(fields.Get(i)) {
				t.Errorf("%s is not set; add it to feed_encode.go and to this test", fields.Get(i).FullName())
			}
		}
	}
}

func TestEncodeFeed_AllocatesNothingPerActivation(t *testing.T) {
	activations := make([]feed.Activation, 512)
	msg := &pb.FeedResponse{Revision: 1}
	if n := testing.AllocsPerRun(5, func() { _, _ = encodeFeed(msg, activations) }); n > 8 {
		t.Errorf("a message takes %.0f allocations, want at most 8", n)
	}
}
