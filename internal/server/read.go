package server

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/wire"
	"github.com/stavedb/stave/raftnode"
)

// view is the state that an answer is read from, with the header of the answer.
type view struct {
	*catalog.State
	header *pb.ResponseHeader
	// call is charged for a response that can be large.
	call *call
}

// read returns a state with the requested consistency.
func (s *Server) read(ctx context.Context, want *pb.Consistency) (view, error) {
	c, err := wire.ConsistencyFromProto(want)
	if err != nil {
		return view{}, err
	}
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	ctx, release := s.node.UntilIsolated(ctx)
	defer release()
	st, err := s.node.Read(ctx, level(c))
	if err != nil {
		return view{}, err
	}
	if st.Incarnation().IsZero() {
		return view{}, refuse(catalog.ErrUnavailable, "node %s has no state yet: it has heard from no leader since its start", s.id)
	}
	s.node.CountReads(1)
	v := view{State: st, header: s.header(st), call: callOf(ctx)}
	if c.Level == wire.Stale {
		if err := s.checkAge(v, c.MaxAge); err != nil {
			return v, err
		}
	}
	return v, s.permitFrom(ctx, st)
}

// checkAge sets the age of a stale view in its header. It refuses a view that is older than most;
// 0: any age is accepted.
func (s *Server) checkAge(v view, most time.Duration) error {
	v.header.AgeMs = s.age()
	switch age := v.header.AgeMs; {
	case most == 0 || age != nil && *age <= uint64(most.Milliseconds()):
		return nil
	case age == nil:
		return refuse(catalog.ErrUnavailable, "node %s has not heard of a leader yet, consistency.max_age_ms is %d", s.id, most.Milliseconds())
	default:
		return refuse(catalog.ErrUnavailable, "node %s last heard of the leader %d ms ago, consistency.max_age_ms is %d", s.id, *age, most.Milliseconds())
	}
}

// consistent is a request with a consistency level.
type consistent interface{ GetConsistency() *pb.Consistency }

// answer answers a unary read from a state with the requested consistency. An invalid request is
// refused before it waits for that state.
func answer[R consistent, A any](ctx context.Context, s *Server, r R, check func(R) error, from func(view, R) (A, error)) (A, error) {
	var none A
	if err := check(r); err != nil {
		return none, err
	}
	v, err := s.read(ctx, r.GetConsistency())
	if err != nil {
		return none, err
	}
	return from(v, r)
}

// beforeDeadline returns a context that ends a little before its caller's deadline, so that the caller
// still gets the reason.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	d, ok := ctx.Deadline()
	if !ok {
		return ctx, func() {}
	}
	return context.WithDeadline(ctx, d.Add(-min(time.Until(d)/10, 200*time.Millisecond)))
}

// readForStream is read for the beginning of a stream, which has no deadline of its own.
func (s *Server) readForStream(ctx context.Context, want *pb.Consistency) (view, error) {
	ctx, cancel := s.bounded(ctx)
	defer cancel()
	v, err := s.read(ctx, want)
	if err == nil {
		s.pin(ctx, v.State)
	}
	return v, err
}

func level(c wire.Consistency) raftnode.Consistency {
	l := raftnode.Linearizable
	switch c.Level {
	case wire.AtLeast:
		l = raftnode.AtLeast(c.Revision)
	case wire.Stale:
		l = raftnode.Stale
	case wire.Linearizable:
	}
	if !c.Incarnation.IsZero() {
		l = l.In(c.Incarnation)
	}
	return l
}

// header returns the header for a state, with the leader if it is known.
func (s *Server) header(st *catalog.State) *pb.ResponseHeader {
	h := wire.Header(st.Incarnation(), st.Revision())
	if id := s.node.Leader(); id != "" {
		h.Leader = &pb.LeaderHint{NodeId: id}
		if m, ok := st.Member(id); ok {
			h.Leader.Address = m.APIAddr
		}
	}
	return h
}

// apiAddr returns the API address that a node announced, empty if it did not.
func (s *Server) apiAddr(id string) string {
	m, ok := s.node.State().Member(id)
	if !ok {
		return ""
	}
	return m.APIAddr
}

// age returns the time since this node last heard from the leader, in milliseconds; nil if it never
// did.
func (s *Server) age() *uint64 {
	st := s.node.Status()
	switch {
	case st.Role == "leader":
		return proto.Uint64(0)
	case st.LastContact.IsZero():
		return nil
	}
	return proto.Uint64(uint64(max(0, time.Since(st.LastContact).Milliseconds())))
}

// checkTable refuses a request that does not name a table.
func checkTable(path string, id *uint64) error {
	switch {
	case path == "" && id == nil:
		return refuse(catalog.ErrInvalidArgument, "table is empty and table_id is not set, want one of them")
	case path == "":
		return nil
	}
	_, _, err := catalog.SplitPath(path)
	return err
}

func noTable(id uint64) error {
	return refuse(catalog.ErrTableNotExist, "table with id %d does not exist", id)
}

// findTable finds a table by path, by id, or by both.
func findTable(st *catalog.State, path string, id *uint64) (*catalog.Table, error) {
	if err := checkTable(path, id); err != nil {
		return nil, err
	}
	if path == "" {
		t, ok := st.TableByID(catalog.TableID(*id))
		if !ok || t.Dropped {
			return nil, noTable(*id)
		}
		return t, nil
	}
	t, ok := st.Table(path)
	switch {
	case !ok:
		return nil, refuse(catalog.ErrTableNotExist, "table %s does not exist", path)
	case id != nil && uint64(t.ID) != *id:
		return nil, refuse(catalog.ErrTableNotExist, "table %s with id %d does not exist, its id is %d", path, *id, t.ID)
	}
	return t, nil
}

// readLatest performs a linearizable read. It waits long enough for a failover, and then fails, so that
// the caller can try another node.
func (s *Server) readLatest(ctx context.Context) (*catalog.State, error) {
	ctx, cancel := context.WithTimeout(ctx, min(4*s.node.ElectionTimeout(), s.cfg.RequestTimeout))
	defer cancel()
	ctx, cancel = s.node.UntilIsolated(ctx)
	defer cancel()
	return s.node.Read(ctx, raftnode.Linearizable)
}
