package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/stavetest"
)

func TestMain(m *testing.M) {
	testkit.SpeedUp()
	goleak.VerifyTestMain(m)
}

const anyPort = "127.0.0.1:0"

// onHost returns a context that makes Start use a host of an in-memory network.
func onHost(t *testing.T, network *memnet.Network, host string) context.Context {
	return seams.With(t.Context(), seams.Set{Network: network.Host(host), IsDisposable: true})
}

func start(t *testing.T, cfg stave.Config) *stave.Server {
	t.Helper()
	return startIn(t.Context(), t, cfg)
}

// startIn starts a node that creates its cluster without an approval.
func startIn(ctx context.Context, t *testing.T, cfg stave.Config) *stave.Server {
	t.Helper()
	return startExactly(seams.Disposable(ctx), t, cfg)
}

func startExactly(ctx context.Context, t *testing.T, cfg stave.Config) *stave.Server {
	t.Helper()
	if cfg.Dir == "" {
		cfg.Dir = t.TempDir()
	}
	s := testkit.Must(stave.Start(ctx, cfg))(t)
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

func ready(t *testing.T, servers ...*stave.Server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, s := range servers {
		if err := s.Ready(ctx); err != nil {
			t.Fatal(err)
		}
	}
}

func wantError(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, p := range parts {
		if err == nil || !strings.Contains(err.Error(), p) || strings.Contains(err.Error(), " --") {
			t.Errorf("error = %v, want an error that contains %q and mentions no command-line flags", err, p)
		}
	}
}

// The node must not open a real socket, which would prevent the synctest clock from advancing.
func TestStart_OneNodeWithoutPorts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := stave.Config{Dir: filepath.Join(t.TempDir(), "new")}
		ctx, cancel := context.WithCancel(t.Context())
		s := testkit.Must(stave.Start(ctx, cfg))(t)
		cancel()
		time.Sleep(time.Minute)
		testkit.Must(s.Client().Put(t.Context(), "k", []byte("v")))(t)
		if addrs := s.RaftAddr() + s.APIAddr() + s.HTTPAddr(); addrs != "" || s.Err() != nil {
			t.Errorf("addresses = %q and Err() = %v, want no addresses and nil", addrs, s.Err())
		}

		_, err := stave.Start(t.Context(), cfg)
		wantError(t, err, "Config.Dir")
		if !errors.Is(err, raftnode.ErrDirInUse) {
			t.Errorf("starting a second node in the same directory: error = %v, want ErrDirInUse", err)
		}
		if err := errors.Join(s.Close(), s.Close()); err != nil || !errors.Is(s.Ready(t.Context()), stave.ErrClosed) {
			t.Errorf("Close() = %v and then Ready() = %v, want nil and ErrClosed", err, s.Ready(t.Context()))
		}

		if code, _ := serve(s.Handler(), httptest.NewRequest("GET", "/v1/kv/k", nil)); code != http.StatusServiceUnavailable {
			t.Errorf("HTTP status after Close = %d, want 503", code)
		}
		if row, _, err := start(t, cfg).Client().KeyValue(t.Context(), "k"); err != nil || string(row.Value) != "v" {
			t.Errorf("KeyValue() after a restart = %v, %v; want the stored value", row, err)
		}
	})
}

func TestStart_ThreeNodesInARow(t *testing.T) {
	peers := map[string]string{}
	listeners := map[string]net.Listener{}
	for _, id := range []string{"a", "b", "c"} {
		listeners[id] = testkit.Must(net.Listen("tcp", anyPort))(t)
		peers[id] = listeners[id].Addr().String()
	}

	registry := prometheus.NewRegistry()
	var servers []*stave.Server
	for id, l := range listeners {
		servers = append(servers, start(t, stave.Config{ID: id, Peers: peers, RaftListener: l, Registerer: registry}))
		if len(servers) == 1 {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
			wantError(t, servers[0].Ready(ctx), "is not open yet")
			cancel()
		}
	}

	ready(t, servers...)
	for i, s := range servers { // followers forward writes to the leader, although no node has an API port
		testkit.Must(s.Client().Put(testkit.Context(t), s.ID(), nil))(t)
		if _, _, err := servers[(i+1)%3].Client().KeyValue(testkit.Context(t), s.ID()); err != nil {
			t.Error(err)
		}
	}

	for _, f := range testkit.Must(registry.Gather())(t) {
		if f.GetName() == "stave_server_watches" && len(f.GetMetric()) == 3 {
			return
		}
	}
	t.Error("the registry does not have the metrics of all nodes")
}

