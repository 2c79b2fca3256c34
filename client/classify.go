package client

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// step is what a call does after an answer.
type step uint8

const (
	// stepDone: the answer is final.
	stepDone step = iota
	// stepAgain: nothing was changed; repeat after a pause.
	stepAgain
	// stepElsewhere: nothing was changed; repeat on another node at once.
	stepElsewhere
	// stepUnclear: the write may have been executed; repeat with the same sequence after a pause.
	stepUnclear
	// stepBroken: like stepUnclear, but on another node at once.
	stepBroken
	// stepLost: the client record is gone; this attempt was not executed.
	stepLost
	// stepRestored: the client record is gone, and this attempt may have been executed in a history
	// that a restore replaced.
	stepRestored
)

// classify returns the step that follows the error of one attempt. own is the context of the
// attempt: if it has ended, the caller caused the error, not the network.
func classify(own context.Context, err error) step {
	var stream *streamError
	if errors.As(err, &stream) {
		return stream.step(classify(own, stream.err))
	}
	var rpc *api.RPCError
	if errors.As(err, &rpc) {
		return classifyRPC(own, rpc.Status)
	}
	code := api.CodeOf(err)
	switch code {
	case catalog.Done:
		return stepDone
	case catalog.ErrSessionExpired:
		if !catalog.ClientGone(err) {
			return stepDone // the lease of a tablet server is over, or a session that the request names
		}
		return stepLost
	case catalog.ErrRestored, catalog.ErrAlreadyAcknowledged:
		return stepRestored
	case catalog.ErrTableImporting, catalog.ErrGracePeriod: // the result of the command, kept for this sequence
		return stepDone
	case catalog.ErrUnknownServerError: // an error without a code of its own
		return stepUnclear
	}
	switch api.LookupError(code).Retry {
	case api.RetryBackoff:
		return stepAgain
	case api.RetryElsewhere:
		return stepElsewhere
	case api.RetrySameSequence:
		return stepUnclear
	default:
		return stepDone
	}
}

func classifyRPC(own context.Context, c codes.Code) step {
	switch c {
	case codes.OK:
		return stepDone
	case codes.Unimplemented, codes.InvalidArgument, codes.ResourceExhausted, codes.Unauthenticated, codes.PermissionDenied:
		return stepDone // refused before any handler ran
	case codes.Canceled, codes.DeadlineExceeded:
		if own.Err() != nil {
			return stepUnclear
		}
		return stepBroken
	case codes.Unavailable:
		return stepBroken
	default:
		return stepUnclear
	}
}

// callKind says when a call may be repeated.
type callKind uint8

const (
	// kindOnce may be repeated only if it was not executed.
	kindOnce callKind = iota
	// kindIdempotent may always be repeated: reads, and calls that have the same effect twice as
	// once.
	kindIdempotent
	// kindWrite may be repeated under its sequence.
	kindWrite
)

type reader interface{ GetConsistency() *pb.Consistency }

func kindOf(req any) callKind {
	switch req.(type) {
	case api.Request:
		return kindWrite
	case reader, *pb.RegisterClientRequest, *pb.RenewClientRequest, *pb.UnregisterClientRequest, *pb.KeepAliveRequest, *pb.DiagnosticsRequest, *pb.WatchRequest, *pb.FeedRequest:
		return kindIdempotent
	}
	return kindOnce
}

// expiresUnused reports whether a request only creates or extends a lease. A caller that gets no
// response must treat it as failed, and its effect expires.
func expiresUnused(req any) bool {
	switch req.(type) {
	case *pb.RegisterClientRequest, *pb.RenewClientRequest, *pb.KeepAliveRequest:
		return true
	}
	return false
}

// prefersLeader reports whether a request that is no command should go to the leader first. Any
// node answers it, but another node would have to ask the leader.
func prefersLeader(req any) bool {
	switch r := req.(type) {
	case *pb.RegisterClientRequest, *pb.RenewClientRequest, *pb.UnregisterClientRequest:
		return true // they change the state
	case *pb.StatusRequest:
		return false // the status is that of the node that answers
	case reader:
		return linearizable(r)
	}
	return false
}

func linearizable(r reader) bool {
	switch r.GetConsistency().GetLevel() {
	case pb.ConsistencyLevel_CONSISTENCY_LEVEL_UNSPECIFIED, pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE:
		return true
	default:
		return false
	}
}

// errorOf converts the error of a generated stub.
func errorOf(err error) error {
	if err == nil {
		return nil
	}
	st, ok := status.FromError(err)
	if !ok {
		st = status.FromContextError(err)
	}
	return api.ErrorFromStatus(st)
}

// withRef returns a copy of a write that carries ref. The other fields are shared.
func withRef(req api.Request, ref *pb.ClientRef) proto.Message {
	to := req.ProtoReflect().New()
	setFields(to, req.ProtoReflect())
	fd := to.Descriptor().Fields().ByName("client")
	if ref == nil {
		to.Clear(fd)
	} else {
		to.Set(fd, protoreflect.ValueOfMessage(ref.ProtoReflect()))
	}
	return to.Interface()
}

// setFields sets the fields of from in to. Their values are shared.
func setFields(to, from protoreflect.Message) {
	from.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		to.Set(fd, v)
		return true
	})
}
