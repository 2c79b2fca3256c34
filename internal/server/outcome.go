package server

import (
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// OutcomeUnknown returns the error to report when a write may have entered the log. The error does
// not wrap the cause, because the cause's code could wrongly imply that nothing was changed.
func OutcomeUnknown(cause error) error {
	return Reject(catalog.ErrOutcomeUnknown,
		"the write may or may not have been applied: %s", status.Convert(cause).Message())
}

// WriteStatus returns OUTCOME_UNKNOWN for a write that was interrupted by a deadline, a
// cancellation, a closed connection or a panic. It returns other statuses unchanged.
func WriteStatus(req any, err error) error {
	if err == nil || !wire.Mutates(req) {
		return err
	}

	rpc, ok := errors.AsType[*api.RPCError](api.ErrorFromStatus(status.Convert(err)))
	if !ok { // an error with a Stave code already states the outcome
		return err
	}

	switch rpc.Status {
	// the write was rejected rather than interrupted
	case codes.InvalidArgument, codes.NotFound, codes.ResourceExhausted, codes.Unimplemented:
		return err
	default:
		return api.StatusFromError(OutcomeUnknown(err)).Err()
	}
}
