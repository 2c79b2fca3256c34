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
	"github.com/stavedb/stave/internal/protocol/wire"
)

// step is a retry action: it specifies what a call does after an attempt.
type step uint8

const (
	// stepDone means that the response is final.
	stepDone step = iota
	// stepRetry means that nothing changed. Retry after a backoff.
	stepRetry
	// stepElsewhere means that nothing changed. Retry on another node immediately.
	stepElsewhere
	// stepAmbiguous means that the write may have been executed. Retry with the same sequence
	// number after a backoff.
	stepAmbiguous
	// stepBroken is like stepAmbiguous, but retries on another node immediately.
	stepBroken
	// stepLost means that the client's registration has expired, and this attempt was not executed.
	stepLost
	// stepRestored means that the client's registration no longer exists, and this attempt may have
	// been executed before a restore.
	stepRestored
)

// classify maps the error from one attempt to a retry action. It uses the attempt's context to
// distinguish a cancellation by the caller from a broken connection.
func classify(own context.Context, err error) step {
	if stream, ok := errors.AsType[*streamError](err); ok {
		return stream.step(classify(own, stream.err))
	}
	if rpc, ok := errors.AsType[*api.RPCError](err); ok {
		return classifyRPC(own, rpc.Status)
	}

	code := api.CodeOf(err)
	switch code {
	case catalog.Done:
		return stepDone
	case catalog.ErrClientExpired:
		return stepLost
	case catalog.ErrRestored, catalog.ErrAlreadyAcknowledged:
		return stepRestored
	// These errors are final. The cluster stores them as the write's result, so a retry with the
	// same sequence number would return the same error.
	case catalog.ErrTableImporting, catalog.ErrGracePeriod, catalog.ErrSessionExpired:
		return stepDone
	case catalog.ErrUnknownServerError: // an error without a specific code
		return stepAmbiguous
	}

	switch api.LookupError(code).Retry {
	case api.RetryBackoff:
		return stepRetry
	case api.RetryElsewhere:
		return stepElsewhere
	case api.RetrySameSequence:
		return stepAmbiguous
	default:
		return stepDone
	}
}

func classifyRPC(own context.Context, c codes.Code) step {
	switch c {
	case codes.OK:
		return stepDone
	case codes.Unimplemented, codes.InvalidArgument, codes.ResourceExhausted, codes.Unauthenticated,
		codes.PermissionDenied:
		return stepDone // rejected before any handler ran
	case codes.Canceled, codes.DeadlineExceeded:
		if own.Err() != nil {
			return stepAmbiguous
		}
		return stepBroken
	case codes.Unavailable:
		return stepBroken
	default:
		return stepAmbiguous
	}
}

// callKind determines when a call may be retried.
type callKind uint8

const (
	// kindOnce marks a call that may be retried only if it is known not to have been executed.
	kindOnce callKind = iota
	// kindIdempotent marks a call that may always be retried.
	kindIdempotent
	// kindWrite marks a call that may be retried with the same sequence number.
	kindWrite
)

func kindOf(req any) callKind {
	switch req.(type) {
	case wire.Request:
		return kindWrite
	case wire.Read, *pb.RegisterClientRequest, *pb.RenewClientRequest, *pb.UnregisterClientRequest, *pb.KeepAliveRequest,
		*pb.DiagnosticsRequest, *pb.WatchRequest, *pb.FeedRequest:
		return kindIdempotent
	}
	return kindOnce
}

// expiresUnused reports whether a request only creates or extends a lease. If such a request gets
// no response, the caller can treat it as failed, because any lease that it did create or extend
// will expire on its own.
func expiresUnused(req any) bool {
	switch req.(type) {
	case *pb.RegisterClientRequest, *pb.RenewClientRequest, *pb.KeepAliveRequest:
		return true
	}
	return false
}

// prefersLeader reports whether req should be sent to the leader first. It is only called for
// requests that are not commands. Any node can serve these requests, but a follower needs an extra
// round trip to the leader.
func prefersLeader(req any) bool {
	switch r := req.(type) {
	case *pb.RegisterClientRequest, *pb.RenewClientRequest, *pb.UnregisterClientRequest:
		return true // these requests change the state
	case *pb.StatusRequest:
		return false // each node reports its own status
	case wire.Read:
		return linearizable(r)
	}
	return false
}

func linearizable(r wire.Read) bool {
	switch r.GetConsistency().GetLevel() {
	case pb.ConsistencyLevel_CONSISTENCY_LEVEL_UNSPECIFIED, pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE:
		return true
	default:
		return false
	}
}

func stale(req any) bool {
	r, ok := req.(wire.Read)
	return ok && r.GetConsistency().GetLevel() == pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE
}

// errorOf converts an error returned by a generated gRPC stub to a Stave error.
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

// withRef returns a shallow copy of the write request req, and sets the copy's client reference to
// ref.
func withRef(req wire.Request, ref *pb.ClientRef) proto.Message {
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

// setFields copies the populated fields from the source message to the destination message. The
// copy is shallow.
func setFields(to, from protoreflect.Message) {
	from.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		to.Set(fd, v)
		return true
	})
}

// awaitsAck reports whether a write must wait until all earlier ones are acknowledged.
func awaitsAck(err error) bool {
	e, ok := errors.AsType[*catalog.Error](err)
	return ok && e.Reason == catalog.ReasonUnacknowledged
}
