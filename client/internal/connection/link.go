package connection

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
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// MaxMessageBytes limits a message in either direction.
const MaxMessageBytes = 64 << 20

// maxDistance is a little over the longest round trip on Earth. The rest of a longer one is time in queues.
const maxDistance = 320 * time.Millisecond

// HTTP/2 flow control windows. They are static, because gRPC sizes dynamic windows by sending a
// ping whenever data arrives, which triples the system calls for a small message. An unread stream
// buffers at most streamWindow bytes, and a stream can transfer that much per round trip. The
// connection's window limits only the data in flight, because gRPC replenishes it on receipt.
var (
	streamWindow = knob.New[int32]("client.streamWindow", 2<<20, 64<<10)
	connWindow   = knob.New[int32]("client.connWindow", 16<<20, 64<<10)
)

// identity identifies the node on a connection. An address is not enough, because it can move to
// another node. Neither is a node ID, because a removed node may still run next to its replacement.
type identity struct{ group, node, directory string }

// DirectNode is a node in this process. If the connection to a node implements it, calls that would be
// batched are offered to the node first, which saves encoding and gRPC. A nil outcome means that the node
// has declined the call, which then uses the connection. The caller owns the outcomes.
type DirectNode interface {
	Command(context.Context, wire.Ref, wire.Request) *pb.CommandOutcome
	Query(context.Context, wire.Read) (*pb.ResponseHeader, *pb.ReadOutcome)
}

// Link is a single transport connection to an identified node. It never reconnects, so its identity
// cannot change during a call. Reconnecting to an address creates a new link, which identifies the
// node again.
type Link struct {
	Addr string
	id   identity
	Conn *grpc.ClientConn
	raw  *trackedConn
	// Direct is nil unless the node is in this process.
	Direct DirectNode
	// token is sent with every call, unless it is empty.
	token string
	// hello is the status that the node reported when the link was opened.
	hello    *pb.StatusResponse
	Liveness *Liveness
	// Retired is canceled when the link stops getting new attempts, or is closed.
	Retired     context.Context
	markRetired context.CancelFunc
	// minRoundTrip is the time.Duration of the fastest response.
	minRoundTrip atomic.Int64

	// Attachment is the result of Hooks.OnLink.
	Attachment any
}

// trackedConn counts the bytes that arrive and leave, and records that the connection was closed.
type trackedConn struct {
	net.Conn
	outbox   *outbox
	received atomic.Int64
	once     sync.Once
	closed   chan struct{}
	plain    bool // true if the connection does not use TLS
	// protocolErr is set if the peer's first bytes show that it is not a gRPC server.
	protocolErr atomic.Pointer[error]
}

func trackConn(c net.Conn, plain bool) *trackedConn {
	return &trackedConn{Conn: c, outbox: newOutbox(), closed: make(chan struct{}), plain: plain}
}

func (c *trackedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.outbox.recordWrite(n)
	return n, err
}

func (c *trackedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n == 0 {
		return n, err
	}

	if c.received.Load() == 0 {
		c.checkProtocol(p[:n])
	}
	c.received.Add(int64(n))
	return n, err
}

// checkProtocol inspects the peer's first bytes. A gRPC server starts with an HTTP/2 SETTINGS frame.
func (c *trackedConn) checkProtocol(first []byte) {
	if c.plain && tlscreds.IsAlert(first) {
		c.protocolErr.Store(&ErrTLSRequired)
		return
	}

	isOtherFrame := c.plain && len(first) > frameTypeOffset && first[frameTypeOffset] != settingsFrame
	if isOtherFrame || bytes.HasPrefix(first, []byte("HTTP/1")) {
		c.protocolErr.Store(&errNotGRPC)
	}
}

func (c *trackedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// An HTTP/2 frame starts with a 3-byte length and a 1-byte type.
const (
	frameTypeOffset = 3
	settingsFrame   = 4
)

// openLink connects to addr and queries the node's identity. It verifies the node's certificate against the name
// argument, which has the form "host:port", or against addr if the name is empty. It fails with an error that wraps
// context.DeadlineExceeded if nothing arrives for the given time.
func openLink(ctx context.Context, addr, name string, timeout time.Duration, cfg *Config) (*Link, error) {
	started := time.Now()
	conn, err := dialNode(ctx, addr, timeout, cfg)
	if err != nil {
		return nil, err
	}

	l, secured, err := newLink(conn, addr, cmp.Or(name, addr), cfg)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { cancel(l.raw.awaitStall(ctx, started, timeout)) })
	defer watcher.Wait()
	defer cancel(nil)

	if err := l.identify(ctx); err != nil {
		err = cmp.Or(context.Cause(ctx), l.explainFailure(err, secured))
		isMismatch := ctx.Err() == nil && (l.raw.protocolErr.Load() != nil || secured.failed.Load() != nil)
		l.close()
		return nil, &identifyError{addr: addr, err: err, isMismatch: isMismatch}
	}

	// Wait until gRPC reports the connection as ready, because the pool drops links that are not
	// ready. gRPC may report this only after the first call has already completed.
	for l.Conn.GetState() == connectivity.Connecting && ctx.Err() == nil {
		l.Conn.WaitForStateChange(ctx, connectivity.Connecting)
	}
	return l, nil
}

