package call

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
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Verdict is what one attempt reveals: whether the request was executed, and whether another node may
// do better.
type Verdict uint8

const (
	// VerdictFinal means success, or an error that another attempt would not change.
	VerdictFinal Verdict = iota
	// VerdictRetry means that the attempt was not executed. The same node may accept it later.
	VerdictRetry
	// VerdictRetryElsewhere means that the attempt was not executed. Another node may accept it now.
	VerdictRetryElsewhere
	// VerdictAmbiguous means that the attempt may have been executed.
	VerdictAmbiguous
	// VerdictAmbiguousElsewhere is like VerdictAmbiguous, but the node or its connection has failed.
	VerdictAmbiguousElsewhere
	// VerdictExpired means that the client's registration has expired, and the attempt was not executed.
	VerdictExpired
	// VerdictRestored means that the client's registration no longer exists, and the request may have
	// been executed before a restore.
	VerdictRestored
)

func (v Verdict) isAmbiguous() bool {
	return v == VerdictAmbiguous || v == VerdictAmbiguousElsewhere
}

func (v Verdict) needsOtherNode() bool {
	return v == VerdictRetryElsewhere || v == VerdictAmbiguousElsewhere
}

func (v Verdict) isRegistrationLost() bool {
	return v == VerdictExpired || v == VerdictRestored
}

// VerdictOf maps the error from one attempt to a verdict. It uses the attempt's context to
// distinguish a cancellation by the caller from a broken connection.
func VerdictOf(own context.Context, err error) Verdict {
	if stream, ok := errors.AsType[*streamError](err); ok {
		return stream.verdictForCall(VerdictOf(own, stream.err))
	}
	if rpc, ok := errors.AsType[*api.RPCError](err); ok {
		return verdictOfStatus(own, rpc.Status)
	}

	code := api.CodeOf(err)
	switch code {
	case catalog.Done:
		return VerdictFinal
	case catalog.ErrClientExpired:
		return VerdictExpired
	case catalog.ErrRestored, catalog.ErrAlreadyAcknowledged:
		return VerdictRestored
	// These errors are final. The cluster stores them as the write's result, so a retry with the
	// same sequence number would return the same error.
	case catalog.ErrTableImporting, catalog.ErrGracePeriod, catalog.ErrSessionExpired:
		return VerdictFinal
	case catalog.ErrUnknownServerError: // an error without a specific code
		return VerdictAmbiguous
	}

	switch api.RetryOf(code) {
	case api.RetryBackoff:
		return VerdictRetry
	case api.RetryElsewhere:
		return VerdictRetryElsewhere
	case api.RetrySameSequence:
		return VerdictAmbiguous
	default:
		return VerdictFinal
	}
}

func verdictOfStatus(own context.Context, c codes.Code) Verdict {
	switch c {
	case codes.OK:
		return VerdictFinal
	case codes.Unimplemented, codes.InvalidArgument, codes.ResourceExhausted, codes.Unauthenticated,
		codes.PermissionDenied:
		return VerdictFinal // rejected before any handler ran
	case codes.Canceled, codes.DeadlineExceeded:
		if own.Err() != nil {
			return VerdictAmbiguous
		}
		return VerdictAmbiguousElsewhere
	case codes.Unavailable:
		return VerdictAmbiguousElsewhere
	default:
		return VerdictAmbiguous
	}
}

// callKind determines whether a call may be repeated after an attempt that may have been executed.
// Every call may be repeated after an attempt that was not.
type callKind uint8

const (
	// kindOnce must not be repeated.
	kindOnce callKind = iota
	// kindRepeatable may be repeated, and simply fails if no response arrives. It is a read, or it creates
	// or extends a lease, which expires on its own.
	kindRepeatable
	// kindIdempotentChange may be repeated, but has an unknown outcome if no response arrives.
	kindIdempotentChange
	// kindWrite may be repeated with the same sequence number, which the client allocates.
	kindWrite
	// kindBatchedWrite is a kindWrite on the command stream.
	kindBatchedWrite
	// kindCallerSequencedWrite is a write that contains the caller's own client ID and sequence number.
	kindCallerSequencedWrite
)

