package api

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// errorDomain is the domain of the google.rpc.ErrorInfo in every Stave error.
const errorDomain = "stave"

// metadataCode is the key of the numeric code in ErrorInfo.
const metadataCode = "code"

// StatusFromError converts err to a gRPC status whose details are an ErrorInfo and a
// pb.ErrorDetail.
//
// A nil error becomes OK, and an error that has no code becomes UNKNOWN_SERVER_ERROR. A context
// error becomes the corresponding gRPC status, which has no details.
func StatusFromError(err error) *status.Status {
	if err == nil {
		return status.New(codes.OK, "")
	}
	if st := foreignStatus(err); st != nil {
		return st
	}

	e := ErrorToProto(err)
	code := catalog.Code(e.GetDetail().GetCode())
	st := status.New(lookupError(code).Status, e.GetMessage())
	full, derr := st.WithDetails(&errdetails.ErrorInfo{
		Reason: e.GetName(), Domain: errorDomain, Metadata: map[string]string{metadataCode: strconv.Itoa(int(code))},
	}, e.GetDetail())
	if derr != nil { // WithDetails fails only for status OK, and an error never maps to OK.
		return status.New(codes.Unknown, err.Error())
	}
	return full
}

// foreignStatus returns the gRPC status for an error that did not come from Stave, which is a gRPC
// or context error that has no Stave code. For all other errors, it returns nil.
func foreignStatus(err error) *status.Status {
	var rpc *RPCError
	if errors.As(err, &rpc) {
		return status.New(rpc.Status, rpc.Message)
	}

	var c catalog.Code
	if errors.As(err, &c) && c != catalog.Done {
		return nil
	}

	var s interface{ GRPCStatus() *status.Status }
	switch {
	case errors.As(err, &s) && s.GRPCStatus().Code() != codes.OK:
		return s.GRPCStatus()
	case errors.Is(err, context.Canceled):
		return status.New(codes.Canceled, err.Error())
	case errors.Is(err, context.DeadlineExceeded):
		return status.New(codes.DeadlineExceeded, err.Error())
	}
	return nil
}

// ErrorToProto converts a non-nil error to a message that can be sent within a stream.
func ErrorToProto(err error) *pb.Error {
	code := CodeOf(err)
	if code == catalog.Done {
		code = catalog.ErrUnknownServerError
	}

	d := &pb.ErrorDetail{Code: int32(code)}
	message := err.Error()
	var (
		rejection *catalog.Error
		notLeader *catalog.NotLeaderError
		stale     *routing.StaleError
		compacted *catalog.CompactedError
		restored  *catalog.RestoredError
	)
	switch {
	case errors.As(err, &notLeader):
		message = messageOf(err, notLeader, notLeader.Message)
		if notLeader.Leader != "" || notLeader.Addr != "" {
			d.Leader = &pb.LeaderHint{NodeId: notLeader.Leader, Address: notLeader.Addr}
		}
	case errors.As(err, &stale):
		message = cmp.Or(messageOf(err, stale, stale.Message), message)
		d.Layout = staleLayout(stale)
		d.Bucket = stale.Bucket.Bucket
		d.SentBucketCount = stale.Sent
	case errors.As(err, &compacted):
		message = messageOf(err, compacted, compacted.Message)
		oldest := uint64(compacted.Oldest)
		d.OldestRevision = &oldest
	case errors.As(err, &restored):
		message = messageOf(err, restored, restored.Message)
		d.Incarnation = &pb.Incarnation{Number: restored.Incarnation.Number, Random: restored.Incarnation.Random}
	case errors.As(err, &rejection):
		message = messageOf(err, rejection, rejection.Message)
		d.Limit = rejection.Limit
		d.Size = rejection.Size
		d.Current = rejection.Current
		d.Reason = string(rejection.Reason)
		d.Row = rejection.Row
		d.Existing = rejection.Existing
		d.RetryAfterMs = int64(rejection.RetryAfter)
	}

	message = strings.TrimPrefix(message, code.String()+": ") // the receiver adds the name again
	// Truncate a long message in the middle. The middle only quotes the request, whereas the end
	// contains the limit and the suggested fix.
	if len(message) > maxErrorBytes {
		head := message[:maxErrorBytes/2]
		tail := message[len(message)-maxErrorBytes/2:]
		message = strings.ToValidUTF8(head+"..."+tail, "")
	}
	return &pb.Error{Name: code.String(), Message: message, Detail: d}
}

// maxErrorBytes limits the length of an error message, because gRPC libraries reject trailers
// larger than 8 KiB.
const maxErrorBytes = 2 << 10

