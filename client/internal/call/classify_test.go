package call

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// A call that can change the state for good must report an unknown outcome if its response is lost.
func TestKindOf_OnlyHarmlessCallsAreRepeatable(t *testing.T) {
	callerSequenced := &pb.PutRequest{Client: &pb.ClientRef{ClientId: 1, Sequence: 1}}
	for _, tt := range []struct {
		request      any
		unregistered bool
		want         callKind
	}{
		{request: &pb.GetRequest{}, want: kindRepeatable},
		{request: &pb.RouteRequest{}, want: kindRepeatable},
		{request: &pb.KeepAliveRequest{}, want: kindRepeatable},
		{request: &pb.RouteRequest{CreatePartitions: true}, want: kindIdempotentChange},
		{request: &pb.RoutePartitionRequest{Create: true}, want: kindIdempotentChange},
		{request: &pb.UnregisterClientRequest{}, want: kindIdempotentChange},
		{request: &pb.RemoveMemberRequest{}, want: kindOnce},
		{request: &pb.PutRequest{}, want: kindWrite},
		{request: &pb.PutRequest{}, unregistered: true, want: kindOnce},
		{request: callerSequenced, want: kindCallerSequencedWrite},
		{request: callerSequenced, unregistered: true, want: kindCallerSequencedWrite},
	} {
		c := &Caller{cfg: Config{Registers: !tt.unregistered}}
		if got := c.classify(tt.request).kind; got != tt.want {
			t.Errorf("kind of classify(%T{%[1]v}) = %d, want %d (unregistered: %t)", tt.request, got, tt.want, tt.unregistered)
		}
	}
}

func TestClassify_TransportErrors(t *testing.T) {
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for code, want := range map[codes.Code][2]Verdict{
		codes.OK:                {VerdictFinal, VerdictFinal},
		codes.ResourceExhausted: {VerdictFinal, VerdictFinal},
		codes.DeadlineExceeded:  {VerdictAmbiguousElsewhere, VerdictAmbiguous},
		codes.Unavailable:       {VerdictAmbiguousElsewhere, VerdictAmbiguousElsewhere},
		codes.Internal:          {VerdictAmbiguous, VerdictAmbiguous},
	} {
		err := &api.RPCError{Status: code}
		wantEqual(t, code.String(), [2]Verdict{VerdictOf(t.Context(), err), VerdictOf(canceled, err)}, want)
	}

	rpc, _ := errors.AsType[*api.RPCError](errorOf(context.DeadlineExceeded))
	wantEqual(t, "status of a context error", rpc.Status, codes.DeadlineExceeded)
}

func TestClassify_Requests(t *testing.T) {
	readAt := func(level pb.ConsistencyLevel) *pb.GetRequest {
		return &pb.GetRequest{Consistency: &pb.Consistency{Level: level}}
	}
	for request, want := range map[any]callClass{
		&pb.GetRequest{}: {kind: kindRepeatable, needs: needsLeader, size: readCost},
		readAt(pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE):    {kind: kindRepeatable, size: readCost},
		readAt(pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST): {kind: kindRepeatable, needs: needsService},
		&pb.PutRequest{}:         {kind: kindOnce, needs: needsLeader, size: writeOverhead},
		&pb.RenewClientRequest{}: {kind: kindRepeatable, needs: needsRenewal},
		&pb.StatusRequest{}:      {kind: kindRepeatable},
		&pb.WatchRequest{}:       {kind: kindRepeatable, needs: needsService},
		&emptypb.Empty{}:         {kind: kindOnce, isUnsupervised: true},
	} {
		if got := new(Caller).classify(request); got != want {
			t.Errorf("classify(%T{%[1]v}) = %+v, want %+v", request, got, want)
		}
	}
}

// Do finds the unary method of every command.
func TestUnaryOf_EveryCommand(t *testing.T) {
	command := (&pb.Command{}).ProtoReflect()
	members := command.Descriptor().Fields()
	for i := range members.Len() {
		req := command.NewField(members.Get(i)).Message().Interface().(wire.Request)
		if _, _, err := unaryOf(req); err != nil {
			t.Error(err)
		}
	}
}

func TestClassify_WriteWithCallersReference(t *testing.T) {
	c := &Caller{cfg: Config{Registers: true}}
	for _, ref := range []*pb.ClientRef{{ClientId: 1}, {Sequence: 1}} {
		wantEqual(t, "kind", c.kindOfWrite(&pb.AllocateIDsRequest{Client: ref}), kindCallerSequencedWrite)
	}
}

func TestClassify_NodeOwesApplicationsCallNothing(t *testing.T) {
	wantEqual(t, "expectation", callClass{isUnsupervised: true}.firstExpectation(), connection.ExpectNothing)
}
