package api

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"

	"github.com/stavedb/stave/catalog"
)

// RPCError is an error from the transport, a proxy or the caller's context, rather than from a
// Stave node. After an RPCError, the outcome of a write is unknown. It unwraps to a catalog.Code
// and, if a context caused it, to the context's error.
type RPCError struct {
	Status  codes.Code
	Message string
}

// Error returns the status and its message.
func (e *RPCError) Error() string {
	return e.Code().String() + ": rpc " + e.Status.String() + ": " + e.Message
}

// Unwrap returns the error code and, if applicable, the context's error.
func (e *RPCError) Unwrap() []error {
	switch e.Status {
	case codes.Canceled:
		return []error{e.Code(), context.Canceled}
	case codes.DeadlineExceeded:
		return []error{e.Code(), context.DeadlineExceeded}
	default:
		return []error{e.Code()}
	}
}

// Code returns the error code that most closely matches the gRPC status.
func (e *RPCError) Code() catalog.Code {
	switch e.Status {
	case codes.DeadlineExceeded, codes.Canceled:
		return catalog.ErrRequestTimeOut
	case codes.Unavailable:
		return catalog.ErrNetwork
	case codes.InvalidArgument:
		return catalog.ErrInvalidArgument
	case codes.ResourceExhausted:
		return catalog.ErrTooLarge
	case codes.Unimplemented:
		return catalog.ErrUnknownCommand
	case codes.Unauthenticated:
		return catalog.ErrAuthenticate
	case codes.PermissionDenied:
		return catalog.ErrAuthorization
	default:
		return catalog.ErrUnknownServerError
	}
}

// CodeOf returns the first catalog.Code in the chain of err. It returns catalog.Done for nil, and
// catalog.ErrUnknownServerError for an error without a code.
func CodeOf(err error) catalog.Code {
	if err == nil {
		return catalog.Done
	}
	var c catalog.Code
	if errors.As(err, &c) {
		return c
	}
	return catalog.ErrUnknownServerError
}

// RetryOf returns the retry class of an error. For a transport error, the class applies only to
// reads, because the outcome of a write is unknown.
func RetryOf(err error) Retry {
	var rpc *RPCError
	if errors.As(err, &rpc) && rpc.Status == codes.Unavailable {
		return RetryElsewhere
	}
	return lookupError(CodeOf(err)).Retry
}