// messageOf returns the description to send for err. The inner argument is the typed error in err's
// chain, and message is the Message field of that typed error. If err is the typed error itself,
// messageOf returns only that message, so that the error code does not appear twice. If err wraps
// the typed error, messageOf returns the full text of err.
func messageOf(err, inner error, message string) string {
	if err == inner { //nolint:errorlint // this compares identity on purpose
		return message
	}
	return err.Error()
}

// ErrorFromStatus converts a gRPC status to an error. The error is a *catalog.NotLeaderError,
// *routing.StaleError, *catalog.CompactedError, *catalog.RestoredError or *catalog.Error, each of which unwraps to
// its catalog.Code. If the status did not come from a Stave node, the error is an *RPCError.
// ErrorFromStatus returns nil for OK.
func ErrorFromStatus(st *status.Status) error {
	if st.Code() == codes.OK {
		return nil
	}

	e := &pb.Error{Message: st.Message()}
	ours := false
	for _, d := range st.Details() {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			if d.GetDomain() == errorDomain {
				ours = true
				e.Name = d.GetReason()
				if n, err := strconv.ParseInt(d.GetMetadata()[metadataCode], 10, 32); err == nil && e.Detail == nil {
					e.Detail = &pb.ErrorDetail{Code: int32(n)}
				}
			}
		case *pb.ErrorDetail:
			e.Detail = d
		}
	}

	if !ours {
		return &RPCError{Status: st.Code(), Message: st.Message()}
	}
	return ErrorFromProto(e)
}

// ErrorFromProto converts e to an error, like ErrorFromStatus. It never returns nil. If e has no
// code, the error has the code catalog.ErrUnknownServerError.
func ErrorFromProto(e *pb.Error) error {
	d := e.GetDetail()
	code := catalog.Code(d.GetCode())
	if code == catalog.Done {
		code = codeByName(e.GetName())
	}

	switch {
	case code == catalog.ErrNotLeader:
		return &catalog.NotLeaderError{
			Leader:  d.GetLeader().GetNodeId(),
			Addr:    d.GetLeader().GetAddress(),
			Message: e.GetMessage(),
		}
	case code == catalog.ErrStaleMetadata && d.GetLayout() != nil:
		return staleFromProto(d, e.GetMessage())
	case code == catalog.ErrCompacted && d != nil && d.OldestRevision != nil:
		return &catalog.CompactedError{Oldest: catalog.Revision(d.GetOldestRevision()), Message: e.GetMessage()}
	case code == catalog.ErrRestored && d.GetIncarnation() != nil:
		return &catalog.RestoredError{Incarnation: incarnationFromProto(d.GetIncarnation()), Message: e.GetMessage()}
	default:
		return &catalog.Error{
			Code: code, Message: e.GetMessage(), Limit: d.GetLimit(), Size: d.GetSize(), Current: d.GetCurrent(),
			Reason: catalog.Reason(d.GetReason()), Row: d.GetRow(), Existing: d.GetExisting(),
			RetryAfter: catalog.Millis(d.GetRetryAfterMs()),
		}
	}
}

// codeByName looks up a code by name, for errors that were received without a numeric code.
func codeByName(name string) catalog.Code {
	for _, r := range errorRows {
		if r.Code != catalog.Done && r.Code.String() == name {
			return r.Code
		}
	}
	return catalog.ErrUnknownServerError
}

func staleLayout(e *routing.StaleError) *pb.Layout {
	l := &pb.Layout{
		Revision: uint64(e.Revision), TableId: uint64(e.Bucket.Table),
		Table: e.Table, Partition: e.Partition, BucketCount: e.Count, LayoutEpoch: uint64(e.Epoch),
	}
	if !e.Incarnation.IsZero() {
		l.Incarnation = &pb.Incarnation{Number: e.Incarnation.Number, Random: e.Incarnation.Random}
	}
	if e.Bucket.Partition != routing.NoPartition {
		l.PartitionId = new(uint64(e.Bucket.Partition))
	}
	return l
}

func staleFromProto(d *pb.ErrorDetail, message string) *routing.StaleError {
	l := d.GetLayout()
	e := &routing.StaleError{
		Incarnation: incarnationFromProto(l.GetIncarnation()), Revision: catalog.Revision(l.GetRevision()),
		Bucket: routing.TableBucket{
			Table: catalog.TableID(l.GetTableId()), Partition: routing.NoPartition, Bucket: d.GetBucket(),
		},
		Table: l.GetTable(), Partition: l.GetPartition(), Sent: d.GetSentBucketCount(), Count: l.GetBucketCount(),
		Epoch: catalog.Epoch(l.GetLayoutEpoch()), Message: message,
	}
	if l.PartitionId != nil {
		e.Bucket.Partition = catalog.PartitionID(l.GetPartitionId())
	}
	return e
}

func incarnationFromProto(p *pb.Incarnation) catalog.Incarnation {
	return catalog.Incarnation{Number: p.GetNumber(), Random: p.GetRandom()}
}
