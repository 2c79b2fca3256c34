package server

import (
	"bytes"
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Direct serves the commands and point reads of the embedding application on the caller's goroutine, each
// as a batch of one. It declines whatever is not routine, and the client then uses a stream. Direct calls are
// not charged to the request budget, because their memory and goroutines belong to the application. Direct is
// safe for concurrent use.
type Direct struct {
	server *Server
	// These calls stand in for the streams. They have no Meter.
	commands, reads Call

	closed <-chan struct{}
	close  context.CancelFunc
}

// NewDirect returns a Direct. The caller must call Close.
func (s *Server) NewDirect() *Direct {
	ctx, cancel := context.WithCancel(s.closing)
	d := &Direct{server: s, closed: ctx.Done(), close: cancel}
	d.commands.Caller = s.LocalCaller()
	d.commands.Method = pb.Cluster_Commands_FullMethodName
	d.reads.Caller = s.LocalCaller()
	d.reads.Method = pb.Cluster_Reads_FullMethodName
	return d
}

// Close declines the linearizable reads that are waiting for the leader.
func (d *Direct) Close() { d.close() }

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
			err := OutcomeUnknown(s.Panicked("a direct command", p))
			s.CountCall(d.commands.Method, err)
			out = wire.OutcomeToProto(ref.Sequence, nil, err)
		}
	}()

	// An audit record must have the command's outcome, even if the caller has stopped waiting.
	if s.isClosing() || s.audits(req) {
		return nil
	}

	list := []command{{req: req, ref: ref, received: time.Now()}}
	list[0].cmd, list[0].invalid = wire.CommandOf(req)
	finish := s.execute(ctx, &d.commands, list)
	finish()
	return s.commandOutcome(ref.Sequence, &list[0])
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

	received := time.Now()
	reads := []pointRead{newPointRead(req)}
	mayBeOutdated := reads[0].want.Level != wire.Linearizable && !s.node.HasAge(s.node.State())
	if s.isClosing() || mayBeOutdated {
		return nil, nil
	}
	res, err := s.query(ctx, &d.reads, reads, d.closed)
	if err != nil || reads[0].err != nil {
		return nil, nil
	}

	out = s.readOutcome(view{State: res.state, node: s.node, call: &d.reads}, &reads[0])
	s.observeReads(ctx, &d.reads, reads, received)

	// The outcome refers to rows of the state.
	if kv := out.GetGet().GetKeyValue(); kv != nil {
		kv.Value = bytes.Clone(kv.GetValue())
		return s.headerOf(res), out
	}
	return s.headerOf(res), proto.CloneOf(out)
}
