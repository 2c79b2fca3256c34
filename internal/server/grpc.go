package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/propagation"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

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

func (s *Server) serveMemory(l memoryListener) {
	s.group.Go(func() {
		if err := s.grpc.Serve(l); err != nil && !s.isClosing() {
			s.cfg.Logger.Error("in-memory listener failed", "error", err)
		}
	})
}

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
