package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
)

// Timeouts of one connection. A silent connection is closed after at most probeEvery + probeTimeout
// with calls in flight. The cluster replaces a leader that hangs within one second.
const (
	dialTimeout  = 2 * time.Second
	helloTimeout = 2 * time.Second
	probeEvery   = 500 * time.Millisecond
	probeTimeout = time.Second

	maxMessageBytes = 64 << 20
)

// identity identifies the node on a connection. An address does not: it can move to another node.
type identity struct{ cluster, node string }

// link is one transport connection to one identified node. It never reconnects, so that its
// identity cannot change during a call. A new connection to the same address is a new link, which
// asks the node for its identity first.
type link struct {
	addr string
	id   identity
	conn *grpc.ClientConn
	raw  *trackedConn
	// token is sent with all calls; empty: none.
	token string
	// calls counts the calls in flight. abandoned says that the context of a call ended since the last
	// probe. A link with neither is not probed.
	calls     atomic.Int64
	abandoned atomic.Bool
	// commands and reads carry batched calls.
	commands *commandBatcher
	reads    *readBatcher
}

// trackedConn notes when bytes last arrived and when the connection ended.
type trackedConn struct {
	net.Conn
	lastRead atomic.Int64 // nanoseconds since start
	start    time.Time
	once     sync.Once
	closed   chan struct{}
	plain    bool // the connection does not use TLS
	// other is set if the first bytes that arrive are not gRPC, which begins with an HTTP/2
	// settings frame. begun is set after the first bytes. Only one goroutine calls Read.
	other atomic.Pointer[error]
	begun bool
}

func trackConn(c net.Conn, plain bool) *trackedConn {
	return &trackedConn{Conn: c, start: time.Now(), closed: make(chan struct{}), plain: plain}
}

func (c *trackedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		if !c.begun {
			c.begun = true
			switch {
			case c.plain && certs.IsAlert(p[:n]):
				c.other.Store(&errWantsTLS)
			case bytes.HasPrefix(p[:n], []byte("HTTP/1")), c.plain && n >= frameType && p[frameType-1] != settingsFrame:
				c.other.Store(&errForeign)
			}
		}
		c.lastRead.Store(int64(time.Since(c.start)))
	}
	return n, err
}

func (c *trackedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// An HTTP/2 frame begins with three bytes for its length and one for its type.
const (
	frameType     = 4
	settingsFrame = 4
)

// silence returns the time since bytes last arrived.
func (c *trackedConn) silence() time.Duration {
	return time.Since(c.start) - time.Duration(c.lastRead.Load())
}

// errForeign says that an endpoint is not an API address.
var errForeign = errors.New("no gRPC is spoken there; want the API address of a node, not its HTTP or raft address")

// errWantsTLS says that an endpoint rejects clients without a certificate.
var errWantsTLS = errors.New("it wants TLS, and this client has no certificate: name the directory of one with --certs-dir, STAVE_CERTS_DIR or WithCertsDir")

// errRedial keeps grpc from reconnecting by itself.
var errRedial = errors.New("the connection ended")

// askError says why a node at an address could not be identified.
type askError struct {
	addr string
	err  error
}

func (e *askError) Error() string { return fmt.Sprintf("ask %s for its name: %s", e.addr, e.err) }
func (e *askError) Unwrap() error { return e.err }

// unauthenticatedError says that a node rejected the client's token.
type unauthenticatedError struct{ error }

func (*unauthenticatedError) Unwrap() error { return catalog.ErrAuthenticate }

// openLink connects to addr and asks the node for its identity. name is the "host:port" whose host
// must be in the certificate of the node.
func openLink(ctx context.Context, addr, name string, cfg *config) (*link, *pb.StatusResponse, error) {
	dctx, cancel := context.WithTimeout(ctx, dialTimeout)
	c, err := cfg.dial(dctx, addr)
	cancel()
	if err != nil {
		var op *net.OpError
		if errors.As(err, &op) && op.Op == "dial" {
			return nil, nil, err // the error names the address
		}
		return nil, nil, fmt.Errorf("dial %s: %w", addr, err)
	}
	l := &link{addr: addr, raw: trackConn(c, cfg.tls == nil)}
	secured := newLinkCredentials(cfg.tls)
	var used atomic.Bool
	options := append([]grpc.DialOption{
		grpc.WithTransportCredentials(secured), grpc.WithAuthority(name),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			if used.Swap(true) {
				return nil, errRedial
			}
			return l.raw, nil
		}),
		grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(), grpc.WithNoProxy(), grpc.WithIdleTimeout(0),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.MaxCallSendMsgSize(maxMessageBytes)),
	}, cfg.tracing...)
	if cfg.token != nil {
		l.token = cfg.token.read()
		options = append(options, grpc.WithPerRPCCredentials(bearer(l.token)))
	}
	l.conn, err = grpc.NewClient("passthrough:///"+addr, options...)
	if err != nil {
		_ = l.raw.Close()
		return nil, nil, fmt.Errorf("connect %s: %w", addr, err)
	}
	hctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	st, err := l.status(hctx)
	if err == nil && (st.GetCluster().GetClusterId() == "" || st.GetNodeId() == "") {
		err = fmt.Errorf("node %q is part of no cluster yet", st.GetNodeId())
	}
	if st, ok := status.FromError(err); ok && err != nil {
		err = errors.New(st.Message())
		if st.Code() == codes.Unauthenticated {
			err = &unauthenticatedError{err}
		}
	}
	if why := cmp.Or(l.raw.other.Load(), secured.failed.Load()); err != nil && why != nil {
		err = *why
	} else if err != nil && cfg.tls != nil {
		err = cfg.tls.Explain(err)
	}
	if err != nil {
		l.close()
		return nil, nil, &askError{addr, err}
	}
	// grpc may answer a call before it reports the connection as ready, and the pool drops a link
	// that is not ready.
	for l.conn.GetState() == connectivity.Connecting && l.conn.WaitForStateChange(hctx, connectivity.Connecting) {
	}
	l.id = identity{st.GetCluster().GetClusterId(), st.GetNodeId()}
	return l, st, nil
}

func (l *link) status(ctx context.Context) (*pb.StatusResponse, error) {
	return pb.NewClusterClient(l.conn).Status(ctx, &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE},
	})
}

// request opens a stream with one request, and sends it.
func (l *link) request(ctx context.Context, method string, req any, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	s, err := l.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method, opts...)
	if err == nil {
		err = s.SendMsg(req)
	}
	if err == nil {
		err = s.CloseSend()
	}
	return s, errorOf(err)
}

// close closes the transport first, so that calls in flight fail with a broken connection.
func (l *link) close() {
	_ = l.raw.Close()
	_ = l.conn.Close()
}

// ready reports whether a call may be sent.
func (l *link) ready() bool {
	select {
	case <-l.raw.closed:
		return false
	default:
		return l.conn.GetState() == connectivity.Ready
	}
}

// probe requests the node's status. It returns an error if the node stays silent.
func (l *link) probe(ctx context.Context) (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	st, err := l.status(ctx)
	if status.Code(err) == codes.DeadlineExceeded && l.raw.silence() >= probeTimeout {
		return nil, fmt.Errorf("nothing arrived from %s for %s", l.addr, l.raw.silence().Round(time.Millisecond))
	}
	return st, nil
}
