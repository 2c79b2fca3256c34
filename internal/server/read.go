package server

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

// view is the state from which a response is read, together with the response header.
type view struct {
	*state.State
	header *pb.ResponseHeader
	// node is set if the view can serve a lookup of bucket leaders.
	node *raftnode.Node
	// call identifies the call that is charged for a large response.
	call *Call
	// ctx limits how long a read waits for a turn; see paceRead.
	ctx context.Context // a view does not outlive its call
}

// read returns a state with the requested consistency.
func (s *Server) read(ctx context.Context, want *pb.Consistency) (view, error) {
	c, err := wire.ConsistencyFromProto(want)
	if err != nil {
		return view{}, err
	}
	return s.readView(ctx, c, nodeConsistency(c))
}

// readView serves a request for consistency c with the given read of the node.
func (s *Server) readView(ctx context.Context, c wire.Consistency, read raftnode.Consistency) (view, error) {
	callCtx := ctx
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()

	var age *uint64
	if c.Level == wire.Stale {
		age = s.age(ctx, c.MaxAge)
	}

	st, err := s.readServing(ctx, c.Level, read)
	if err != nil {
		return view{}, err
	}

	s.node.Monitor().CountReads(1)
	v := view{State: st, header: s.header(st), node: s.node, call: CallOf(ctx), ctx: callCtx}
	v.header.AgeMs = age
	if err := s.checkAge(age, c.MaxAge); err != nil {
		return v, err
	}
	err = s.reauthorize(ctx, st)
	return v, err
}

// readServing is like readState, but applies the serving rule unless the level is stale.
func (s *Server) readServing(ctx context.Context, level wire.Level, read raftnode.Consistency) (*state.State, error) {
	if level == wire.Stale {
		return s.readState(ctx, read)
	}

	ctx, release, err := s.startServing(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	return s.readState(ctx, read)
}

// startServing applies the serving rule to an operation; see raftnode.Node.CheckServing. It returns an
// error if the operation must not start, and otherwise a context that interrupts it.
func (s *Server) startServing(ctx context.Context) (context.Context, context.CancelFunc, error) {
	if err := s.node.CheckServing(); err != nil {
		return nil, nil, err
	}
	ctx, release := s.node.WhileServing(ctx)
	return ctx, release, nil
}

// readState is like Node.Read, but fails if the node has not received any state yet.
func (s *Server) readState(ctx context.Context, c raftnode.Consistency) (*state.State, error) {
	st, err := s.node.Read(ctx, c)
	if err == nil && st.Incarnation().IsZero() {
		return nil, Reject(catalog.ErrUnavailable,
			"node %s has no state yet: it has not been in contact with a leader since it started", s.id)
	}
	return st, err
}

// checkAge returns an error if a stale view is older than maxAge. The age argument comes from
// Server.age. A maxAge of 0 accepts any age.
func (s *Server) checkAge(age *uint64, maxAge time.Duration) error {
	switch {
	case maxAge == 0:
		return nil
	case age == nil:
		return Reject(catalog.ErrUnavailable,
			"node %s has not caught up with a leader yet, and consistency.max_age_ms is %d", s.id, maxAge.Milliseconds())
	case *age <= uint64(maxAge.Milliseconds()):
		return nil
	default:
		return Reject(catalog.ErrUnavailable,
			"node %s was last known to be up to date %d ms ago, and consistency.max_age_ms is %d", s.id, *age,
			maxAge.Milliseconds())
	}
}

// serveRead serves a unary read that is not a point read. It validates the request before
// it waits for a suitable state.
func serveRead[R wire.Read, A any](
	ctx context.Context, s *Server, r R, check func(R) error, from func(view, R) (A, error),
) (A, error) {
	var none A
	if err := check(r); err != nil {
		return none, err
	}
	v, err := s.read(ctx, r.GetConsistency())
	if err != nil {
		return none, err
	}
	v.ctx = ctx
	return from(v, r)
}

// beforeDeadline returns a context that expires shortly before the deadline of ctx, so that the
// client receives a specific error before its own deadline expires.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	d, ok := ctx.Deadline()
	if !ok {
		return ctx, func() {}
	}
	margin := min(time.Until(d)/10, 200*time.Millisecond)
	return context.WithDeadline(ctx, d.Add(-margin))
}

// readForStream is like Server.read, but is used at the start of a stream. It applies the request
// timeout, because a stream has no deadline of its own. It also pins the state; see Meter.Pin.
func (s *Server) readForStream(ctx context.Context, want *pb.Consistency) (view, error) {
	ctx, cancel := s.withRequestTimeout(ctx)
	defer cancel()
	v, err := s.read(ctx, want)
	if err != nil {
		return v, err
	}
	v.call.Meter.Pin(v.State)
	return v, nil
}

