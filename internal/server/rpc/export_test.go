package rpc

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
)

const (
	CallBytes       = callBytes
	ConnectionBytes = connectionBytes
	MaxFrameBytes   = maxFrameBytes
	MaxWatches      = maxWatches
	MessageValues   = messageValues
	PollInterval    = pollInterval
	SharedWait      = sharedWait
	TLSBytes        = tlsBytes
	SmallResponse   = smallResponse
	WatchBytes      = watchBytes
)

var (
	ConnWindow     = connWindow
	MaxConnections = maxConnections
	MaxPending     = maxPending
	Unmarshal      = unmarshal
)

type Codec = codec

func Measure(m protoreflect.MessageDescriptor, b []byte) (int64, error) {
	f := measure(m, b)
	return f.bytes, f.check()
}

func (s *Server) Calls() []*Call { return s.calls.all() }

func (s *Server) StreamSlots() chan struct{} { return s.scans.streams }

func (s *Server) ReadSlots() chan struct{} { return s.scans.reads }

func (s *Server) ServiceInfo() map[string]grpc.ServiceInfo { return s.grpc.GetServiceInfo() }

func (s *Server) SetMaxConnections(n int64) {
	s.budgets.connections = admission.NewBudget(n)
}

func (s *Server) Respond(memory *admission.Reservation, req, res any) (any, error) {
	c := s.newCall(server.Caller{}, "")
	c.memory = memory
	c.mustFinish = wire.Mutates(req)
	return c.respond(req, res)
}

func (c *Call) CheckStalled(waited time.Duration) error { return c.checkStalled(waited) }

func (s *Server) CloseConnections() { s.grpc.Stop() }

// WaitingConns returns the number of connections that are polled for heartbeats.
func (s *Server) WaitingConns() int { return len(s.waiting.all()) }
