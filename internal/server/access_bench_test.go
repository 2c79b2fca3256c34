package server_test

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// BenchmarkCommands_AccessControl is like BenchmarkCommands, but uses TLS. It runs once before the
// first grant, and once afterward as a principal with the Writer role.
func BenchmarkCommands_AccessControl(b *testing.B) {
	ca := certs.Issue{Dir: b.TempDir(), ValidFor: time.Hour}
	creds := map[string]*certs.Credentials{}
	err := ca.CA()
	for _, name := range []string{"n1", "ann", "bob"} {
		dir := ""
		if err == nil && name == "n1" {
			dir, err = ca.Node(name, nil)
		} else if err == nil {
			dir, err = ca.Client(name)
		}
		if err == nil {
			creds[name], err = certs.Open(certs.InDir(dir))
		}
	}

	if err != nil {
		b.Fatal(err)
	}

	node, _ := testserver.LoopbackNodeWith(b, creds["n1"])
	dial := func(name string) *grpc.ClientConn {
		conn, err := grpc.NewClient(node.Addr, grpc.WithTransportCredentials(credentials.NewTLS(creds[name].Client())))
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = conn.Close() }) // the test is over
		return conn
	}

	bob := dial("bob")
	b.Run("open", func(b *testing.B) { benchCommands(b, bob) })
	access := pb.NewAccessClient(dial("ann"))
	for _, g := range []*pb.GrantRequest{
		{Principal: "ann", Permission: &pb.Permission{Role: pb.Role_ROLE_OPERATOR, Database: catalog.AllDatabases}},
		{Principal: "bob", Permission: &pb.Permission{Role: pb.Role_ROLE_WRITER, Database: catalog.AllDatabases}},
	} {
		if _, err := access.Grant(b.Context(), g); err != nil {
			b.Fatal(err)
		}
	}

	for i := range 1000 {
		if _, err := access.Grant(b.Context(), &pb.GrantRequest{
			Principal: fmt.Sprintf("p%d", i), Permission: &pb.Permission{Role: pb.Role_ROLE_READER, Database: "shop"},
		}); err != nil {
			b.Fatal(err)
		}
	}
	b.Run("closed", func(b *testing.B) { benchCommands(b, bob) })
}

// BenchmarkAuthorize measures the permission check for one command on a stream.
func BenchmarkAuthorize(b *testing.B) {
	node, _ := testserver.LoopbackNodeWith(b, nil)
	s := node.Srv.Handlers
	st := state.New().Begin()
	st.Apply(1, state.Envelope{}, catalog.Grant{
		Principal: "ann", Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
	})

	st.Apply(2, state.Envelope{}, catalog.Grant{
		Principal: "bob", Permission: catalog.Permission{Role: catalog.Writer, Database: "shop"},
	})

	closed := st.Publish()
	s.RecordFloor(closed)
	req := &pb.CreatePartitionsRequest{Table: "shop.orders"}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := s.AuthorizeAt(closed, &server.Caller{Name: "bob"}, req); err != nil {
			b.Fatal(err)
		}
	}
}
