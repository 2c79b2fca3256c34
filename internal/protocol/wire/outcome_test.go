package wire

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// The outcome of a command is the same in a batch stream as in a unary call.
func TestOutcome_RoundTrip(t *testing.T) {
	done := catalog.Result{Revision: 4, Changed: true, BucketCount: 8, LayoutEpoch: 1}
	rejected := catalog.Result{
		Revision:  5,
		Rejection: catalog.Error{Code: catalog.ErrVersionConflict, Message: "m", Current: 3},
	}
	tests := []struct {
		name string
		give *pb.CommandOutcome
		want catalog.Result
		err  error
	}{
		{"done", OutcomeToProto(1, &done, nil), done, nil},
		{"rejected", OutcomeToProto(2, &rejected, nil), rejected, catalog.ErrVersionConflict},
		{"not leader", OutcomeToProto(3, nil, &catalog.NotLeaderError{Leader: "n2"}), catalog.Result{}, catalog.ErrNotLeader},
		{"unknown", OutcomeToProto(4, nil, catalog.ErrOutcomeUnknown), catalog.Result{}, catalog.ErrOutcomeUnknown},
		{"nothing set", &pb.CommandOutcome{}, catalog.Result{}, catalog.ErrOutcomeUnknown},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := outcomeFromProto(overTheWire(t, tt.give))
			if !errors.Is(err, tt.err) {
				t.Errorf("error = %v, want %v", err, tt.err)
			}
			if diff := cmp.Diff(tt.want, got, same); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// Sequence numbers are written to the log only for registered clients.
func TestStreamRef(t *testing.T) {
	c := &pb.SequencedCommand{Sequence: 7}
	if ref, err := StreamRef(&pb.CommandsRequest{}, c); err != nil || ref != (Ref{}) {
		t.Errorf("StreamRef without a client = %+v, %v, want the zero Ref", ref, err)
	}
	if ref, err := StreamRef(&pb.CommandsRequest{ClientId: 2, Ack: 6}, c); err != nil ||
		ref != (Ref{Client: 2, Sequence: 7, Ack: 6}) {
		t.Errorf("StreamRef with a client = %+v, %v, want client 2, sequence 7 and ack 6", ref, err)
	}

	for _, m := range []*pb.CommandsRequest{{Ack: 1}, {ClientId: 1}} {
		if _, err := StreamRef(m, &pb.SequencedCommand{}); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Errorf("StreamRef(%v) = %v, want ErrInvalidArgument", m, err)
		}
	}
}

// outcomeFromProto decodes the outcome of one command of a batch stream. As in a unary call, a rejection
// yields both a result and an error. If the outcome has neither a result nor an error, outcomeFromProto
// returns catalog.ErrOutcomeUnknown.
func outcomeFromProto(p *pb.CommandOutcome) (catalog.Result, error) {
	switch o := p.GetOutcome().(type) {
	case *pb.CommandOutcome_Result:
		r := ResultFromProto(o.Result)
		return r, r.Err()
	case *pb.CommandOutcome_Error:
		return catalog.Result{}, api.ErrorFromProto(o.Error)
	}
	return catalog.Result{}, &catalog.Error{
		Code: catalog.ErrOutcomeUnknown, Message: "the response contains neither a result nor an error",
	}
}