func (k callKind) needsTicket() bool { return k == kindWrite || k == kindBatchedWrite }
func (k callKind) isWrite() bool     { return k.needsTicket() || k == kindCallerSequencedWrite }

// need is what a call needs from its node.
type need uint8

const (
	// needsAnyNode describes a call that even a node that does not serve may complete, such as a stale read.
	needsAnyNode need = iota
	// needsService describes a call that any node that serves completes by itself, such as a watch.
	needsService
	// needsLeader describes a call that a follower must forward, such as a write or a linearizable read.
	needsLeader
	// needsRenewal describes the renewal of a session or lease, which the budget never holds back.
	needsRenewal
)

// callClass has everything that the retry rules, the budget and the link need to know about a request.
type callClass struct {
	kind  callKind
	needs need
	// size is the room that an attempt needs in the send window, or 0 if it is exempt.
	size int
	// isUnsupervised is set if the node owes an attempt no sign of life. The attempt only opens a stream, or it
	// calls a service of the embedding application.
	isUnsupervised bool
}

func (c callClass) firstExpectation() connection.Expectation {
	if c.isUnsupervised {
		return connection.ExpectNothing
	}
	return connection.ExpectResponse
}

// batchedWriteClass returns the class of a command of the given size on the command stream.
func batchedWriteClass(size int) callClass {
	return callClass{kind: kindBatchedWrite, needs: needsLeader, size: size + writeOverhead}
}

// classify returns the class of any other request.
func (c *Caller) classify(req any) callClass {
	switch req := req.(type) {
	case wire.Request:
		return callClass{kind: c.kindOfWrite(req), needs: needsLeader, size: proto.Size(req) + writeOverhead}
	case *pb.StatusRequest, *pb.DiagnosticsRequest:
		return callClass{kind: kindRepeatable}
	case wire.Read:
		return classifyRead(req)
	case *pb.CheckStopRequest, *pb.WatchRequest, *pb.FeedRequest:
		return callClass{kind: kindRepeatable, needs: needsService}
	case *pb.RegisterClientRequest:
		return callClass{kind: kindRepeatable, needs: needsLeader}
	case *pb.RenewClientRequest, *pb.KeepAliveRequest:
		return callClass{kind: kindRepeatable, needs: needsRenewal}
	case *pb.UnregisterClientRequest:
		return callClass{kind: kindIdempotentChange, needs: needsLeader}
	default:
		return callClass{kind: kindOnce, isUnsupervised: !isOwnMessage(req)}
	}
}

func (c *Caller) kindOfWrite(req wire.Request) callKind {
	switch {
	case req.GetClient().GetClientId() != 0, req.GetClient().GetSequence() != 0:
		return kindCallerSequencedWrite
	case c.cfg.Registers:
		return kindWrite
	default:
		return kindOnce
	}
}

func classifyRead(req wire.Read) callClass {
	class := callClass{kind: kindRepeatable}
	if wire.Mutates(req) { // it creates missing partitions
		class.kind = kindIdempotentChange
	}

	switch {
	case isLinearizable(req):
		class.needs = needsLeader
		class.size = readCost
	case isStale(req):
		class.size = readCost
	default: // an at-least read may wait for long on a healthy node
		class.needs = needsService
	}
	return class
}

// isOwnMessage reports whether m is a message of Stave's API.
func isOwnMessage(m any) bool {
	message, ok := m.(proto.Message)
	return ok && message.ProtoReflect().Descriptor().FullName().Parent() == pb.File_stave_v1_cluster_proto.Package()
}

func isLinearizable(r wire.Read) bool {
	switch r.GetConsistency().GetLevel() {
	case pb.ConsistencyLevel_CONSISTENCY_LEVEL_UNSPECIFIED, pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE:
		return true
	default:
		return false
	}
}

func isStale(r wire.Read) bool {
	return r.GetConsistency().GetLevel() == pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE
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

// isNotServing reports whether a node has said that it does not serve, as opposed to failing one call.
func isNotServing(err error) bool {
	e, ok := errors.AsType[*catalog.Error](err)
	hasReason := ok && e.Reason == catalog.ReasonNotServing
	return hasReason || errors.Is(err, catalog.ErrDiverged)
}
