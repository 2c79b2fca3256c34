package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/raftnode"
)

// Reject returns an error that rejects a request with the given code.
func Reject(code catalog.Code, format string, args ...any) error {
	return &catalog.Error{Code: code, Message: fmt.Sprintf(format, args...)}
}

// TooLarge returns a TOO_LARGE error for a request whose size exceeds limit.
func TooLarge(limit, size int, format string, args ...any) error {
	return &catalog.Error{
		Code: catalog.ErrTooLarge, Limit: uint64(limit), Size: uint64(size), Message: fmt.Sprintf(format, args...),
	}
}

// Busy returns a BUSY error for a request that would exceed the given limit.
func Busy(limit int, format string, args ...any) error {
	return &catalog.Error{
		Code: catalog.ErrBusy, Limit: uint64(limit), Size: uint64(limit) + 1, Message: fmt.Sprintf(format, args...),
	}
}

// ClosingError returns the error that terminates streams when the server shuts down.
func ClosingError() error { return Reject(catalog.ErrUnavailable, "node is shutting down") }

// clientError converts an error from the node or the watch history to the form that clients see. It
// adds the error code and, for a NotLeaderError, the leader's address.
func (s *Server) clientError(err error) error {
	if err == nil { // return before the variables below are allocated
		return nil
	}

	var (
		notLeader *catalog.NotLeaderError
		slow      *watch.SlowError
		hidden    *hiddenError
		code      catalog.Code
	)
	switch {
	case errors.As(err, &hidden):
		return hidden.error
	case errors.Is(err, catalog.ErrOutcomeUnknown):
		return s.explainNotServing(err)
	case errors.As(err, &notLeader):
		return cmp.Or(s.node.CheckServing(), s.notLeader(notLeader))
	case errors.Is(err, catalog.ErrUnavailable):
		return s.explainNotServing(err)
	case errors.As(err, &slow):
		// Do not report slow.Last to the client. Revisions up to slow.Last were read from the
		// history, but may never have been sent.
		return Reject(catalog.ErrBusy,
			"stream closed because the client is reading too slowly: resume from the last revision received")
	case errors.As(err, &code), isStatusOrContextError(err):
		return err
	case errors.Is(err, raftnode.ErrClosed), errors.Is(err, watch.ErrClosed), s.node.Err() != nil:
		return Reject(catalog.ErrUnavailable, "node has stopped: %s", err)
	}
	return err
}

// explainNotServing adds catalog.ReasonNotServing to the error of a call that this node has failed to complete, if
// the node does not serve. Its client then knows that a retry needs another node.
func (s *Server) explainNotServing(err error) error {
	if s.node.CheckServing() == nil {
		return err
	}

	described := api.ErrorToProto(err)
	if described.GetDetail().GetReason() != "" {
		return err
	}
	return &catalog.Error{Code: api.CodeOf(err), Reason: catalog.ReasonNotServing, Message: described.GetMessage()}
}

// lowestStart returns the lowest revision that a watch can start from, given the oldest revision in
// the history. The start revision is exclusive.
func lowestStart(oldest catalog.Revision) catalog.Revision {
	if oldest == 0 {
		return 0
	}
	return oldest - 1
}

// isStatusOrContextError reports whether err has its own gRPC status or is a context error.
func isStatusOrContextError(err error) bool {
	var st interface{ GRPCStatus() *status.Status }
	return errors.As(err, &st) || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

func (s *Server) notLeader(e *catalog.NotLeaderError) error {
	out := new(*e)
	if out.Leader == "" {
		if id := s.node.Leader(); id != s.id {
			out.Leader = id
		}
	}
	if out.Leader != "" && out.Addr == "" {
		out.Addr = s.apiAddr(out.Leader)
	}
	return out
}

// withReason sets the Reason field of an error and returns the error. The error must be newly
// created by Reject or Busy.
func withReason(r catalog.Reason, err error) error {
	var e *catalog.Error
	if errors.As(err, &e) {
		e.Reason = r
	}
	return err
}

// Recovering runs a handler and converts any panic to an error, so that the node keeps
// running.
func (s *Server) Recovering(method string, handler func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = s.Panicked(method, p)
		}
	}()
	return handler()
}

// StatusError converts err to the gRPC status error that is returned to the client.
func (s *Server) StatusError(err error) error {
	if err == nil {
		return nil
	}
	return api.StatusFromError(s.clientError(err)).Err()
}

// Panicked logs a handler panic and returns the error for the client.
func (s *Server) Panicked(method string, p any) error {
	s.cfg.Logger.LogAttrs(context.Background(), slog.LevelError, "handler panicked",
		slog.String("method", method), slog.String("panic", fmt.Sprint(p)), slog.String("stack", string(debug.Stack())))
	return status.Error(codes.Internal, "internal error in "+method+"; see the node's log for details")
}
