package stored

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/status"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

// openService checks no permissions.
type openService struct {
	testpb.UnimplementedTestServiceServer
}

func (openService) EmptyCall(_ context.Context, m *testpb.Empty) (*testpb.Empty, error) {
	return m, nil
}

func (c *cluster) programWithService(ctx context.Context, h *stavetest.Host) error {
	own, err := certs.Open(certs.InDir(c.certsDir(h.Name())))
	if err != nil {
		return err
	}

	cfg := h.NodeConfig()
	cfg.TLS = own
	cfg.RegisterServices = func(r grpc.ServiceRegistrar) { testpb.RegisterTestServiceServer(r, openService{}) }
	return c.runMachine(ctx, h, cfg, "")
}

// An upgrade must not lock out a caller that has only used the program's own services, and so has needed no grant.
func TestStored_FinalizingWaitsForCallersOfServices(t *testing.T) {
	eachCluster(t, "cluster", func(t *testing.T, dir string, want *clusterWant) {
		if want.Level > 1 {
			t.Skip("the cluster already requires the grant")
		}
		c := &cluster{t: t, dir: dir}
		c.Cluster = stavetest.NewEmbeddedCluster(t, 3, c.programWithService)
		c.operator = c.Client(client.WithCertsDir(c.certsDir("admin")))

		withoutGrant := testkit.Must(certs.Open(certs.InDir(c.certsDir("revoked"))))(t)
		conn := testkit.Must(grpc.NewClient("passthrough:///"+c.Server("n2").APIAddr(), grpc.WithContextDialer(c.Dial),
			grpc.WithTransportCredentials(credentials.NewTLS(withoutGrant.Client()))))(t)
		defer conn.Close()
		call := func() error {
			_, err := testpb.NewTestServiceClient(conn).EmptyCall(t.Context(), &testpb.Empty{})
			return err
		}
		finalize := func() error {
			_, err := pb.NewClusterClient(c.operator).FinalizeUpgrade(t.Context(), &pb.FinalizeUpgradeRequest{})
			return err
		}

		c.await("a call before finalizing", call)
		const hint = "stave access grant revoked reader --prefix services/"
		if err := finalize(); err == nil || !strings.Contains(err.Error(), hint) {
			t.Fatalf("finalizing returned %v, want the hint %q", err, hint)
		}

		c.do(catalog.Grant{Principal: "revoked", Permission: catalog.Permission{Role: catalog.Reader, Database: "shop"}})
		c.await("finalizing after another grant than the hint's", finalize)
		testkit.NoError(t, call())

		c.do(catalog.Revoke{Principal: "revoked"})
		time.Sleep(time.Second) // until the follower has applied the revocation
		if err := call(); status.Code(err) != codes.PermissionDenied {
			t.Errorf("a call after the revocation returned %v, want PermissionDenied", err)
		}
	})
}
