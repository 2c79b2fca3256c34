// Package testserver starts nodes with their gRPC and HTTP servers, for the tests of the packages
// server, rpc and gateway. The tests call the generated clients directly.
package testserver

import (
	"context"
	"errors"
	"net/http"
	"net/http/pprof"
	"testing"

	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/server/gateway"
	"github.com/stavedb/stave/internal/server/rpc"
)

// Config configures the servers of one node.
type Config struct {
	rpc.Config
	HTTP gateway.Config
	// Front, if set, is used instead of a new one.
	Front *gateway.Front
}

// Server consists of the handlers of a node and both of their transports.
type Server struct {
	ID       string
	Handlers *server.Server
	API      *rpc.Server
	Front    *gateway.Front
}

// start starts the servers after it has applied each function in tune that is not nil.
func start(tb testing.TB, handlers server.Config, tune ...func(*Config)) *Server {
	tb.Helper()
	handlers.Logger, handlers.SpoolDir = testLog(), tb.TempDir()
	cfg := Config{
		Config: rpc.Config{Config: handlers},
		HTTP:   gateway.Config{Gatherer: handlers.Gatherer, PProf: http.HandlerFunc(pprof.Index)},
		Front:  gateway.NewFront(func() gateway.Waiting { return gateway.Waiting{} }, handlers.Node.TLS()),
	}

	for _, f := range tune {
		if f != nil {
			f(&cfg)
		}
	}

	s, err := rpc.New(cfg.Config)
	if err == nil {
		err = cfg.Front.Open(s, cfg.HTTP)
	}
	if err != nil {
		tb.Fatalf("new server: %v", err)
	}
	return &Server{ID: cfg.Node.Status().ID, Handlers: s.Handlers(), API: s, Front: cfg.Front}
}

// Ready returns nil if the node can serve requests.
func (s *Server) Ready(ctx context.Context) error {
	_, err := s.Handlers.Ready(ctx)
	return err
}

// Close closes the servers, but not the node.
func (s *Server) Close(ctx context.Context) error {
	return errors.Join(s.Front.Close(ctx), s.API.Close(ctx))
}
