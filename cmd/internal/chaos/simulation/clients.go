package simulation

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/base/bearer"
)

const (
	apiPort       = ":7401"
	httpPort      = ":7501"
	zooKeeperPort = ":2181"
	// clusterHost resolves to all members, like a headless service.
	clusterHost = "cluster.test"

	adminPrincipal  = cluster.ClientHost
	writerPrincipal = "writer"
)

// clients are the connections from outside the cluster. They are all on cluster.ClientHost.
type clients struct {
	sim        *Simulation
	log        *slog.Logger
	issuer     certs.Issue
	cert       *certs.Credentials // of the administrator
	writerCert *certs.Credentials
	token      string // of the administrator

	batched   *client.Client // the administrator, with the default options
	unbatched *client.Client // the administrator, with a token and one RPC per call
	balanced  *client.Client // the administrator, who reaches only a load balancer
	http      *http.Client

	loads atomic.Int64 // the number of clients that the workloads have created

	mu          sync.Mutex
	plain       map[*machine]*grpc.ClientConn
	connections map[connection]int // how often each Go client has connected to each node
}

type connection struct{ client, addr string }

func newClients(s *Simulation) (*clients, error) {
	c := &clients{
		sim:         s,
		log:         s.cluster.Config().Logger(cluster.ClientHost),
		issuer:      s.cluster.Issuer(),
		plain:       map[*machine]*grpc.ClientConn{},
		connections: map[connection]int{},
	}
	c.token, _ = api.NewToken(adminPrincipal)

	var err error
	c.cert, err = certs.Open(certs.InDir(s.cluster.CertsDir(adminPrincipal)))
	if err != nil {
		return nil, err
	}
	c.writerCert, err = c.issueClientCert(writerPrincipal)
	if err != nil {
		return nil, err
	}

	c.batched, err = c.newClient("batched", c.cert)
	if err != nil {
		return nil, err
	}
	c.unbatched, err = c.newClient("unbatched", c.writerCert, client.WithToken(c.token), client.WithBatching(false))
	if err != nil {
		return nil, err
	}
	c.balanced, err = c.newBalancedClient()
	if err != nil {
		return nil, err
	}

	c.http = &http.Client{Transport: &http.Transport{
		MaxIdleConnsPerHost: 16,
		DialTLSContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return c.dialTLS(ctx, addr)
		},
	}}
	return c, nil
}

func (c *clients) issueClientCert(principal string) (*certs.Credentials, error) {
	dir, err := c.issuer.Client(principal)
	if err != nil {
		return nil, err
	}
	return certs.Open(certs.InDir(dir))
}

// issueNodeCert creates the certificate of a machine. It must not be called concurrently.
func (c *clients) issueNodeCert(m *machine) (*certs.Credentials, error) {
	dir, err := c.issuer.Node(m.id, []string{m.Name, clusterHost})
	if err != nil {
		return nil, err
	}

	own := filepath.Join(c.issuer.Dir, m.Name+"."+clusterHost) // the next machine may have the same ID
	if err := os.Rename(dir, own); err != nil {
		return nil, err
	}
	return certs.Open(certs.InDir(own))
}

func (c *clients) newClient(name string, cert *certs.Credentials, options ...client.Option) (*client.Client, error) {
	dial := func(ctx context.Context, addr string) (net.Conn, error) { return c.dialCounted(ctx, name, addr) }
	defaults := []client.Option{
		client.WithName(name), client.WithCertFiles(cert.Files()), client.WithDialer(dial),
		client.WithResolver(c.resolveCluster), client.WithLogger(c.log.With("name", name)),
	}
	return client.New([]string{"dns:///" + clusterHost + apiPort}, append(defaults, options...)...)
}

func (c *clients) dialCounted(ctx context.Context, name, addr string) (net.Conn, error) {
	conn, err := c.sim.cluster.Dial(ctx, addr)
	if err == nil {
		c.countConnection(connection{client: name, addr: addr})
	}
	return conn, err
}

