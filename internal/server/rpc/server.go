package rpc

import (
	"cmp"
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
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/test/bufconn"

	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/raftnode"
)

// Config configures a Server and its handlers.
type Config struct {
	server.Config
	// RegisterServices, if set, registers the gRPC services of the embedding application. The
	// server authenticates the callers of those services and charges the callers for their
	// connections, but applies no other checks or limits.
	RegisterServices func(grpc.ServiceRegistrar)
	// RequestBytes is the total memory available to connections, requests and responses. Principals
	// share it, and calls that exceed a principal's share fail with BUSY. The default is
	// Node.RequestBytes.
	RequestBytes int64
}

const minRequestBytes = 1 << 20

// Server is the gRPC server of one node. It is safe for concurrent use.
type Server struct {
	handlers  *server.Server
	node      *raftnode.Node
	id        string // node ID
	metrics   *metrics
	grpc      *grpc.Server
	gateway   *bufconn.Listener // connects the HTTP gateway to the gRPC server
	local     *bufconn.Listener // connects the embedding application to the gRPC server
	calls     calls
	budgets   *budgets
	methods   map[string]grpc.MethodInfo // keyed by full method name
	hosted    map[string]bool            // the methods registered by Config.RegisterServices
	scans     scanSlots
	inputs    inputPool
	turnstile *admission.Turnstile
	waiting   waitingConns

	expired context.Context // canceled at the deadline of Close
	expire  context.CancelFunc

	hostedCalls atomic.Int64 // number of in-flight calls to the methods registered by Config.RegisterServices
	draining    atomic.Bool
	once        sync.Once
	group       sync.WaitGroup
}

// New returns a Server. It accepts no network connections until Serve is called. The caller must
// call Close even if it never calls Serve.
func New(cfg Config) (*Server, error) {
	err := cfg.Validate()
	if cfg.RequestBytes != 0 && cfg.RequestBytes < minRequestBytes {
		err = errors.Join(err, fmt.Errorf("RequestBytes is %d, must be at least %d", cfg.RequestBytes, minRequestBytes))
	}
	if err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}

	st := cfg.Node.Status()
	s := &Server{
		node: cfg.Node, id: st.ID, scans: newScanSlots(), calls: calls{set: map[*Call]struct{}{}},
		budgets:   newBudgets(cmp.Or(cfg.RequestBytes, cfg.Node.RequestBytes()), platform.FileLimit()),
		turnstile: admission.NewTurnstile(),
	}
	s.waiting.set = map[*meteredConn]struct{}{}
	s.expired, s.expire = context.WithCancel(context.Background())
	s.metrics = newMetrics(s.budgets.memory, s.turnstile)
	inner := cfg.Config
	inner.Registerer = s.metrics.all
	inner.Conditions = s.addOverloadCondition(cfg.Conditions)
	s.handlers, err = server.New(inner)
	if err != nil {
		return nil, err
	}

	s.grpc = grpc.NewServer(s.options(cfg.TracerProvider)...)
	stop := func() {
		s.grpc.Stop()
		s.handlers.Close()
	}
	if err := s.register(cfg.RegisterServices); err != nil {
		stop()
		return nil, err
	}
	if err := s.metrics.register(cfg.Registerer, st.GroupID, s.id); err != nil {
		stop()
		return nil, err
	}

	s.gateway = s.serveMemory(true)
	s.local = s.serveMemory(false)
	s.group.Go(s.monitorCalls)
	return s, nil
}

// Handlers returns the handlers that s serves. Close closes them.
func (s *Server) Handlers() *server.Server { return s.handlers }

