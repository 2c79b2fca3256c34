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
	"github.com/stavedb/stave/internal/testing/testkit"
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

// newServer creates the servers of a node. The tune function may be nil.
func newServer(tb testing.TB, handlers server.Config, tune func(*Config)) *Server {
	tb.Helper()
	handlers.Logger = testLog()
	handlers.SpoolDir = tb.TempDir()
	cfg := Config{
		Config: rpc.Config{Config: handlers},
		HTTP:   gateway.Config{Gatherer: handlers.Gatherer, PProf: http.HandlerFunc(pprof.Index)},
		Front:  gateway.NewFront(func() gateway.Waiting { return gateway.Waiting{} }, handlers.Node.TLS()),
	}
	if tune != nil {
		tune(&cfg)
	}

	s := testkit.Must(rpc.New(cfg.Config))(tb)
	testkit.NoError(tb, cfg.Front.Open(s, cfg.HTTP))
	return &Server{ID: cfg.Node.Status().ID, Handlers: s.Handlers(), API: s, Front: cfg.Front}
}

// Ready returns nil if the node can serve requests.
func (s *Server) Ready(ctx context.Context) error {
	_, err := s.Handlers.Ready(ctx)
	return err
}

// Close closes the servers, but not the node.
func (s *Server) Close(ctx context.Context) error {
	frontErr := s.Front.Close(ctx) // first, because it forwards requests to the gRPC server
	apiErr := s.API.Close(ctx)
	return errors.Join(frontErr, apiErr)
}
