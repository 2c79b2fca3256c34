package server

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

// Server implements the API of one node. It is safe for concurrent use.
type Server struct {
	cfg     Config
	node    *raftnode.Node
	id      string // node ID
	metrics *metrics
	tracer  trace.Tracer  // nil if tracing is off
	spools  chan struct{} // semaphore for snapshot transfers

	closing context.Context // canceled by Stop, which terminates streams
	close   context.CancelFunc
	// planning is a semaphore that allows one rebalance plan to be computed at a time.
	planning chan struct{}
	// creations lets identical requests for missing partitions share a command.
	creations creations
	// auditErr is the error from the last write to the audit log, or nil if it succeeded.
	auditErr atomic.Pointer[error]
	// lastHeader saves building the same header for each response.
	lastHeader atomic.Pointer[cachedHeader]
	// requests limits the requests of each principal.
	requests *rateLimiter
	// rejections limits the audit records of each principal's rejected requests.
	rejections *rateLimiter
	group      sync.WaitGroup
}

// Services lists the gRPC services of the API.
var Services = []*grpc.ServiceDesc{
	&pb.Catalog_ServiceDesc, &pb.Placement_ServiceDesc, &pb.Storage_ServiceDesc, &pb.KV_ServiceDesc,
	&pb.Watch_ServiceDesc, &pb.Cluster_ServiceDesc,
	&pb.Access_ServiceDesc, &pb.Znodes_ServiceDesc,
}

// service implements the handlers for all API calls except those for which IsItem returns true.
type service struct {
	*Server
	pb.UnimplementedCatalogServer
	pb.UnimplementedPlacementServer
	pb.UnimplementedStorageServer
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	pb.UnimplementedClusterServer
	pb.UnimplementedAccessServer
	pb.UnimplementedZnodesServer
}

// New returns a Server. The caller must call Close.
func New(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}

	s := &Server{
		cfg:      cfg.withDefaults(),
		node:     cfg.Node,
		planning: make(chan struct{}, 1),
		spools:   make(chan struct{}, maxSpools.Get()),
		id:       cfg.Node.Status().ID,
		metrics:  newMetrics(cfg.Registerer),
	}
	if cfg.TracerProvider != nil {
		s.tracer = cfg.TracerProvider.Tracer("github.com/stavedb/stave/internal/server")
	}

	s.requests = newRateLimiter(s.cfg.MaxRequestsPerSecond)
	s.rejections = newRateLimiter(maxAuditedRejections)
	s.closing, s.close = context.WithCancel(context.Background())
	s.cfg.Logger = s.cfg.Logger.With("node", s.id)
	s.node.Monitor().SetConditions(s.conditions)
	s.node.Monitor().SetBackupListing(s.encodeOwnBackups)
	if cfg.Registerer != nil {
		cfg.Registerer.MustRegister(&verdictCollector{server: s})
	}
	return s, nil
}

// Register calls register for each service of the API and for the health service. The transport
// must pass unary calls through Unary.
func (s *Server) Register(register func(*grpc.ServiceDesc, any)) {
	for _, d := range Services {
		register(d, &service{Server: s})
	}
	register(&healthpb.Health_ServiceDesc, &healthService{server: s})
}

// IsItem reports whether req is a command or a point read, which can also be an item of a batch. Unary
// authorizes and audits it in the same way as a stream would.
func IsItem(req any) bool {
	_, isCommand := req.(wire.Request)
	return isCommand || isPointRead(req)
}

// Unary serves a unary call, with a timeout. A command or a point read is a batch of one, and has no handler.
// Any other call is authorized and passed to its handler.
func (s *Server) Unary(ctx context.Context, req any, handler grpc.UnaryHandler) (any, error) {
	cancel := func() {}
	if _, ok := ctx.Deadline(); !ok {
		ctx, cancel = s.withRequestTimeout(ctx)
	} else if wire.Mutates(req) { // report OUTCOME_UNKNOWN before the client's deadline expires
		ctx, cancel = beforeDeadline(ctx)
	}
	defer cancel()

	if w, ok := req.(wire.Request); ok {
		return s.write(ctx, w)
	}
	if isPointRead(req) {
		return s.queryOne(ctx, req.(wire.Read))
	}

	if err := s.AuthorizeMessage(ctx, CallOf(ctx), req, false); err != nil {
		return nil, err
	}
	if wire.Mutates(req) {
		ctx = raftnode.WithCaller(ctx, CallOf(ctx).basis())
	}
	return handler(ctx, req)
}

// Node returns the node that the server serves.
func (s *Server) Node() *raftnode.Node { return s.node }

// Logger returns the server's logger, which identifies the node.
func (s *Server) Logger() *slog.Logger { return s.cfg.Logger }

// Stop terminates streams with UNAVAILABLE, and makes the node report that it is not ready.
func (s *Server) Stop() { s.close() }

// Stopping returns a context that Stop cancels.
func (s *Server) Stopping() context.Context { return s.closing }

// Close calls Stop and waits for the server's goroutines. All calls must have finished.
func (s *Server) Close() {
	s.close()
	s.group.Wait()
}

func (s *Server) isClosing() bool { return s.closing.Err() != nil }