// awaitStall returns an error once nothing has arrived in a whole period, or ctx is done. The first period has
// started at the given time.
func (c *trackedConn) awaitStall(ctx context.Context, start time.Time, period time.Duration) error {
	var seen int64
	for wait := period - time.Since(start); ; wait = period {
		if err := platform.Sleep(ctx, wait); err != nil {
			return err
		}

		received := c.received.Load()
		if received == seen {
			return fmt.Errorf("no response for %s: %w", period, context.DeadlineExceeded)
		}
		seen = received
	}
}

// dialNode opens a transport connection. The error is a *dialError.
func dialNode(ctx context.Context, addr string, timeout time.Duration, cfg *Config) (net.Conn, error) {
	// The operating system accepts connections even for an overloaded node, and has lost nothing if one is abandoned.
	ctx, cancel := context.WithTimeout(ctx, min(timeout, maxDialTimeout/2))
	defer cancel()

	conn, err := cfg.Dial(ctx, addr)
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return nil, &dialError{err} // the error already includes the address
	}
	if err != nil {
		return nil, &dialError{fmt.Errorf("dial %s: %w", addr, err)}
	}

	admission.LimitUnsent(conn) // an abandoned call cannot be recalled from the socket
	return conn, nil
}

// newLink sets up gRPC on a transport connection, which it then owns.
func newLink(conn net.Conn, addr, name string, cfg *Config) (*Link, *linkCredentials, error) {
	l := &Link{Addr: addr, raw: trackConn(conn, cfg.TLS == nil), Liveness: newLiveness()}
	l.Direct, _ = conn.(DirectNode)
	l.Retired, l.markRetired = context.WithCancel(context.Background())
	l.minRoundTrip.Store(int64(maxDistance))
	secured := newLinkCredentials(cfg.TLS, l.Liveness)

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
		grpc.WithStaticStreamWindowSize(streamWindow.Get()), grpc.WithStaticConnWindowSize(connWindow.Get()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageBytes), grpc.MaxCallSendMsgSize(MaxMessageBytes)),
	}, cfg.DialOptions...)
	if l.Direct == nil {
		pings := keepalive.ClientParameters{Time: pingInterval, Timeout: pingTimeout}
		options = append(options, grpc.WithKeepaliveParams(pings))
	}
	if cfg.Token != nil {
		l.token = cfg.Token.read()
		options = append(options, grpc.WithPerRPCCredentials(callToken(l.token)))
	}

	var err error
	l.Conn, err = grpc.NewClient("passthrough:///"+addr, options...)
	if err != nil {
		_ = l.raw.Close()
		return nil, nil, fmt.Errorf("connect %s: %w", addr, err)
	}
	return l, secured, nil
}

// queryStatus returns the node's own view of the cluster.
func (l *Link) queryStatus(ctx context.Context) (*pb.StatusResponse, error) {
	return pb.NewClusterClient(l.Conn).Status(ctx, &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE},
	})
}

// identify queries the node's status, and records its identity.
func (l *Link) identify(ctx context.Context) error {
	sent := time.Now()
	st, err := l.queryStatus(ctx)
	if err != nil {
		return err
	}

	l.RecordRoundTrip(time.Since(sent))
	l.hello = st
	l.id = identity{group: groupOf(st), node: st.GetNodeId(), directory: st.GetDirectoryId()}
	if l.id.group == "" || l.id.node == "" {
		return fmt.Errorf("node %q has not joined a cluster yet", l.id.node)
	}
	return nil
}

// explainFailure returns the most specific reason for an error of identify. The lower layers know more
// than gRPC reports.
func (l *Link) explainFailure(err error, secured *linkCredentials) error {
	if protocolErr := l.raw.protocolErr.Load(); protocolErr != nil {
		return *protocolErr
	}
	if handshakeErr := secured.failed.Load(); handshakeErr != nil {
		return *handshakeErr
	}

	if st, ok := status.FromError(err); ok {
		err = errors.New(st.Message())
		if st.Code() == codes.Unauthenticated {
			err = &unauthenticatedError{err}
		}
	}
	if secured.tls != nil {
		return secured.tls.Explain(err)
	}
	return err
}

// RecordRoundTrip records how long the node took to respond. If two responses race, the distance is only less precise.
func (l *Link) RecordRoundTrip(took time.Duration) {
	if took < l.Distance() {
		l.minRoundTrip.Store(int64(took))
	}
}

// Distance returns the round-trip time without a handshake or time in queues.
func (l *Link) Distance() time.Duration { return time.Duration(l.minRoundTrip.Load()) }

// Node returns the ID of the link's node.
func (l *Link) Node() string { return l.id.node }

// EnterOutbox waits until a unary request may be passed to gRPC, so that a burst cannot delay a renewal. Unless it
// fails, the caller must call leave when the attempt ends.
func (l *Link) EnterOutbox(ctx context.Context, requestBytes int) (leave func(), err error) {
	return l.raw.outbox.enter(ctx, requestBytes)
}

// retire takes the link out of use. Its watches continue on the next link, and it is closed once its other
// attempts have finished or cannot; see Liveness.isFinished.
func (l *Link) retire() {
	l.markRetired()
	l.Liveness.retire()
}

// close closes the link. It closes the transport first, so that calls in flight fail with a broken
// connection.
func (l *Link) close() {
	l.markRetired()
	_ = l.raw.Close()
	_ = l.Conn.Close()
}

// IsReady reports whether a call may be sent.
func (l *Link) IsReady() bool {
	select {
	case <-l.raw.closed:
		return false
	default:
		return l.Retired.Err() == nil && l.Conn.GetState() == connectivity.Ready
	}
}
