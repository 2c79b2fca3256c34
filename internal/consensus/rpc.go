package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// Peer methods reserved by this package. Package codec encodes their requests and responses. The numbers are part
// of peer protocol v1 and must not change.
const (
	methodTerm   = 0xF0 // returns the current term
	methodStatus = 0xF1 // takes a list of storedIndex and returns a PeerStatus
	methodGreet  = 0xF2 // returns an introduction, even to non-members
)

func (r *Replica) registerHandlers() {
	r.mux.Handle(methodGreet, func(context.Context, raftnet.Peer, []byte) ([]byte, error) { return r.introduce() })
	own := map[uint8]Handler{methodTerm: r.serveTerm, methodStatus: r.serveStatus}
	for _, handlers := range []map[uint8]Handler{own, r.cfg.Handlers} {
		for method, h := range handlers {
			r.mux.Handle(method, func(ctx context.Context, from raftnet.Peer, req []byte) ([]byte, error) {
				m, ok := r.Member(from.Node)
				if !ok || m.Directory != from.Directory {
					return nil, fmt.Errorf("node %s with directory %s is not a member of this cluster", from.Node, from.Directory)
				}
				return h(ctx, m, req)
			})
		}
	}
}

// Response is a member's response to Broadcast.
type Response struct {
	Member Member
	Data   []byte
	Err    error
}

// Broadcast sends a request concurrently to the given members, excluding this replica. The returned
// channel is closed after the last response. It has buffer space for all responses, so a caller
// that has received enough of them can cancel ctx and stop reading.
func (r *Replica) Broadcast(ctx context.Context, targets []Member, method uint8, req []byte) <-chan Response {
	ch := make(chan Response, len(targets))
	var left atomic.Int64
	left.Store(int64(len(targets)) + 1)
	finish := func() {
		if left.Add(-1) == 0 {
			close(ch)
		}
	}

	for _, m := range targets {
		if m.ID == r.cfg.ID {
			finish()
			continue
		}

		started := r.Go(func() {
			defer finish()
			data, err := r.Call(ctx, m, method, req)
			ch <- Response{Member: m, Data: data, Err: err}
		})
		if !started {
			finish()
		}
	}

	finish()
	return ch
}

// Call sends a request to one member and returns the response. ErrUnavailable means that the
// handler either did not run or returned an error. In the second case, the error message includes
// the handler's error. ErrOutcomeUnknown means that the handler may have run.
func (r *Replica) Call(ctx context.Context, m Member, method uint8, req []byte) ([]byte, error) {
	data, err := r.mux.Call(ctx, m.Directory, method, req)
	var broken *raftnet.PeerError
	switch {
	case err == nil:
		return data, nil
	case errors.As(err, &broken) && broken.MaybeSent:
		return nil, fmt.Errorf("call %s: %w: %w", m.ID, ErrOutcomeUnknown, err)
	default:
		return nil, unavailable("call %s: %s", m.ID, err)
	}
}