// newBalancedClient returns a client whose only route is a TCP load balancer. That passes new connections to the
// running members in turn, whether or not they serve, and never closes one.
func (c *clients) newBalancedClient() (*client.Client, error) {
	const (
		name         = "balanced"
		balancerHost = "balancer"
	)
	var turn atomic.Int64
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		running := slices.DeleteFunc(c.sim.members(), func(m *machine) bool {
			return c.sim.cluster.IsDown(m.Name) || c.sim.cluster.IsPaused(m.Name)
		})
		if addr != balancerHost+apiPort || len(running) == 0 {
			return nil, syscall.EHOSTUNREACH
		}
		next := running[int(turn.Add(1))%len(running)]
		return c.dialCounted(ctx, name, next.Name+apiPort)
	}

	resolve := func(context.Context, string) ([]string, error) { return []string{balancerHost}, nil }
	return c.newClient(name, c.cert, client.WithDialer(dial), client.WithResolver(resolve))
}

func (c *clients) logf(format string, args ...any) {
	c.log.Info("call failed", "detail", fmt.Sprintf(format, args...))
}

func (c *clients) countConnection(made connection) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.connections[made]++
}

// takeConnectionCounts returns the counts since the previous call.
func (c *clients) takeConnectionCounts() map[connection]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	counts := c.connections
	c.connections = map[connection]int{}
	return counts
}

func (c *clients) resolveCluster(context.Context, string) ([]string, error) {
	var hosts []string
	for _, m := range c.sim.members() {
		hosts = append(hosts, m.Name)
	}
	return hosts, nil
}

func (c *clients) dialTLS(ctx context.Context, addr string) (net.Conn, error) {
	raw, err := c.sim.cluster.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}

	config := c.cert.Client()
	config.ServerName = clusterHost
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	return conn, nil
}

// newPlainConn returns a gRPC connection to one machine, as a program in another language has.
func (c *clients) newPlainConn(m *machine, cert *certs.Credentials) *grpc.ClientConn {
	const pause = 200 * time.Millisecond
	conn, err := grpc.NewClient("passthrough:///"+m.Name+apiPort,
		grpc.WithContextDialer(c.sim.cluster.Dial),
		grpc.WithTransportCredentials(credentials.NewTLS(cert.Client())),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: pause, Multiplier: 1, MaxDelay: pause},
			MinConnectTimeout: progressLimit,
		}))
	if err != nil {
		panic(err) // the options are valid
	}
	return conn
}

// grpcTo returns the administrator's plain connection to a machine.
func (c *clients) grpcTo(m *machine) grpcTransport {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.plain[m] == nil {
		c.plain[m] = c.newPlainConn(m, c.cert)
	}
	return grpcTransport{c.plain[m]}
}

// httpTo returns the administrator's HTTP client for a machine.
func (c *clients) httpTo(m *machine) httpTransport {
	return httpTransport{client: c.http, base: "https://" + m.Name + httpPort, token: c.token}
}

// enableAccessControl creates the principals of a new cluster.
func (c *clients) enableAccessControl(ctx context.Context) error {
	_, hash, err := bearer.ParseToken(c.token)
	if err != nil {
		return err
	}

	commands := []catalog.Command{
		catalog.Grant{Principal: writerPrincipal, Permission: everywhere(catalog.Writer)},
		catalog.AddToken{Principal: adminPrincipal, Hash: hash, TTL: tokenTTL},
	}
	for _, cmd := range commands {
		if _, err := c.batched.Do(ctx, cmd); err != nil {
			return err
		}
	}
	return nil
}

// tokenTTL is a day, which is longer than all clock jumps together.
const tokenTTL = 24 * 60 * 60 * 1000

func everywhere(role catalog.Role) catalog.Permission {
	return catalog.Permission{Role: role, Database: catalog.AllDatabases}
}

// close must be called after all callers have returned.
func (c *clients) close() {
	for _, remote := range []*client.Client{c.batched, c.unbatched, c.balanced} {
		_ = remote.Close() // fails if the cluster has not recovered
	}
	for _, conn := range c.plain {
		_ = conn.Close() // fails only for a second call
	}
	c.http.CloseIdleConnections()
}
