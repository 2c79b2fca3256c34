package server

import (
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/wire"
)

// outcomeUnknown returns the error to report when a write may have entered the log. The error does
// not wrap the cause, because the cause's code could wrongly imply that nothing was changed.
func outcomeUnknown(cause error) error {
	return reject(catalog.ErrOutcomeUnknown,
		"the write may or may not have been applied: %s", status.Convert(cause).Message())
}

// writeStatus returns OUTCOME_UNKNOWN for a write that was interrupted by a deadline, a
// cancellation, a closed connection or a panic. It returns other statuses unchanged.
func writeStatus(req any, err error) error {
	var rpc *api.RPCError
	if err == nil || !wire.Mutates(req) || !errors.As(api.ErrorFromStatus(status.Convert(err)), &rpc) {
		return err
	}
	switch rpc.Status {
	// the write was rejected rather than interrupted
	case codes.InvalidArgument, codes.NotFound, codes.ResourceExhausted, codes.Unimplemented:
		return err
	default:
		return api.StatusFromError(outcomeUnknown(err)).Err()
	}
}