// newCA creates a CA and returns functions that issue node and client certificates.
func newCA(t *testing.T) (node, user func(name string) *certs.Credentials) {
	ca := certs.Issue{Dir: t.TempDir(), ValidFor: 1000 * time.Hour}
	if err := ca.CA(); err != nil {
		t.Fatal(err)
	}
	open := func(dir string, err error) *certs.Credentials {
		return testkit.Must(certs.Open(certs.InDir(testkit.Must(dir, err)(t))))(t)
	}
	return func(id string) *certs.Credentials { return open(ca.Node(id, []string{id})) },
		func(name string) *certs.Credentials { return open(ca.Client(name)) }
}

func TestStart_JoinWithTLS(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New()
		node, _ := newCA(t)
		backups := t.TempDir()
		on := func(id string) context.Context { return onHost(t, network, id) }
		start := func(t *testing.T, cfg stave.Config) *stave.Server { return startIn(on(cfg.ID), t, cfg) }
		config := func(id string, join ...string) stave.Config {
			return stave.Config{
				ID: id, Dir: t.TempDir(), Join: join, RaftAddr: id + ":1", APIAddr: id + ":2", TLS: node(id),
				Backup: stave.BackupConfig{Dir: backups},
			}
		}

		a := start(t, config("a"))
		bConfig := config("b", a.APIAddr())
		b := start(t, bConfig)
		time.Sleep(5 * time.Second)
		if a.Node().HasMember("b") {
			t.Fatal("a node added itself to a cluster with TLS")
		}

		add := &pb.AddMemberRequest{NodeId: "b", RaftAddress: b.RaftAddr()}
		testkit.Must(pb.NewClusterClient(a.Client()).AddMember(t.Context(), add))(t)
		ready(t, b)
		testkit.Must(b.Client().Do(t.Context(), catalog.Grant{
			Principal: "ann", Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
		}))(t)

		testkit.Must(b.Client().Put(t.Context(), "k", nil))(t)
		time.Sleep(15 * time.Second)
		// only the leader executes this call
		transfer := &pb.TransferLeadershipRequest{NodeId: "b"}
		testkit.Must(pb.NewClusterClient(b.Client()).TransferLeadership(t.Context(), transfer))(t)
		time.Sleep(time.Second)
		if !b.Node().Leads() {
			t.Errorf("b did not become a voter and the leader: %+v", b.Node().Status())
		}

		time.Sleep(10 * time.Minute)
		if files := testkit.Must(os.ReadDir(backups))(t); len(files) != 1 {
			t.Errorf("backup files = %v, want 1", files)
		}

		if err := errors.Join(b.Close(), a.Close()); err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithTimeout(on("b"), 2*time.Second)
		defer cancel()

		if restarted, err := stave.Start(ctx, bConfig); err != nil || restarted.Close() != nil {
			t.Errorf("restarting a member while its cluster is down failed: %v", err)
		}

		_, err := stave.Start(t.Context(), stave.Config{ID: "b", Dir: bConfig.Dir, TLS: bConfig.TLS})
		wantError(t, err, "the node has no raft port", "Config.RaftAddr")

		solo := config("solo")
		other := start(t, config("other"))
		if err := start(t, solo).Close(); err != nil {
			t.Fatal(err)
		}

		solo.Join = []string{other.APIAddr()}
		_, err = stave.Start(on("solo"), solo)
		wantError(t, err, "Config.Join leads to cluster")

		cfg := config("c", "nobody:2")
		_, err = stave.Start(on("c"), cfg)
		wantError(t, err, "Config.Join does not respond", "nobody:2")
	})
}

