package node

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

var readShop = catalog.Permission{Role: catalog.Reader, Database: "shop"}

// presenting returns the caller of a connection whose server has accepted the certificate.
func presenting(t *testing.T, c *certs.Credentials) stave.Caller {
	pair := testkit.Must(tls.LoadX509KeyPair(c.Files().Cert, c.Files().Key))(t)
	chain := []*x509.Certificate{pair.Leaf}
	return stave.TLSCaller(tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}})
}

func wantDecision(t *testing.T, s *stave.Server, caller stave.Caller, need catalog.Permission, want error) {
	t.Helper()
	if err := s.Authorize(t.Context(), caller, need); !errors.Is(err, want) {
		t.Errorf("Authorize(%s) on %s returned %v, want %v", need, s.ID(), err, want)
	}
}

func TestAuthorize_Credentials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newSecuredNode(t)
		n.restart("ann")
		token, hash := api.NewToken("eve")
		for _, cmd := range []catalog.Command{
			catalog.Grant{Principal: "eve", Permission: readShop},
			catalog.Grant{Principal: "eve", Permission: catalog.KeyPermission(catalog.Writer, "a/")},
			catalog.AddToken{Principal: "eve", Hash: hash, TTL: 60_000},
		} {
			testkit.NoError(t, n.doAs(n.ann, cmd))
		}

		eve := presenting(t, n.eve)
		for need, want := range map[catalog.Permission]error{
			readShop:                                 nil,
			{Role: catalog.Writer, Database: "shop"}: catalog.ErrAuthorization,
			{Role: catalog.Reader, Database: "*"}:    catalog.ErrAuthorization,
			{Role: catalog.Operator, Database: "*"}:  catalog.ErrAuthorization,

			catalog.KeyPermission(catalog.Writer, "a/"+strings.Repeat("k", 500)): nil,
			catalog.KeyPermission(catalog.Reader, "a"):                           catalog.ErrAuthorization,

			{Database: "shop"}:             catalog.ErrInvalidArgument,
			{Role: 0xff, Database: "shop"}: catalog.ErrInvalidArgument,
			{Role: catalog.Admin}:          catalog.ErrInvalidDatabase,
		} {
			wantDecision(t, n.Server, eve, need, want)
		}

		_, foreign := newCA(t)
		wantDecision(t, n.Server, presenting(t, foreign("ann")), readShop, catalog.ErrAuthenticate)
		wantDecision(t, n.Server, stave.Caller{}, readShop, catalog.ErrAuthenticate)
		wantDecision(t, n.Server, stave.ServiceCaller(t.Context()), readShop, catalog.ErrAuthenticate)

		bearer := stave.HTTPCaller(&http.Request{Header: http.Header{"Authorization": {"Bearer " + token}}})
		wantDecision(t, n.Server, bearer, readShop, nil)
		testkit.NoError(t, n.doAs(n.ann, catalog.Revoke{Principal: "eve", TokenID: catalog.Token{Hash: hash}.ID()}))
		wantDecision(t, n.Server, bearer, readShop, catalog.ErrAuthenticate)

		testkit.NoError(t, n.Close())
		wantDecision(t, n.Server, presenting(t, n.cfg.TLS), readShop, catalog.ErrUnavailable)
		wantDecision(t, start(t, stave.Config{}), eve, readShop, catalog.ErrSecurityDisabled)
	})
}