// readForList is like readForStream, but also waits for a turn; see Meter.Pace.
func (s *Server) readForList(ctx context.Context, want *pb.Consistency) (view, error) {
	v, err := s.readForStream(ctx, want)
	if err != nil {
		return v, err
	}
	err = v.call.Meter.Pace(ctx, TurnWork)
	return v, err
}

func nodeConsistency(c wire.Consistency) raftnode.Consistency {
	var l raftnode.Consistency
	switch c.Level {
	case wire.AtLeast:
		l = raftnode.AtLeast(c.Revision)
	case wire.Stale:
		l = raftnode.Stale
	default:
		l = raftnode.Linearizable
	}
	if !c.Incarnation.IsZero() {
		l = l.In(c.Incarnation)
	}
	return l
}

// header returns the response header for st, including the leader if it is known. The caller must not
// modify its nested messages, which responses share.
func (s *Server) header(st *state.State) *pb.ResponseHeader {
	shared := s.sharedHeader(st)
	return &pb.ResponseHeader{Incarnation: shared.Incarnation, Revision: shared.Revision, Leader: shared.Leader}
}

// sharedHeader is like header, but the caller must not modify the result at all.
func (s *Server) sharedHeader(st *state.State) *pb.ResponseHeader {
	key := headerKey{incarnation: st.Incarnation(), revision: st.Revision(), leader: s.id}
	if !s.node.Leads() { // this is much cheaper than looking up the leader
		key.leader = s.node.Leader()
	}
	if last := s.lastHeader.Load(); last != nil && last.key == key {
		return last.header
	}

	h := wire.Header(key.incarnation, key.revision)
	if key.leader != "" {
		h.Leader = &pb.LeaderHint{NodeId: key.leader}
		if m, ok := st.Member(key.leader); ok {
			h.Leader.Address = m.APIAddr
		}
	}
	s.lastHeader.Store(&cachedHeader{key: key, header: h})
	return h
}

type cachedHeader struct {
	key    headerKey
	header *pb.ResponseHeader
}

// headerKey is everything that a header depends on.
type headerKey struct {
	incarnation catalog.Incarnation
	revision    catalog.Revision
	leader      string
}

// apiAddr returns the API address that a node has announced, or "" if there is none.
func (s *Server) apiAddr(id string) string {
	m, ok := s.node.State().Member(id)
	if !ok {
		return ""
	}
	return m.APIAddr
}

// age returns the result of raftnode.Node.Age in milliseconds, or nil if the age is unknown. Call it
// before reading the state.
func (s *Server) age(ctx context.Context, limit time.Duration) *uint64 {
	age, ok := s.node.Age(ctx, limit)
	if !ok {
		return nil
	}
	return proto.Uint64(uint64(age.Milliseconds()))
}

// checkTable returns an error unless a request specifies a valid table path or a table ID.
func checkTable(path string, id *uint64) error {
	switch {
	case path == "" && id == nil:
		return Reject(catalog.ErrInvalidArgument, "one of table or table_id is required")
	case path == "":
		return nil
	}
	_, _, err := catalog.SplitPath(path)
	return err
}

func tableNotFound(id uint64) error {
	return Reject(catalog.ErrTableNotExist, "table with ID %d does not exist", id)
}

// findTable looks up a table by path, by ID, or by both.
func findTable(st *state.State, path string, id *uint64) (*catalog.Table, error) {
	if err := checkTable(path, id); err != nil {
		return nil, err
	}
	if path == "" {
		t, ok := st.TableByID(catalog.TableID(*id))
		if !ok || t.Dropped || t.Returning || t.Origin.IsPending() {
			return nil, tableNotFound(*id)
		}
		return t, nil
	}

	t, ok := st.Table(path)
	switch {
	case !ok:
		return nil, Reject(catalog.ErrTableNotExist, "table %s does not exist", path)
	case t.Returning:
		return nil, Reject(catalog.ErrTableNotExist, "table %s is being undropped, and does not exist until that ends", path)
	case id != nil && uint64(t.ID) != *id:
		return nil, Reject(catalog.ErrTableNotExist,
			"table %s with ID %d does not exist; its current ID is %d", path, *id, t.ID)
	}
	return t, nil
}

// withFailoverTimeout applies a timeout that is long enough for a leader failover, but short enough
// that the client can still try another node.
func (s *Server) withFailoverTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, min(4*s.node.ElectionTimeout(), s.cfg.RequestTimeout))
}

// readLatest performs a linearizable read, which may be administrative.
func (s *Server) readLatest(ctx context.Context, linearizable raftnode.Consistency) (*state.State, error) {
	ctx, cancel := s.withFailoverTimeout(ctx)
	defer cancel()
	ctx, release, err := s.startServing(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	return s.node.Read(ctx, linearizable)
}

// withRequestTimeout applies Config.RequestTimeout to an operation within a stream.
func (s *Server) withRequestTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, s.cfg.RequestTimeout)
}