// register registers the node's own services, and then those of the embedding application.
func (s *Server) register(hosted func(grpc.ServiceRegistrar)) error {
	s.handlers.Register(func(d *grpc.ServiceDesc, impl any) {
		s.grpc.RegisterService(s.withAdmission(*d), impl)
	})

	reflection.Register(s.grpc)
	s.methods = methodsOf(s.grpc)
	r := &registrar{server: s.grpc}
	if hosted != nil {
		hosted(r)
	}

	s.hosted = map[string]bool{}
	for name := range methodsOf(s.grpc) {
		_, own := s.methods[name]
		s.hosted[name] = !own
	}
	return r.err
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
var memoryBuffer = knob.New("rpc.memoryBuffer", 256<<10, 4<<10)

// DialLocal returns an in-memory gRPC connection that does not use TLS. Calls on the connection are
// authenticated as this node. The connection also has the methods of server.Direct, which package client
// uses to bypass it.
func (s *Server) DialLocal(ctx context.Context) (net.Conn, error) {
	c, err := s.local.DialContext(ctx)
	if err != nil {
		return nil, err
	}
	direct := s.handlers.NewDirect()
	return localConn{Conn: c, Direct: direct}, nil
}

type localConn struct {
	net.Conn
	*server.Direct
}

// Close implements net.Conn.
func (c localConn) Close() error {
	c.Direct.Close()
	return c.Conn.Close()
}

// Flow control windows limit how many unread bytes a client may send per stream and per connection.
const (
	// A unary handler waits for its whole message before reading it, so the message must fit in the
	// window.
	streamWindow = messageBytes + maxFrameBytes
	// baseConnWindow is the part of connWindow that gRPC manages; see meteredConn.extendWindow.
	baseConnWindow = 4 * maxFrameBytes
)

var connWindow = knob.New[int32]("rpc.connWindow", 4<<20, 64<<10)

func (s *Server) options(tp trace.TracerProvider) []grpc.ServerOption {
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
		grpc.StaticConnWindowSize(baseConnWindow),
		grpc.ReadBufferSize(0), // meteredConn already buffers reads
		// A pool would round frames up to sizes that gRPC or the embedding application chooses.
		experimental.BufferPool(mem.NopBufferPool{}),
		grpc.MaxRecvMsgSize(messageBytes),
		grpc.InTapHandle(s.tap),
		grpc.ChainUnaryInterceptor(s.interceptHostedUnary),
		grpc.ChainStreamInterceptor(s.interceptStream),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.MaxHeaderListSize(HeaderBytes),
		grpc.ConnectionTimeout(admission.HandshakeTimeout),
		// The Go client pings every 10 s while it has a stream open, so these pings only find the clients that are gone.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 30 * time.Second, Timeout: 30 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
	}
	if tp != nil {
		out = append(out, grpc.StatsHandler(otelgrpc.NewServerHandler(
			otelgrpc.WithTracerProvider(tp), otelgrpc.WithPropagators(propagation.TraceContext{}))))
	}
	return out
}

// Serve serves gRPC on l, with TLS if the node has certificates. It blocks until l fails or Close
// is called, and returns nil after Close. It closes l.
func (s *Server) Serve(l net.Listener) error {
	limited := Listen(s.expired, l, s.handlers.Rejected("pending_connections"))
	limited.ParkWithin(s.Limits(), s.connectionSize())
	l = limited
	if s.node.TLS() != nil {
		l = admission.LimitHandshakes(l)
	}
	err := s.grpc.Serve(l)
	if err == nil || s.handlers.Stopping().Err() != nil {
		return nil //nolint:nilerr // Close has stopped the server
	}
	return fmt.Errorf("serve grpc on %s: %w", l.Addr(), err)
}

// serveMemory serves an in-memory listener, for the gateway or for the embedding application.
func (s *Server) serveMemory(gateway bool) *bufconn.Listener {
	l := bufconn.Listen(memoryBuffer.Get())
	s.group.Go(func() {
		err := s.grpc.Serve(memoryListener{Listener: l, gateway: gateway})
		if err != nil && s.handlers.Stopping().Err() == nil {
			s.handlers.Logger().Error("in-memory listener failed", "error", err)
		}
	})
	return l
}

// Close closes the listeners, terminates streams with UNAVAILABLE, and waits for calls in flight.
// If ctx is done first, it aborts the remaining calls and returns the context's error.
func (s *Server) Close(ctx context.Context) error {
	var err error
	s.once.Do(func() {
		s.handlers.Stop()
		ended := make(chan struct{})
		go func() {
			s.grpc.GracefulStop()
			close(ended)
		}()

		select {
		case <-ended:
		case <-ctx.Done():
			err = context.Cause(ctx)
			s.expire()
			s.grpc.Stop()
			<-ended
		}

		s.group.Wait()
		s.handlers.Close()
		s.metrics.reg.Unregister(s.metrics.all)
	})
	return err
}
