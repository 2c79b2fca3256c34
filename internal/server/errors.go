package server

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/watch"
)

// refuse returns the refusal of a request.
func refuse(code catalog.Code, format string, args ...any) error {
	return &catalog.Error{Code: code, Message: fmt.Sprintf(format, args...)}
}

// tooLarge returns the refusal of a request above a limit, and busy that of one more object than
// limit.
func tooLarge(limit, size int, format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrTooLarge, Limit: uint64(limit), Size: uint64(size), Message: fmt.Sprintf(format, args...)}
}

func busy(limit int, format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrBusy, Limit: uint64(limit), Size: uint64(limit) + 1, Message: fmt.Sprintf(format, args...)}
}

// closingError returns the error that ends streams when the server closes.
func closingError() error { return refuse(catalog.ErrUnavailable, "this node is being closed") }

// public converts an error of the node or the history to the error for the caller: with the
// leader's address, and always with a code.
func (s *Server) public(err error) error {
	var (
		notLeader *raftnode.NotLeaderError
		restored  *raftnode.RestoredError
		compacted *watch.CompactedError
		slow      *watch.SlowError
		replaced  *watch.RestoredError
		hidden    *hiddenError
		code      catalog.Code
	)
	switch {
	case err == nil:
		return nil
	case errors.As(err, &hidden):
		return hidden.error
	case errors.Is(err, catalog.ErrOutcomeUnknown):
		return err
	case errors.As(err, &notLeader):
		return s.notLeader(notLeader)
	case errors.As(err, &restored):
		return &api.RestoredError{Incarnation: restored.Current}
	case errors.As(err, &replaced):
		return &api.RestoredError{Incarnation: replaced.Incarnation}
	case errors.As(err, &slow):
		// Not from slow.Last: revisions up to there were read from the history, but may never have
		// been sent.
		return refuse(catalog.ErrBusy, "this stream is read too slowly: read on from the last revision that you got")
	case errors.As(err, &compacted):
		return &api.CompactedError{Oldest: lowestStart(compacted.Oldest)}
	case errors.As(err, &code), isForeign(err):
		return err
	case errors.Is(err, raftnode.ErrClosed), errors.Is(err, watch.ErrClosed), s.node.Err() != nil:
		return refuse(catalog.ErrUnavailable, "this node has ended: %s", err)
	}
	return err
}

// lowestStart returns the lowest revision that a watch can start from, given the first revision that
// the history has: the start is exclusive.
func lowestStart(oldest catalog.Revision) catalog.Revision {
	if oldest == 0 {
		return 0
	}
	return oldest - 1
}

// isForeign reports whether an error has its own gRPC status, or comes from a context.
func isForeign(err error) bool {
	var st interface{ GRPCStatus() *status.Status }
	return errors.As(err, &st) || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

func (s *Server) notLeader(e *raftnode.NotLeaderError) error {
	out := &api.NotLeaderError{Leader: e.Leader, Addr: e.APIAddr}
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

// withReason sets the reason of an error that refuse or busy has just created, and returns the error.
func withReason(r catalog.Reason, err error) error {
	var e *catalog.Error
	if errors.As(err, &e) {
		e.Reason = r
	}
	return err
}