func TestConfig_ErrorsNameFields(t *testing.T) {
	peers := map[string]string{"a": "127.0.0.1:1", "b": "127.0.0.1:2"}
	for want, cfg := range map[string]stave.Config{
		"Config.ID is not set":                     {Peers: peers},
		`Config.ID "a b" is invalid`:               {ID: "a b"},
		"not among the IDs in Config.Peers":        {ID: "c", Peers: peers},
		"Config.Peers: address of b":               {ID: "a", Peers: map[string]string{"a": "127.0.0.1:1", "b": "nowhere"}},
		"Config.Join and Config.Peers":             {ID: "a", Peers: peers, Join: []string{"h:1"}},
		"Config.RaftAddr is not set":               {ID: "a", Join: []string{"h:1"}},
		"Config.Join: client options":              {ID: "a", RaftAddr: anyPort, Join: []string{"h"}},
		"Config.NonVoter":                          {NonVoter: true},
		`Config.APIAddr is "7401"`:                 {APIAddr: "7401"},
		"Config.HTTPAddr 10.0.0.1:80 is reachable": {HTTPAddr: "10.0.0.1:80"},
		"set Config.AdvertiseAPI":                  {APIAddr: ":0", Insecure: true},
		"Config.AdvertiseRaft":                     {RaftAddr: "0.0.0.0:0", Insecure: true},
		"Config.Backup.Interval is 1s":             {Backup: stave.BackupConfig{Dir: "b", Interval: time.Second}},
		"Config.HeartbeatTimeout 1ns":              {HeartbeatTimeout: 1},
		"set Config.Peers to start a cluster":      {RequireExisting: true},
	} {
		cfg.Dir = t.TempDir()
		_, err := stave.Start(t.Context(), cfg)
		wantError(t, err, want)
	}

	l := testkit.Must(net.Listen("tcp", anyPort))(t)
	_, err := stave.Start(t.Context(), stave.Config{Dir: t.TempDir(), APIAddr: l.Addr().String()})
	wantError(t, err, "is in use", "Config.APIAddr")
	_, err = stave.Start(t.Context(), stave.Config{HTTPListener: l, MaxRequestsPerSecond: -1})
	wantError(t, err, "Config.Dir is not set", "Config.MaxRequestsPerSecond is -1")
	if l.Close() == nil {
		t.Error("a failed Start left the listener open")
	}
}

func TestServer_StopsWhenListenerFails(t *testing.T) {
	l := testkit.Must(net.Listen("tcp", anyPort))(t)
	s := start(t, stave.Config{APIListener: l, RaftAddr: anyPort})
	_ = l.Close()
	<-s.Done()
	if !errors.Is(s.Err(), net.ErrClosed) {
		t.Errorf("Err() = %v, want the listener's error", s.Err())
	}
}

func serve(h http.Handler, r *http.Request) (int, string) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Code, w.Body.String()
}

func TestServer_HandlerBelowPrefix(t *testing.T) {
	s := start(t, stave.Config{})
	testkit.Must(s.Client().Put(testkit.Context(t), "a//b", []byte("v")))(t)
	for _, prefix := range []string{"/x/stave", "/x/stave/"} {
		h := http.StripPrefix(prefix, s.Handler(stave.WithoutAuthentication()))
		for path, want := range map[string]string{
			"": `src="console/main.js"`, "console/api.js": "fetch", "readyz": "ok", "metrics": "stave_raft_",
			"v1/kv/a%2F%2Fb?text=true": `"v"`,
		} {
			if code, text := serve(h, httptest.NewRequest("GET", "http://localhost/x/stave/"+path,
				nil)); code != http.StatusOK || !strings.Contains(text, want) {
				t.Errorf("GET %s under prefix %s: unexpected status %d or body %.100s", path, prefix, code, text)
			}
		}
	}
}