// A server that only checked the database's name served the dropped rows of another team.
func TestAuthorizeBucket_TellsDatabasesWithOneNameApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newSecuredNode(t)
		n.restart("ann")
		do := func(cmd catalog.Command) catalog.Result { return testkit.Must(n.Client().Do(t.Context(), cmd))(t) }
		create := func(database string) routing.TableBucket {
			do(catalog.CreateDatabase{Name: database})
			columns := []catalog.NewColumn{{Name: "day", Type: "STRING"}, {Name: "id", Type: "INT"}}
			created := do(catalog.CreateTable{Table: database + ".t", Columns: columns, PartitionKeys: []string{"day"}})
			return routing.TableBucket{Table: created.Table.V}
		}
		want := func(caller *certs.Credentials, role catalog.Role, b routing.TableBucket, want error) {
			t.Helper()
			if err := n.AuthorizeBucket(t.Context(), presenting(t, caller), role, b); !errors.Is(err, want) {
				t.Errorf("AuthorizeBucket(%s, %s) returned %v, want %v", role, b, err, want)
			}
		}

		foreign := create("hr")
		former := create("shop")
		want(n.eve, catalog.Reader, former, catalog.ErrAuthorization)
		do(catalog.DropDatabase{Name: "shop", Cascade: true})
		do(catalog.Grant{Principal: "eve", Permission: readShop})
		own := create("shop")

		want(n.eve, catalog.Reader, own, nil)
		want(n.eve, catalog.Writer, own, catalog.ErrTableNotExist)
		want(n.eve, catalog.Tablet, own, catalog.ErrInvalidArgument)
		for _, hidden := range []routing.TableBucket{former, foreign, {Table: 99}} {
			want(n.eve, catalog.Reader, hidden, catalog.ErrTableNotExist)
			want(n.ann, catalog.Reader, hidden, nil)
		}

		time.Sleep(time.Second)
		do(catalog.DropTable{Table: "shop.t"})
		want(n.eve, catalog.Reader, own, nil)
		do(catalog.Undrop{Table: "shop.t", ID: catalog.Some(uint64(former.Table))})
		want(n.eve, catalog.Reader, former, nil)
	})
}

// No node allows what has been revoked, even if it has not heard of the revocation.
func TestAuthorize_Revocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		network := memnet.New()
		node, user := newCA(t)
		peers := map[string]string{"n1": "n1:1", "n2": "n2:1", "n3": "n3:1"}
		issued := map[string]*certs.Credentials{"n1": node("n1"), "n2": node("n2"), "n3": node("n3")}
		var nodes []*stave.Server
		for _, id := range []string{"n1", "n2", "n3"} {
			nodes = append(nodes, startIn(onHost(t, network, id), t, stave.Config{
				ID: id, Dir: t.TempDir(), Peers: peers, APIAddr: id + ":2", TLS: issued[id], InitialOperators: []string{"ann"},
			}))
		}
		c := nodes[0].Client()
		eve := presenting(t, user("eve"))
		wantEverywhere := func(want error) {
			t.Helper()
			for _, s := range nodes {
				wantDecision(t, s, eve, readShop, want)
			}
		}

		testkit.Must(c.Do(ctx, catalog.Grant{Principal: "eve", Permission: readShop}))(t)
		wantEverywhere(nil)
		testkit.Must(c.Do(ctx, catalog.Revoke{Principal: "eve"}))(t)
		wantEverywhere(catalog.ErrAuthorization)
		testkit.Must(c.Do(ctx, catalog.Grant{Principal: "eve", Permission: readShop}))(t)
		wantEverywhere(nil)

		network.CutBoth("n3", "n1")
		network.CutBoth("n3", "n2")
		testkit.Must(c.Do(ctx, catalog.Revoke{Principal: "eve"}))(t)
		wantDecision(t, nodes[2], eve, readShop, catalog.ErrUnavailable)

		member := presenting(t, issued["n3"])
		wantDecision(t, nodes[0], member, readShop, nil)
		time.Sleep(10 * time.Second)
		testkit.NoError(t, admin.New(c).RemoveMember(ctx, "n3"))
		wantDecision(t, nodes[0], member, readShop, catalog.ErrAuthorization)
	})
}

type guardedService struct {
	testpb.UnimplementedTestServiceServer
	node *securedNode
}

func (s guardedService) EmptyCall(ctx context.Context, m *testpb.Empty) (*testpb.Empty, error) {
	return m, s.node.Authorize(ctx, stave.ServiceCaller(ctx), readShop)
}

