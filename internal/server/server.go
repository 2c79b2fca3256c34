package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/propagation"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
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

// registrar registers the services of the embedding application. It reports a duplicate service as
// an error, whereas gRPC would exit the process.
type registrar struct {
	server *grpc.Server
	err    error
}

// RegisterService implements grpc.ServiceRegistrar.
func (r *registrar) RegisterService(d *grpc.ServiceDesc, impl any) {
	if _, exists := r.server.GetServiceInfo()[d.ServiceName]; exists {
		r.err = fmt.Errorf("service %s of Config.RegisterServices is already registered; "+
			"the node itself serves health and reflection", d.ServiceName)
		return
	}
	r.server.RegisterService(d, impl)
}

// DrainHosted rejects new calls to the embedding application's services, and waits until the
// in-flight calls have finished or ctx is done. The in-flight calls can still use the node while
// DrainHosted waits.
func (s *Server) DrainHosted(ctx context.Context) {
	s.draining.Store(true)
	for s.hostedCalls.Load() > 0 && ctx.Err() == nil {
		time.Sleep(5 * time.Millisecond)
	}
}

func methodsOf(s *grpc.Server) map[string]grpc.MethodInfo {
	out := map[string]grpc.MethodInfo{}
	for name, info := range s.GetServiceInfo() {
		for _, m := range info.Methods {
			out["/"+name+"/"+m.Name] = m
		}
	}
	return out
}

// memoryBuffer is the buffer size of an in-memory connection in each direction.
const memoryBuffer = 256 << 10

// DialLocal returns an in-memory gRPC connection that does not use TLS. Calls on the connection are
// authenticated as this node.
func (s *Server) DialLocal(ctx context.Context) (net.Conn, error) { return s.local.DialContext(ctx) }

// Flow control windows limit how many unread bytes a client may send per stream and per connection.
const (
	// A unary handler waits for its whole message before reading it, so the message must fit in the
	// window.
	streamWindow = messageBytes + maxFrameBytes
	connWindow   = 4 << 20
)

func (s *Server) options() []grpc.ServerOption {
	out := []grpc.ServerOption{
		grpc.ForceServerCodecV2(codec{}),
		grpc.Creds(s.portCredentials()),
		// Without a worker pool, every call would start a new goroutine and grow a new stack. A
		// write occupies its worker until the write is applied, so there must be more workers than
		// cores.
		grpc.NumStreamWorkers(uint32(128 * runtime.GOMAXPROCS(0))),
		// Use static windows, because gRPC's BDP estimator would keep pinging the peer while data
		// arrives.
		grpc.StaticStreamWindowSize(streamWindow),
		grpc.StaticConnWindowSize(connWindow),
		grpc.ReadBufferSize(0), // meteredConn already buffers reads
		grpc.MaxRecvMsgSize(messageBytes),
		grpc.InTapHandle(s.tap),
		grpc.ChainStreamInterceptor(s.stream),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.MaxHeaderListSize(headerBytes),
		grpc.ConnectionTimeout(10 * time.Second),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
	}
	if tp := s.cfg.TracerProvider; tp != nil {
		out = append(out, grpc.StatsHandler(otelgrpc.NewServerHandler(
			otelgrpc.WithTracerProvider(tp), otelgrpc.WithPropagators(propagation.TraceContext{}))))
	}
	return out
}

// Serve serves gRPC on the api listener and HTTP on the http listener. Either listener may be nil.
// Both use TLS if the node has certificates.
//
// Serve blocks until a listener fails or Close is called. It returns nil after Close. It closes the
// listeners and may be called only once.
func (s *Server) Serve(api, http net.Listener) error {
	if !s.serving.CompareAndSwap(false, true) {
		return errors.New("server: Serve called more than once")
	}
	ends := make(chan error, 2)
	n := 0
	serve := func(l net.Listener, what string, f func(net.Listener) error) {
		if l == nil {
			return
		}
		n++
		s.group.Go(func() {
			err := f(l)
			if err != nil {
				err = fmt.Errorf("serve %s on %s: %w", what, l.Addr(), err)
			}
			ends <- err
		})
	}
	serve(api, "grpc", func(l net.Listener) error {
		return s.grpc.Serve(listen(l, s.metrics.rejected("pending_connections")))
	})
	serve(http, "http", s.front.Serve)
	for range n {
		select {
		case err := <-ends:
			if err == nil || s.isClosing() {
				continue
			}
			return err
		case <-s.closing.Done():
		}
	}
	<-s.closing.Done()
	return nil
}

func (s *Server) isClosing() bool { return s.closing.Err() != nil }

// Close closes the listeners, terminates streams with UNAVAILABLE, and waits for calls in flight.
// If ctx is done first, it aborts the remaining calls and returns the context's error.
func (s *Server) Close(ctx context.Context) error {
	var err error
	s.once.Do(func() {
		s.close()
		err = s.front.Close(ctx)
		if cerr := s.gateway.Close(); err == nil {
			err = cerr
		}
		ended := make(chan struct{})
		go func() {
			s.grpc.GracefulStop()
			close(ended)
		}()
		select {
		case <-ended:
		case <-ctx.Done():
			err = context.Cause(ctx)
			s.grpc.Stop()
			<-ended
		}
		s.group.Wait()
		s.metrics.unregister()
	})
	return err
}