// The host program's HTTP server trusts a CA other than the cluster's. That CA can issue a
// certificate with any name, so the handler must not trust it.
func TestServer_HandlerAuthenticates(t *testing.T) {
	node, user := newCA(t)
	foreignNode, foreignUser := newCA(t)
	s := start(t, stave.Config{TLS: node("n1")})
	testkit.Must(s.Client().Do(t.Context(), catalog.Grant{
		Principal: "ann", Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
	}))(t)

	token, hash := api.NewToken("ann")
	testkit.Must(pb.NewAccessClient(s.Client()).AddToken(t.Context(), &pb.AddTokenRequest{
		Principal: "ann", Hash: hash, TtlMs: 3_600_000,
	}))(t)

	host := httptest.NewUnstartedServer(s.Handler())
	hostCert := foreignNode("n1")
	host.TLS = hostCert.Client()
	host.TLS.ClientAuth = tls.VerifyClientCertIfGiven
	host.TLS.ClientCAs = host.TLS.ClientCAs.Clone()
	ann := user("ann")
	bob := user("bob")
	host.TLS.ClientCAs.AppendCertsFromPEM(testkit.Must(os.ReadFile(ann.Files().CA))(t))
	host.StartTLS()
	defer host.Close()

	for name, tt := range map[string]struct {
		cert  *certs.Credentials
		token string
		want  int
	}{
		"operator": {cert: ann, want: 200}, "no permission": {cert: bob, want: 403}, "token": {token: token, want: 200},
		"nothing":        {want: 401},
		"foreign client": {cert: foreignUser("ann"), want: 401}, "foreign node": {cert: hostCert, want: 401},
	} {
		conf := &tls.Config{}
		if tt.cert != nil {
			conf = tt.cert.Client()
		}

		conf.RootCAs = hostCert.Client().RootCAs
		r := testkit.Must(http.NewRequestWithContext(t.Context(), "GET", host.URL+"/v1/kv", nil))(t)
		if tt.token != "" {
			r.Header.Set("Authorization", "Bearer "+tt.token)
		}

		res := testkit.Must((&http.Transport{TLSClientConfig: conf, DisableKeepAlives: true}).RoundTrip(r))(t)
		text := testkit.Must(io.ReadAll(res.Body))(t)
		if res.StatusCode != tt.want {
			t.Errorf("%s: status = %d (%s), want %d", name, res.StatusCode, text, tt.want)
		}
		_ = res.Body.Close()
	}
}

type hostService struct {
	testpb.UnimplementedTestServiceServer
}

func (hostService) UnaryCall(ctx context.Context, _ *testpb.SimpleRequest) (*testpb.SimpleResponse, error) {
	return &testpb.SimpleResponse{Username: stave.Principal(ctx)}, nil
}

func (hostService) FullDuplexCall(s testpb.TestService_FullDuplexCallServer) error {
	m, err := s.Recv()
	if err != nil {
		return err
	}
	return status.Error(codes.Aborted, fmt.Sprint(stave.Principal(s.Context()), len(m.GetPayload().GetBody())))
}