// serveToEve restarts the node with a service, and connects to it.
func (n *securedNode) serveToEve(t *testing.T, service testpb.TestServiceServer) *grpc.ClientConn {
	t.Helper()
	n.cfg.RegisterServices = func(r grpc.ServiceRegistrar) { testpb.RegisterTestServiceServer(r, service) }
	n.restart("ann")
	dialer := grpc.WithContextDialer(n.network.Host("client").Dial)
	asEve := grpc.WithTransportCredentials(credentials.NewTLS(n.eve.Client()))
	return testkit.Must(grpc.NewClient("passthrough:///"+n.APIAddr(), dialer, asEve))(t)
}

func TestAuthorize_RegisteredService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newSecuredNode(t)
		conn := n.serveToEve(t, guardedService{node: n})
		defer conn.Close()
		eve := testpb.NewTestServiceClient(conn)

		readOther := catalog.Permission{Role: catalog.Reader, Database: "other"}
		testkit.NoError(t, n.doAs(n.ann, catalog.Grant{Principal: "eve", Permission: readOther}))
		_, err := eve.EmptyCall(t.Context(), &testpb.Empty{})
		wantError(t, err, "'stave access grant eve reader shop'")

		testkit.NoError(t, n.doAs(n.ann, catalog.Grant{Principal: "eve", Permission: readShop}))
		testkit.Must(eve.EmptyCall(t.Context(), &testpb.Empty{}))(t)
	})
}

// echoService sends a response for each request, and another one for each value from push.
type echoService struct {
	testpb.UnimplementedTestServiceServer
	push     chan struct{}
	received *atomic.Int64
}

func (s echoService) FullDuplexCall(stream testpb.TestService_FullDuplexCallServer) error {
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
		s.received.Add(1)
		if err := stream.Send(&testpb.StreamingOutputCallResponse{}); err != nil {
			return err
		}
	}
}

func (s echoService) StreamingOutputCall(
	_ *testpb.StreamingOutputCallRequest, stream testpb.TestService_StreamingOutputCallServer,
) error {
	for range s.push {
		if err := stream.Send(&testpb.StreamingOutputCallResponse{}); err != nil {
			return err
		}
	}
	return nil
}

func TestAuthorize_RevocationClosesStreamsOfRegisteredService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		service := echoService{push: make(chan struct{}), received: new(atomic.Int64)}
		defer close(service.push)
		n := newSecuredNode(t)
		conn := n.serveToEve(t, service)
		defer conn.Close()
		eve := testpb.NewTestServiceClient(conn)

		testkit.NoError(t, n.doAs(n.ann, catalog.Grant{Principal: "eve", Permission: readShop}))
		duplex := testkit.Must(eve.FullDuplexCall(t.Context()))(t)
		testkit.NoError(t, duplex.Send(&testpb.StreamingOutputCallRequest{}))
		testkit.Must(duplex.Recv())(t)
		feed := testkit.Must(eve.StreamingOutputCall(t.Context(), &testpb.StreamingOutputCallRequest{}))(t)
		service.push <- struct{}{}
		testkit.Must(feed.Recv())(t)

		testkit.NoError(t, n.doAs(n.ann, catalog.Revoke{Principal: "eve", Permission: catalog.Some(readShop)}))
		service.push <- struct{}{}
		if _, err := feed.Recv(); status.Code(err) != codes.PermissionDenied {
			t.Errorf("the feed returned %v, want a denial", err)
		}

		testkit.NoError(t, duplex.Send(&testpb.StreamingOutputCallRequest{}))
		if _, err := duplex.Recv(); status.Code(err) != codes.PermissionDenied {
			t.Errorf("the request returned %v, want a denial", err)
		}
		if got := service.received.Load(); got != 1 {
			t.Errorf("the service has received %d requests, want only the one before the revocation", got)
		}
	})
}
