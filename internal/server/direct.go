package server

import (
	"bytes"
	"context"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/latency"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

// Direct serves the commands and point reads of the embedding application on the caller's goroutine,
// with the checks and handlers of the Commands and Reads streams. It declines whatever is not routine,
// and the client then uses a stream. Direct calls are not charged to the request budget, because their
// memory and goroutines belong to the application. Direct is safe for concurrent use.
type Direct struct {
	server *Server
	// These calls stand in for the streams. They have no Meter.
	commands, reads Call
	// Linearizable reads wait for the round in the next field, which has not started yet.
	next atomic.Pointer[directRound]
	wake chan struct{}
	stop context.CancelFunc
	done chan struct{} // closed when runRounds has returned
}

// directRound is one linearizable read on behalf of several callers.
type directRound struct {
	readers atomic.Int32
	done    chan struct{} // closed once the other fields are set
	state   *state.State  // nil if the read failed
	header  *pb.ResponseHeader
}

// NewDirect returns a Direct. The caller must call Close.
func (s *Server) NewDirect() *Direct {
	ctx, stop := context.WithCancel(s.closing)
	d := &Direct{server: s, wake: make(chan struct{}, 1), stop: stop, done: make(chan struct{})}
	d.commands.Caller = s.LocalCaller()
	d.commands.Method = pb.Cluster_Commands_FullMethodName
	d.reads.Caller = s.LocalCaller()
	d.reads.Method = pb.Cluster_Reads_FullMethodName
	d.next.Store(&directRound{done: make(chan struct{})})
	go d.runRounds(ctx)
	return d
}

// Close declines all current and future linearizable reads.
func (d *Direct) Close() {
	d.stop()
	<-d.done
}

// LocalCaller returns the identity of the embedding application, which is that of its node.
func (s *Server) LocalCaller() Caller {
	c := Caller{Nodes: []string{s.id}, Remote: "in-process"}
	if s.node.TLS() != nil { // use the certificate's name, as other nodes would
		c.Name = s.node.TLS().Name()
	}
	return c
}

// Command makes one attempt to execute a command. It returns nil if it declines the command. The caller
// owns the outcome, and the node does not retain req.
func (d *Direct) Command(ctx context.Context, ref wire.Ref, req wire.Request) (out *pb.CommandOutcome) {
	s := d.server
	defer func() {
		if p := recover(); p != nil {
			err := s.Panicked("a direct command", p)
			out = wire.OutcomeToProto(ref.Sequence, nil, OutcomeUnknown(err))
		}
	}()

	// An audit record must have the command's outcome, even if the caller has stopped waiting.
	if s.isClosing() || isAudited(req) {
		return nil
	}

	cmd, err := wire.CommandOf(req)
	if err != nil {
		return nil
	}
	if err := s.authorizeItem(s.node.State(), &d.commands.Caller, req); err != nil {
		return nil
	}

	ctx, release, err := s.startWrite(ctx)
	if err != nil {
		return nil
	}
	defer release()

	s.metrics.commands.Inc()
	var o raftnode.Outcome
	o.Result, o.Err = s.node.Submit(ctx, d.commands.envelope(ref), cmd)
	if wasExecuted(&o) {
		s.Audit(&d.commands, req, o.Err)
		o.Err = nil
	}
	return wire.OutcomeToProto(ref.Sequence, &o.Result, s.clientError(o.Err))
}

// Query serves a member of pb.Read. It returns a nil outcome if it declines the read, which it does after
// about two election timeouts at the latest. The caller owns the outcome, but must not modify the header.
func (d *Direct) Query(ctx context.Context, req wire.Read) (h *pb.ResponseHeader, out *pb.ReadOutcome) {
	s := d.server
	defer func() {
		if recover() != nil { // the stream reports the panic
			out = nil
		}
	}()

	read := queuedRead{req: req}
	read.want, read.err = wire.ConsistencyFromProto(req.GetConsistency())
	if read.err != nil || s.isClosing() {
		return nil, nil
	}

	v := view{call: &d.reads}
	if read.want.Level == wire.Linearizable {
		v.State, h = d.readLatest(ctx)
	} else {
		v.State, h = d.readLocal(ctx, read.want)
	}
	if v.State == nil {
		return nil, nil
	}
	if err := s.admitRead(v, h.AgeMs, &read); err != nil {
		return nil, nil
	}

	s.metrics.reads.Inc()
	s.node.CountReads(1)
	// The outcome refers to rows of the state.
	out = s.dispatchRead(v, req)
	if kv := out.GetGet().GetKeyValue(); kv != nil {
		kv.Value = bytes.Clone(kv.GetValue())
		return h, out
	}
	return h, proto.CloneOf(out)
}

// readLocal returns the node's state if it is recent enough for a read, and otherwise nil.
func (d *Direct) readLocal(ctx context.Context, want wire.Consistency) (*state.State, *pb.ResponseHeader) {
	var age *uint64
	if want.Level == wire.Stale {
		age = d.server.age(ctx, 0)
	}
	st, err := d.server.readState(ctx, raftnode.Stale)
	if err != nil {
		return nil, nil
	}

	lagging := st.Revision() < want.Revision || !d.server.node.HasAge(st) || d.server.node.CheckServing() != nil
	if lagging || d.server.checkAge(age, want.MaxAge) != nil {
		return nil, nil
	}

	h := d.server.header(st)
	h.AgeMs = age
	return st, h
}

// readLatest returns the result of a round that starts after the call, or nil.
func (d *Direct) readLatest(ctx context.Context) (*state.State, *pb.ResponseHeader) {
	r := d.next.Load()
	readers := r.readers.Add(1)
	if readers == 1 { // the first reader starts the round
		select {
		case d.wake <- struct{}{}:
		default:
		}
	}

	select {
	case <-r.done:
		return r.state, r.header
	case <-ctx.Done():
		return nil, nil
	}
}

// tryRead returns the latest state, or nil if another node may be faster.
func (d *Direct) tryRead(ctx context.Context) *state.State {
	node := d.server.node
	ctx, release, err := d.server.startServing(ctx)
	if err != nil {
		return nil
	}
	defer release()

	ctx, cancel := context.WithTimeout(ctx, node.ElectionTimeout())
	defer cancel()
	st, _ := node.Read(ctx, raftnode.Linearizable) // the state is nil
	return st
}

// runRounds executes the rounds. Sharing them saves each reader a timer and a header, which would cost more
// than the rest of the read.
func (d *Direct) runRounds(ctx context.Context) {
	defer close(d.done)
	s := d.server
	for {
		select {
		case <-d.wake:
		case <-ctx.Done():
			close(d.next.Load().done)
			return
		}

		r := d.next.Load()
		latency.Gather(func() int { return int(r.readers.Load()) })
		d.next.Store(&directRound{done: make(chan struct{})})
		s.metrics.rounds.Inc()
		r.state = d.tryRead(ctx)
		if r.state != nil {
			r.header = s.header(r.state)
		}
		close(r.done)
	}
}
