package server

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/test/bufconn"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/raftnode"
)

// Server serves the API of one node. It is safe for concurrent use.
type Server struct {
	cfg     Config
	node    *raftnode.Node
	id      string // node ID
	metrics *metrics
	grpc    *grpc.Server
	memory  *bufconn.Listener // connects the HTTP gateway to the gRPC server
	local   *bufconn.Listener // connects the embedding application to the gRPC server
	gateway *grpc.ClientConn
	front   *Front
	calls   calls
	floor   accessFloor
	budgets *budgets
	methods map[string]grpc.MethodInfo // keyed by full method name
	hosted  map[string]bool            // the methods registered by Config.RegisterServices
	spools  chan struct{}              // semaphore for snapshot transfers
	scans   scanSlots

	hostedCalls       atomic.Int64 // number of in-flight calls to the methods registered by Config.RegisterServices
	serving, draining atomic.Bool
	closing           context.Context //nolint:containedctx // canceled when Close starts, which terminates streams
	close             context.CancelFunc
	// planning is a semaphore that allows one rebalance plan to be computed at a time.
	planning chan struct{}
	// auditErr is the error from the last write to the audit log, or nil if it succeeded.
	auditErr atomic.Pointer[error]
	// Rate limiters per principal: one for requests, and one for the audit records of rejected
	// requests.
	requests, rejections *rateLimiter
	once                 sync.Once
	group                sync.WaitGroup
}

// services lists the gRPC services of the API.
var services = []*grpc.ServiceDesc{
	&pb.Catalog_ServiceDesc, &pb.Placement_ServiceDesc, &pb.Storage_ServiceDesc, &pb.KV_ServiceDesc,
	&pb.Watch_ServiceDesc, &pb.Cluster_ServiceDesc,
	&pb.Access_ServiceDesc, &pb.Znodes_ServiceDesc,
}

// service implements the handlers for all API calls except writes. Server.unary executes writes
// directly.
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

// New returns a Server. It accepts no network connections until Serve is called. The caller must
// call Close even if it never calls Serve.
func New(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	s := &Server{
		cfg: cfg.withDefaults(), node: cfg.Node, planning: make(chan struct{}, 1), spools: make(chan struct{}, maxSpools),
		scans: newScanSlots(),
	}
	s.requests, s.rejections = newRateLimiter(s.cfg.MaxRequests), newRateLimiter(maxAuditedRejections)
	s.budgets = newBudgets(s.cfg.RequestBytes)
	s.closing, s.close = context.WithCancel(context.Background())
	st := s.node.Status()
	s.id = st.ID
	s.cfg.Logger = s.cfg.Logger.With("node", s.id)
	s.calls.set = map[*call]struct{}{}
	var err error
	if s.metrics, err = newMetrics(s.cfg.Registerer, st.ClusterID, s.id, s.budgets.memory); err != nil {
		return nil, err
	}
	s.grpc = grpc.NewServer(s.options()...)
	for _, d := range services {
		s.grpc.RegisterService(s.withAdmission(*d), &service{Server: s})
	}
	s.grpc.RegisterService(s.withAdmission(healthpb.Health_ServiceDesc), &healthService{s: s})
	reflection.Register(s.grpc)
	s.methods = methodsOf(s.grpc)
	if s.cfg.RegisterServices != nil {
		r := &registrar{server: s.grpc}
		if s.cfg.RegisterServices(r); r.err != nil {
			s.grpc.Stop()
			s.metrics.unregister()
			return nil, r.err
		}
	}
	s.hosted = map[string]bool{}
	for name := range methodsOf(s.grpc) {
		_, own := s.methods[name]
		s.hosted[name] = !own
	}
	if err := s.openGateway(); err != nil {
		s.metrics.unregister()
		return nil, err
	}
	s.local = bufconn.Listen(memoryBuffer)
	s.serveMemory(memoryListener{s.local, false})
	s.group.Go(s.monitorCalls)
	s.group.Go(s.findAccessFloor)
	return s, nil
}

func (s *Server) isClosing() bool { return s.closing.Err() != nil }