func TestConfig_RegisterServices(t *testing.T) {
	node, user := newCA(t)
	s := start(t, stave.Config{TLS: node("n1"), APIAddr: anyPort, RegisterServices: func(r grpc.ServiceRegistrar) {
		testpb.RegisterTestServiceServer(r, hostService{})
	}})
	testkit.Must(s.Client().Do(t.Context(), makeOperator("root")))(t)
	testkit.Must(s.Client().Do(t.Context(), catalog.Grant{Principal: "ann", Permission: readShop}))(t)
	dial := func(conf *tls.Config) testpb.TestServiceClient {
		conn := testkit.Must(grpc.NewClient(s.APIAddr(), grpc.WithTransportCredentials(credentials.NewTLS(conf))))(t)
		t.Cleanup(func() { _ = conn.Close() })
		return testpb.NewTestServiceClient(conn)
	}

	conf := user("ann").Client()
	ann := dial(conf)
	if res := testkit.Must(ann.UnaryCall(t.Context(), &testpb.SimpleRequest{}))(t); res.GetUsername() != "ann" {
		t.Errorf("principal = %q, want ann", res.GetUsername())
	}

	stream := testkit.Must(ann.FullDuplexCall(t.Context()))(t)
	_ = stream.Send(&testpb.StreamingOutputCallRequest{Payload: &testpb.Payload{Body: make([]byte, 100_000)}})
	if _, err := stream.Recv(); status.Code(err) != codes.Aborted || status.Convert(err).Message() != "ann100000" {
		t.Errorf("stream error = %v, want Aborted with the message ann100000", err)
	}
	if _, err := dial(&tls.Config{RootCAs: conf.RootCAs}).UnaryCall(t.Context(),
		&testpb.SimpleRequest{}); status.Code(err) != codes.Unauthenticated {
		t.Errorf("call without a certificate: error = %v, want Unauthenticated", err)
	}

	// The service checks nothing itself.
	testkit.Must(s.Client().Do(t.Context(), catalog.Revoke{Principal: "ann"}))(t)
	_, unaryErr := ann.UnaryCall(t.Context(), &testpb.SimpleRequest{})
	_, streamErr := testkit.Must(ann.FullDuplexCall(t.Context()))(t).Recv()
	for _, err := range []error{unaryErr, streamErr} {
		const hint = "stave access grant ann reader --prefix services/"
		if status.Code(err) != codes.PermissionDenied || !strings.HasSuffix(err.Error(), hint) {
			t.Errorf("call after the revocation: error = %v, want PermissionDenied with %q", err, hint)
		}
	}
}

func TestConfig_RegisterServicesRejectsDuplicates(t *testing.T) {
	_, err := stave.Start(t.Context(), stave.Config{Dir: t.TempDir(), RegisterServices: func(r grpc.ServiceRegistrar) {
		healthpb.RegisterHealthServer(r, health.NewServer())
	}})
	wantError(t, err, "grpc.health.v1.Health", "Config.RegisterServices")
}

type slowService struct {
	testpb.UnimplementedTestServiceServer
	server **stave.Server
}

func (s slowService) EmptyCall(ctx context.Context, m *testpb.Empty) (*testpb.Empty, error) {
	time.Sleep(2 * time.Second)
	_, err := (*s.server).Client().Put(ctx, "k", nil)
	return m, err
}

func TestServer_CloseLetsHostedCallsUseTheClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s *stave.Server
		cl := stavetest.NewCluster(t, 1, func(cfg *stave.Config) {
			cfg.RegisterServices = func(r grpc.ServiceRegistrar) { testpb.RegisterTestServiceServer(r, slowService{server: &s}) }
		})
		s = cl.Server("n1")
		conn := testkit.Must(grpc.NewClient("passthrough:///"+s.APIAddr(), grpc.WithContextDialer(cl.Dial),
			grpc.WithTransportCredentials(insecure.NewCredentials())))(t)
		defer conn.Close()
		time.AfterFunc(time.Second, func() { _ = s.Close() })
		testkit.Must(testpb.NewTestServiceClient(conn).EmptyCall(t.Context(), &testpb.Empty{}))(t)
	})
}

func TestImport_LinksOnlyWhatANodeNeeds(t *testing.T) {
	deps := string(testkit.Must(exec.Command("go", "list", "-deps", "github.com/stavedb/stave").Output())(t))
	for _, pkg := range []string{
		"net/http/pprof", "github.com/minio/", "github.com/spf13/", "github.com/BurntSushi/", "github.com/KimMachineGun/",
	} {
		if strings.Contains(deps, "\n"+pkg) {
			t.Errorf("package stave must not depend on %s", pkg)
		}
	}
}
