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

// Connection timeouts. An unresponsive connection with calls in flight is closed after at most
// probeEvery + probeTimeout. The cluster replaces a hung leader within one second.
//
// An overloaded node may be slower than that, and reconnecting only adds to its load. So helloTimeout
// doubles each time that it expires, and after a slow response, probes get more time for slowPeriod.
const (
	dialTimeout  = 2 * time.Second
	helloTimeout = 2 * time.Second
	probeEvery   = 500 * time.Millisecond
	probeTimeout = time.Second

	maxStatusTimeout = 8 * time.Second
	slowPeriod       = 30 * time.Second

	maxMessageBytes = 64 << 20
)

// HTTP/2 flow control windows. They are static, because gRPC sizes dynamic windows by sending a
// ping whenever data arrives, which triples the system calls for a small message. An unread stream
// buffers at most streamWindow bytes, and a stream can transfer that much per round trip. The
// connection's window limits only the data in flight, because gRPC replenishes it on receipt.
const (
	streamWindow = 4 << 20
	connWindow   = 16 << 20
)

// identity identifies the node on a connection. An address is not enough, because it can move to
// another node.
type identity struct{ cluster, node string }

// link is a single transport connection to an identified node. It never reconnects, so its identity
// cannot change during a call. Reconnecting to an address creates a new link, which identifies the
// node again.
type link struct {
	addr string
	id   identity
	conn *grpc.ClientConn
	raw  *trackedConn
	// direct is nil unless the node is in this process.
	direct directNode
	// token is sent with every call, unless it is empty.
	token string
	// The calls field counts the calls in flight. The abandoned flag is set if a call timed out or
	// was canceled since the last probe. A link is probed only if it has in-flight or abandoned
	// calls.
	calls     atomic.Int64
	abandoned atomic.Bool
	// A recent probe or identification took statusTook, and finished at statusAt. Once the link is in
	// the pool, only its monitor uses these fields.
	statusTook time.Duration
	statusAt   time.Time
	// Stale reads have their own batcher, so that they never wait for a leader behind a linearizable
	// read or a read with a maximum age.
	commands                       *commandBatcher
	reads, staleReads, maxAgeReads *readBatcher
	watches                        sharedWatches
}

// trackedConn records when data last arrived and when the connection was closed.
type trackedConn struct {
	net.Conn
	lastRead atomic.Int64 // nanoseconds since c.start
	start    time.Time
	once     sync.Once
	closed   chan struct{}
	plain    bool // true if the connection does not use TLS
	// The other field holds an error if the peer's first bytes are not an HTTP/2 SETTINGS frame,
	// which means that the peer is not a gRPC server. The started flag is set once data has
	// arrived. It needs no lock, because only one goroutine calls Read.
	other   atomic.Pointer[error]
	started bool
}

func trackConn(c net.Conn, plain bool) *trackedConn {
	return &trackedConn{Conn: c, start: time.Now(), closed: make(chan struct{}), plain: plain}
}

func (c *trackedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		if !c.started {
			c.started = true
			switch {
			case c.plain && certs.IsAlert(p[:n]):
				c.other.Store(&ErrTLSRequired)
			case bytes.HasPrefix(p[:n], []byte("HTTP/1")), c.plain && n >= frameType && p[frameType-1] != settingsFrame:
				c.other.Store(&errNotGRPC)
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

// An HTTP/2 frame starts with a 3-byte length and a 1-byte type.
const (
	frameType     = 4
	settingsFrame = 4
)

// silence returns the time since bytes last arrived.
func (c *trackedConn) silence() time.Duration {
	return time.Since(c.start) - time.Duration(c.lastRead.Load())
}

// errNotGRPC means that an endpoint is not an API address.
var errNotGRPC = errors.New("not a gRPC endpoint; use the node's API address, not its HTTP or Raft address")

// ErrTLSRequired means that a node rejects plaintext connections. Calls return an error that wraps
// it. Use WithCertsDir or another TLS option.
var ErrTLSRequired = errors.New("the node requires TLS, but this client has no certificate")

// errRedial prevents gRPC from reconnecting automatically.
var errRedial = errors.New("the connection was closed")

// dialError reports that a connection to an address could not be established.
type dialError struct{ error }

func (e *dialError) Unwrap() error { return e.error }

// identifyError reports why the node at an address could not be identified.
type identifyError struct {
	addr string
	err  error
}

func (e *identifyError) Error() string { return fmt.Sprintf("connect to %s: %s", e.addr, e.err) }
func (e *identifyError) Unwrap() error { return e.err }

// unauthenticatedError reports that a node rejected the client's token.
type unauthenticatedError struct{ error }

func (*unauthenticatedError) Unwrap() error { return catalog.ErrAuthenticate }

// openLink connects to addr and queries the node's identity. It verifies the node's certificate
// against the name argument, which has the form "host:port". The timeout applies to the query.
func openLink(
	ctx context.Context, addr, name string, timeout time.Duration, cfg *config,
) (*link, *pb.StatusResponse, error) {
	dctx, cancel := context.WithTimeout(ctx, dialTimeout)
	c, err := cfg.dial(dctx, addr)
	cancel()
	if err != nil {
		var op *net.OpError
		if errors.As(err, &op) && op.Op == "dial" {
			return nil, nil, &dialError{err} // the error already includes the address
		}
		return nil, nil, &dialError{fmt.Errorf("dial %s: %w", addr, err)}
	}

	l := &link{addr: addr, raw: trackConn(c, cfg.tls == nil)}
	l.direct, _ = c.(directNode)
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
		grpc.WithStaticStreamWindowSize(streamWindow), grpc.WithStaticConnWindowSize(connWindow),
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

	hctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	st, err := l.timedStatus(hctx)
	if err == nil && (st.GetCluster().GetClusterId() == "" || st.GetNodeId() == "") {
		err = fmt.Errorf("node %q has not joined a cluster yet", st.GetNodeId())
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
		return nil, nil, &identifyError{addr, err}
	}

	// Wait until gRPC reports the connection as ready, because the pool drops links that are not
	// ready. gRPC may report this only after the first call has already completed.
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

func (l *link) timedStatus(ctx context.Context) (*pb.StatusResponse, error) {
	start := time.Now()
	st, err := l.status(ctx)
	// An overloaded node responds quickly at times, which must not end the slow period.
	if took := time.Since(start); err == nil && (took > l.statusTook/2 || time.Since(l.statusAt) >= slowPeriod) {
		l.statusTook = took
		l.statusAt = time.Now()
	}
	return st, err
}

// request opens a server-streaming call and sends its request.
func (l *link) request(
	ctx context.Context, method string, req any, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := l.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method, opts...)
	if err == nil {
		err = s.SendMsg(req)
	}
	if err == nil {
		err = s.CloseSend()
	}
	return s, errorOf(err)
}

// close closes the link. It closes the transport first, so that calls in flight fail with a broken
// connection.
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

// probe requests the node's status. It returns an error if the node sends nothing until the timeout.
func (l *link) probe(ctx context.Context) (*pb.StatusResponse, error) {
	timeout := probeTimeout
	if time.Since(l.statusAt) < slowPeriod {
		timeout = min(max(timeout, 2*l.statusTook), maxStatusTimeout)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	st, err := l.timedStatus(ctx)
	if status.Code(err) == codes.DeadlineExceeded && l.raw.silence() >= timeout {
		return nil, fmt.Errorf("no response from %s for %s", l.addr, l.raw.silence().Round(time.Millisecond))
	}
	return st, nil
}
