package testserver

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/test/bufconn"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// AuditLines is an in-memory audit log.
type AuditLines struct {
	mu   sync.Mutex
	text bytes.Buffer
	Fail error
}

func (a *AuditLines) Write(p []byte) (int, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.Fail != nil {
		return 0, a.Fail
	}
	return a.text.Write(p)
}

// Lines returns the audit records that were written since the previous call.
func (a *AuditLines) Lines(t *testing.T) (out []map[string]string) {
	t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()

	for line := range strings.Lines(a.text.String()) {
		var record map[string]any
		if err := json.Unmarshal([]byte(line), &record); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		m := map[string]string{}
		for key, value := range record {
			m[key] = fmt.Sprint(value)
		}
		out = append(out, m)
	}

	a.text.Reset()
	return out
}

// Sorted returns the nodes, starting with the leader.
func (s *Cluster) Sorted() []*Node {
	out := slices.Clone(s.Nodes)
	slices.SortFunc(out, func(a, b *Node) int { return strings.Compare(b.Node.Status().Role, a.Node.Status().Role) })
	if i := slices.IndexFunc(out, func(n *Node) bool { return n.Node.Status().Role == "leader" }); i > 0 {
		out[0], out[i] = out[i], out[0]
	}
	return out
}

// Principal is a client that is connected to one node as one principal.
type Principal struct {
	T       testing.TB
	Catalog pb.CatalogClient
	KV      pb.KVClient
	Servers pb.PlacementClient
	Watch   pb.WatchClient
	Cluster pb.ClusterClient
	Access  pb.AccessClient
}

// At connects to a node. If name is not empty, the connection presents the client or
// node certificate that was issued for that name.
func (s *Cluster) At(n *Node, name string, opts ...grpc.DialOption) *Principal {
	s.T.Helper()
	conn := s.Conn(n, name, opts...)
	return &Principal{
		T:       s.T,
		Catalog: pb.NewCatalogClient(conn),
		KV:      pb.NewKVClient(conn),
		Servers: pb.NewPlacementClient(conn),
		Watch:   pb.NewWatchClient(conn),
		Cluster: pb.NewClusterClient(conn),
		Access:  pb.NewAccessClient(conn),
	}
}

// clientTLS returns a configuration that presents the certificate of name, unless name is empty.
func (s *Cluster) clientTLS(name string) *tls.Config {
	s.T.Helper()
	files := certs.InDir(filepath.Join(s.CA.Dir, name))
	if name == "" {
		files = certs.Files{CA: filepath.Join(s.CA.Dir, certs.CAFile)}
	} else if _, err := certs.Open(files); err != nil {
		testkit.Must(s.CA.Client(name))(s.T)
	}
	conf := testkit.Must(certs.Open(files))(s.T).Client()
	conf.ServerName = "localhost"
	return conf
}

// Get sends an HTTP request with the certificate of name or with a token, and returns the response.
func (s *Cluster) Get(n *Node, name, token, path string) (status int, body string) {
	s.T.Helper()
	l := bufconn.Listen(1 << 20)
	go n.Srv.Front.Serve(l) //nolint:errcheck // returns when the server closes
	transport := &http.Transport{
		TLSClientConfig: s.clientTLS(name), DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return l.DialContext(ctx) },
	}

	r := testkit.Must(http.NewRequestWithContext(s.Ctx(), http.MethodGet, "https://localhost"+path, nil))(s.T)
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}

	res := testkit.Must(transport.RoundTrip(r))(s.T)
	defer res.Body.Close() // the body is fully read
	return res.StatusCode, string(testkit.Must(io.ReadAll(res.Body))(s.T))
}

// Conn connects to a member as the named principal.
func (s *Cluster) Conn(n *Node, name string, opts ...grpc.DialOption) *grpc.ClientConn {
	s.T.Helper()
	creds := credentials.NewTLS(s.clientTLS(name))
	opts = append(opts, grpc.WithTransportCredentials(creds), n.dialOption())
	conn := testkit.Must(grpc.NewClient("passthrough:///localhost", opts...))(s.T)
	s.T.Cleanup(func() { _ = conn.Close() }) // the test is over
	return conn
}

// Ctx returns a context for one call.
func (s *Cluster) Ctx() context.Context { return Timeout(s.T, 20*time.Second) }

// Ctx returns a context for one call.
func (p *Principal) Ctx() context.Context { return Timeout(p.T, 20*time.Second) }

// Grant grants a permission of the form "NAME ROLE [DATABASE]" or "NAME ROLE --prefix=PREFIX".
func (p *Principal) Grant(text string) error {
	name, r := parsePermission(text)
	_, err := p.Access.Grant(p.Ctx(), &pb.GrantRequest{Principal: name, Permission: r})
	return err
}

// Revoke removes a permission, written as for Grant.
func (p *Principal) Revoke(text string) error {
	name, r := parsePermission(text)
	_, err := p.Access.Revoke(p.Ctx(), &pb.RevokeRequest{Principal: name, Permission: r})
	return err
}

func parsePermission(text string) (string, *pb.Permission) {
	f := append(strings.Fields(text), catalog.AllDatabases)
	role := pb.Role(pb.Role_value["ROLE_"+strings.ToUpper(f[1])])
	if prefix, ok := strings.CutPrefix(f[2], "--prefix="); ok {
		return f[0], &pb.Permission{Role: role, KeyPrefix: &prefix}
	}
	return f[0], &pb.Permission{Role: role, Database: f[2]}
}

// OK fails the test if any error is not nil.
func (s *Cluster) OK(errs ...error) {
	s.T.Helper()
	if err := errors.Join(errs...); err != nil {
		s.T.Fatal(err)
	}
}

// CreateDatabase creates a database as the principal.
func (p *Principal) CreateDatabase(name string) error {
	_, err := p.Catalog.CreateDatabase(p.Ctx(), &pb.CreateDatabaseRequest{Name: name})
	return err
}

// CreateTable creates a table as the principal.
func (p *Principal) CreateTable(path string) error {
	_, err := p.Catalog.CreateTable(p.Ctx(), &pb.CreateTableRequest{
		Table: path, Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}},
	})
	return err
}

// Databases returns the databases and tables that the caller can see.
func (p *Principal) Databases() (out []string) {
	p.T.Helper()
	ds, err := p.Catalog.ListDatabases(p.Ctx(), &pb.ListDatabasesRequest{})
	for _, m := range All(p.T, ds, err) {
		for _, d := range m.GetDatabases() {
			out = append(out, d.GetName())
		}
	}

	ts, err := p.Catalog.ListTables(p.Ctx(), &pb.ListTablesRequest{})
	for _, m := range All(p.T, ts, err) {
		for _, d := range m.GetTables() {
			out = append(out, d.GetPath())
		}
	}
	return out
}
