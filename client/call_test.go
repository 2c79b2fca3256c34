package client

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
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
		c := &Client{cfg: config{registers: !tt.unregistered}}
		if got := c.classify(tt.request).kind; got != tt.want {
			t.Errorf("kind of classify(%T{%[1]v}) = %d, want %d (unregistered: %t)", tt.request, got, tt.want, tt.unregistered)
		}
	}
}
