package connection

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/stavedb/stave/internal/base/bearer"
	"github.com/stavedb/stave/internal/base/textfile"
	"github.com/stavedb/stave/internal/base/tlscreds"
)

// Token is the access token that the client sends. It takes precedence over the certificate.
type Token struct {
	file string // empty for a static token
	text atomic.Pointer[string]
}

// NewToken returns a token that never changes.
func NewToken(text string) (*Token, error) {
	t := &Token{}
	return t, t.set(text)
}

// OpenToken returns the token in a file, which is reloaded. The path must be absolute.
func OpenToken(path string) (*Token, error) {
	t := &Token{file: path}
	return t, t.load()
}

// read returns the token. If the token comes from a file, read reloads the file first. If the file
// is invalid, for example because it is partially written, read returns the previous token.
func (t *Token) read() string {
	if t.file != "" {
		_ = t.load() // on error, the previous token is kept
	}
	if text := t.text.Load(); text != nil {
		return *text
	}
	return ""
}

func (t *Token) load() error {
	data, err := textfile.Read(t.file)
	if err != nil {
		return err
	}
	return t.set(strings.TrimSpace(string(data)))
}

func (t *Token) set(text string) error {
	if _, _, err := bearer.ParseToken(text); err != nil {
		return err
	}
	t.text.Store(&text)
	return nil
}

// callToken is a token that is sent with every call.
type callToken string

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (t callToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(t)}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (callToken) RequireTransportSecurity() bool { return true }

// tokenInterval is how often each link reloads the token file.
const tokenInterval = 500 * time.Millisecond

// certificateInterval is how often each link reloads the certificate files, which closes the links to nodes that
// are no longer trusted.
const certificateInterval = 30 * time.Second

// linkCredentials are the transport credentials of one connection. They record the handshake error,
// which gRPC would otherwise reword or drop. They are also the only layer that sees the frames inside TLS.
type linkCredentials struct {
	credentials.TransportCredentials
	tls      *tlscreds.Credentials // nil if TLS is off
	liveness *Liveness
	failed   atomic.Pointer[error]
}

func newLinkCredentials(c *tlscreds.Credentials, v *Liveness) *linkCredentials {
	if c == nil {
		return &linkCredentials{TransportCredentials: insecure.NewCredentials(), liveness: v}
	}
	_, _ = c.Refresh() // on error, the previous certificates are used
	return &linkCredentials{TransportCredentials: credentials.NewTLS(c.Client()), tls: c, liveness: v}
}

// ClientHandshake implements credentials.TransportCredentials.
func (l *linkCredentials) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	c, info, err := l.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		l.recordError(err) // only TLS can fail
		return nil, nil, err
	}

	c = observeConn(c, l.liveness)
	if l.tls == nil {
		return c, info, nil
	}

	state := info.(credentials.TLSInfo).State // the only type that credentials.NewTLS returns
	stop := l.tls.AfterDistrust(state, func() { _ = raw.Close() })
	return &securedConn{Conn: c, credentials: l, stopTracking: stop, hasRead: make(chan struct{})}, info, nil
}

func (l *linkCredentials) recordError(err error) {
	err = l.tls.Explain(err)
	l.failed.Store(&err)
}

// securedConn is a connection that records the error from its first read. In TLS 1.3, the server
// verifies the client certificate after the client has finished its handshake, so a rejection
// surfaces only then.
type securedConn struct {
	net.Conn
	credentials  *linkCredentials
	stopTracking func()
	done         bool          // only the reader uses it
	hasRead      chan struct{} // closed when the first read has returned
}

// Read implements net.Conn.
func (c *securedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.done {
		c.done = true
		if err != nil {
			c.credentials.recordError(err)
		}
		close(c.hasRead)
	}
	return n, err
}

// Write implements net.Conn. After an error, gRPC closes the connection, so the first read must have had its chance to
// receive a rejection. gRPC starts that read before it writes.
func (c *securedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil {
		<-c.hasRead
	}
	return n, err
}

// Close implements net.Conn.
func (c *securedConn) Close() error {
	c.stopTracking()
	return c.Conn.Close()
}
