package server

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// pointRead is a read of one object, from a unary, streaming or direct call.
type pointRead struct {
	req  wire.Read
	want wire.Consistency
	// invalid is what is wrong with req. Only an authorized caller learns of it.
	invalid error
	// err is set if the read must not be served, or has failed. Server.query skips a read that has it already.
	err error
}

func newPointRead(req wire.Read) pointRead {
	r := pointRead{req: req, invalid: checkPointRead(req)}
	if r.invalid == nil {
		r.want, r.invalid = wire.ConsistencyFromProto(req.GetConsistency())
	}
	return r
}

func (r *pointRead) isValid() bool { return r.err == nil && r.invalid == nil }

// queryResult is the state that serves a batch of point reads.
type queryResult struct {
	state *state.State
	ageMs *uint64 // nil unless a read is stale and the age is known
}

// query chooses one state for a batch of reads. It is the only path from the API to a point read: it applies
// the serving rule, authorizes and audits. The caller passes each read whose err is still nil to dispatchRead,
// and then all of them to observeReads. An error applies to the whole batch.
//
// A read with wire.AtLeast must be alone. If prompt is not nil, query does not wait for an election or a
// revision; see raftnode.Consistency.Prompt.
func (s *Server) query(
	ctx context.Context, call *Call, reads []pointRead, prompt <-chan struct{},
) (queryResult, error) {
	strictest, maxAge := strictestOf(reads)
	var res queryResult
	if maxAge.Set {
		res.ageMs = s.age(ctx, maxAge.V)
	}

	var err error
	res.state, err = s.chooseState(ctx, strictest, prompt)
	if err != nil {
		return res, err
	}
	if strictest.Level != wire.Linearizable && call.Name != "" {
		res.state = s.confirmReadDenials(ctx, call, reads, res.state)
	}

	s.node.Monitor().CountReads(len(reads))
	for i := range reads {
		if r := &reads[i]; r.err == nil {
			r.err = s.admitRead(call, res, r)
		}
	}
	return res, nil
}

// chooseState returns a state with the given consistency, as described at query.
func (s *Server) chooseState(ctx context.Context, c wire.Consistency, prompt <-chan struct{}) (*state.State, error) {
	if prompt == nil {
		return s.readServing(ctx, c.Level, nodeConsistency(c))
	}

	if err := s.node.CheckServing(); err != nil {
		return nil, err
	}
	if c.Level == wire.AtLeast && s.node.State().Revision() < c.Revision {
		return nil, Reject(catalog.ErrUnavailable, "revision %d has not been applied yet", c.Revision)
	}
	return s.readState(ctx, nodeConsistency(c).Prompt(prompt))
}

// strictestOf returns the consistency that satisfies all valid reads. If any of them is stale, it also returns
// their lowest maximum age, which is 0 if they have none.
func strictestOf(reads []pointRead) (strictest wire.Consistency, maxAge catalog.Opt[time.Duration]) {
	strictest.Level = wire.Stale
	for i := range reads {
		r := &reads[i]
		switch {
		case !r.isValid():
		case r.want.Level != wire.Stale:
			strictest = wire.Consistency{Level: r.want.Level, Revision: r.want.Revision}
		case maxAge.V == 0, r.want.MaxAge > 0 && r.want.MaxAge < maxAge.V:
			maxAge = catalog.Some(r.want.MaxAge)
		}
	}
	return strictest, maxAge
}

// confirmReadDenials returns the state in which to authorize reads that do not need the latest one. Like
// Server.Authorize, it checks with the leader before it lets the local state deny a read.
func (s *Server) confirmReadDenials(ctx context.Context, call *Call, reads []pointRead, st *state.State) *state.State {
	readLatest := sync.OnceValues(func() (*state.State, error) { return s.latestAccessState(ctx) })
	for i := range reads {
		r := &reads[i]
		if r.err != nil {
			continue
		}
		_, denial := s.authorizeAt(st, &call.Caller, r.req)
		if denial == nil {
			continue
		}

		latest, err := readLatest()
		if err == nil {
			return latest
		}
		r.err = s.wrapUnconfirmed(denial)
	}

	// A failed attempt to reach the leader can take seconds, so st may be out of date by now.
	return s.node.State()
}

// admitRead checks that the caller may send a read, and that the state has the requested consistency.
func (s *Server) admitRead(call *Call, res queryResult, r *pointRead) error {
	if err := s.authorizeItem(res.state, &call.Caller, r.req); err != nil {
		s.Audit(call, r.req, err)
		return err
	}
	if r.invalid != nil {
		return r.invalid
	}
	if want := r.want.Incarnation; !want.IsZero() && want != res.state.Incarnation() {
		return &catalog.RestoredError{Incarnation: res.state.Incarnation()}
	}
	return s.checkAge(res.ageMs, r.want.MaxAge)
}

// queryOne serves the point read of a unary call.
func (s *Server) queryOne(ctx context.Context, req wire.Read) (response proto.Message, err error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()

	call := CallOf(ctx)
	received := time.Now()
	reads := []pointRead{newPointRead(req)}
	defer func() {
		reads[0].err = err
		s.observeReads(ctx, call, reads, received)
	}()

	res, err := s.query(ctx, call, reads, nil)
	if err != nil {
		// If the caller also seems to lack a permission, that is the more useful message.
		if _, denial := s.authorizeAt(s.node.State(), &call.Caller, req); denial != nil {
			return nil, s.wrapUnconfirmed(denial)
		}
		return nil, err
	}
	if reads[0].err != nil {
		return nil, reads[0].err
	}
	return dispatchRead(view{State: res.state, header: s.headerOf(res), node: s.node, call: call, ctx: ctx}, req)
}

// headerOf returns the header for the responses to a batch. The caller must not modify it.
func (s *Server) headerOf(res queryResult) *pb.ResponseHeader {
	if res.ageMs == nil {
		return s.sharedHeader(res.state)
	}
	h := s.header(res.state)
	h.AgeMs = res.ageMs
	return h
}

// isPointRead reports whether req is a member of pb.Read.
func isPointRead(req any) bool {
	switch req.(type) {
	case *pb.GetRequest, *pb.GetDatabaseRequest, *pb.GetTableRequest, *pb.GetPartitionRequest, *pb.GetLayoutRequest:
		return true
	}
	return false
}

var errUnknownRead = Reject(catalog.ErrInvalidArgument, "read is not set, or its type is unknown to this node")

func checkPointRead(req wire.Read) error {
	switch r := req.(type) {
	case *pb.GetRequest:
		return checkKey(r)
	case *pb.GetDatabaseRequest:
		return checkDatabase(r)
	case *pb.GetTableRequest:
		return checkGetTable(r)
	case *pb.GetPartitionRequest:
		return checkPartition(r)
	case *pb.GetLayoutRequest:
		return checkLayout(r)
	}
	return errUnknownRead
}

// dispatchRead returns the response to a read that Server.query has admitted.
func dispatchRead(v view, req wire.Read) (proto.Message, error) {
	switch r := req.(type) {
	case *pb.GetRequest:
		return getKey(v, r)
	case *pb.GetDatabaseRequest:
		return getDatabase(v, r)
	case *pb.GetTableRequest:
		return getTable(v, r)
	case *pb.GetPartitionRequest:
		return getPartition(v, r)
	case *pb.GetLayoutRequest:
		return getLayout(v, r)
	}
	return nil, errUnknownRead
}
