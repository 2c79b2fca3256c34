package zkmigrate

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/sasl"
)

// Credentials secure the connections to ZooKeeper. The zero value connects anonymously, without TLS.
type Credentials struct {
	// Digests are digest credentials of the form "user:password".
	Digests []string
	SASL    *sasl.Login
	// TLS needs no ServerName. Each server is verified against its name in the connect string.
	TLS *tls.Config
}

func (c Credentials) hasCertificate() bool { return c.TLS != nil && len(c.TLS.Certificates) > 0 }

func (c Credentials) hasIdentity() bool {
	return len(c.Digests) > 0 || c.SASL != nil || c.hasCertificate()
}

// withoutIdentity returns the credentials of an anonymous client of the same port.
func (c Credentials) withoutIdentity() Credentials {
	anonymous := Credentials{TLS: c.TLS.Clone()}
	if anonymous.TLS != nil {
		anonymous.TLS.Certificates = nil
		anonymous.TLS.GetClientCertificate = nil
	}
	return anonymous
}

// describe completes the phrase "a client".
func (c Credentials) describe() string {
	transport := "without TLS"
	if c.TLS != nil {
		transport = "with TLS"
	}
	if c.hasIdentity() {
		return transport + " that has these credentials"
	}
	return transport + " that has no credentials"
}

// attemptTimeout limits the first attempt to connect to an address. The limit doubles after each round
// of failures, so that a slow server is eventually accepted.
const attemptTimeout = 2 * time.Second

// DialZooKeeper opens a session on the first usable server. Every connection of the session is
// authenticated. The context limits only the time to connect. The caller must call Close.
func DialZooKeeper(ctx context.Context, servers []string, c Credentials) (*ZooKeeper, error) {
	return (&dialer{Credentials: c, lookup: net.DefaultResolver.LookupHost}).connect(ctx, servers)
}

// dialer selects servers and connects to them for the client library. The library's own code fails if
// any name cannot be resolved, and waits for minutes if a server is silent.
type dialer struct {
	Credentials
	lookup  func(ctx context.Context, host string) ([]string, error)
	servers []string

	// Only the library's connection goroutine uses these fields.
	current   int      // the index of the server that is being tried
	addresses []string // the IP addresses of that server that have not been tried
	tried     int      // the number of servers tried in this round
	timeout   time.Duration
	noWhoAmI  bool // a server is older than ZooKeeper 3.7

	allTried atomic.Bool // a round has failed

	mu       sync.Mutex
	failures []error // the latest error of each server
}

func (d *dialer) connect(ctx context.Context, servers []string) (*ZooKeeper, error) {
	d.servers = zk.FormatServers(servers)
	d.failures = make([]error, len(servers))
	d.current = -1
	d.timeout = attemptTimeout
	if deadline, ok := ctx.Deadline(); ok { // leave time for every server
		d.timeout = min(d.timeout, time.Until(deadline)/time.Duration(len(servers)+1))
	}

	conn, events, err := zk.Connect(servers, sessionTimeout, zk.WithLogger(log.New(io.Discard, "", 0)),
		zk.WithMaxConnBufferSize(znode.MaxDataBytes+1<<20), zk.WithHostProvider(d), zk.WithDialer(d.dial))
	if err != nil {
		return nil, fmt.Errorf("connect to ZooKeeper: %w", err)
	}

	for conn.State() != zk.StateHasSession {
		select {
		case <-events:
		case <-ctx.Done():
		}
		if err := d.failure(ctx); err != nil {
			conn.Close()
			return nil, err
		}
	}
	return &ZooKeeper{conn: conn, servers: servers}, nil
}

// failure returns an error if the context is done, or if every server has rejected the credentials.
func (d *dialer) failure(ctx context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	var reasons []string
	denied := 0
	for i, err := range d.failures {
		reasons = append(reasons, fmt.Sprintf("%s: %s", d.servers[i], cmp.Or(err, context.Cause(ctx))))
		if errors.Is(err, catalog.ErrAuthorization) {
			denied++
		}
	}

	allDenied := denied == len(d.servers) && d.allTried.Load()
	someDeniedAtDeadline := denied > 0 && ctx.Err() != nil
	switch {
	case allDenied, someDeniedAtDeadline:
		return rejectf(catalog.ErrAuthorization, "connect to ZooKeeper at %s", strings.Join(reasons, "; at "))
	case ctx.Err() != nil:
		return rejectf(catalog.ErrUnavailable, "connect to ZooKeeper at %s; check that the server is running, that this "+
			"is its client port, and whether the port uses TLS", strings.Join(reasons, "; at "))
	}
	return nil
}

// Init implements zk.HostProvider.
func (*dialer) Init([]string) error { return nil }

// Len implements zk.HostProvider.
func (d *dialer) Len() int { return len(d.servers) }

// Connected implements zk.HostProvider.
func (d *dialer) Connected() {
	d.tried = 0
	d.timeout = max(d.timeout, attemptTimeout)
}

// Next implements zk.HostProvider. If newRound is true, the library fails waiting requests and pauses.
func (d *dialer) Next() (server string, newRound bool) {
	if len(d.addresses) == 0 {
		newRound = d.tried == len(d.servers)
		if newRound {
			d.tried = 0
			d.timeout = min(2*d.timeout, sessionTimeout/2)
			d.allTried.Store(true)
		}
		d.current = (d.current + 1) % len(d.servers)
		d.tried++
	}
	return d.servers[d.current], newRound
}

// dial connects to the next IP address of the server that Next has returned.
func (d *dialer) dial(network, server string, _ time.Duration) (_ net.Conn, err error) {
	defer func() { d.record(err) }()
	deadline := time.Now().Add(d.timeout)
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()

	host, port, err := net.SplitHostPort(server)
	if err != nil {
		return nil, err
	}
	if len(d.addresses) == 0 {
		d.addresses, err = d.lookup(ctx, host)
		if err != nil {
			return nil, err
		}
	}

	address := net.JoinHostPort(d.addresses[0], port)
	d.addresses = d.addresses[1:]
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	if d.TLS != nil {
		config := d.TLS.Clone()
		config.ServerName = host
		secure := tls.Client(conn, config)
		if err := secure.HandshakeContext(ctx); err != nil {
			return nil, errors.Join(fmt.Errorf("TLS handshake: %w", err), conn.Close())
		}
		conn = secure
	}
	return &authConn{Conn: conn, dialer: d, deadline: deadline}, nil
}

// record stores an error of the current server. It keeps a rejection, which is more useful than the
// error of the server's next IP address.
func (d *dialer) record(err error) {
	if isTLSAlert(err) {
		err = rejectf(catalog.ErrAuthorization, "%s; check the client certificate and the server's TLS settings", err)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil && !errors.Is(d.failures[d.current], catalog.ErrAuthorization) {
		d.failures[d.current] = err
	}
}

// isTLSAlert reports whether the server has rejected the TLS handshake. Package tls has no type for that.
func isTLSAlert(err error) bool {
	opErr, ok := errors.AsType[*net.OpError](err)
	return ok && opErr.Op == "remote error"
}
