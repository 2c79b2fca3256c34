package server_test

import (
	"fmt"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// BenchmarkCommands_AccessControl is like BenchmarkCommands, but uses TLS. It runs once as an
// operator, and once as a principal with the Writer role.
func BenchmarkCommands_AccessControl(b *testing.B) {
	s := testserver.Start(b, testserver.Options{TLS: true, Loopback: true})
	bob := s.Conn(s.Nodes[0], "bob")
	b.Run("operator", func(b *testing.B) { benchCommands(b, s.Conn(s.Nodes[0], "ann")) })
	access := s.At(s.Nodes[0], "ann").Access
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
	b.Run("writer", func(b *testing.B) { benchCommands(b, bob) })
}

// BenchmarkAuthorize measures the permission check for one command on a stream.
func BenchmarkAuthorize(b *testing.B) {
	s := testserver.NewNode(b, nil).Srv.Handlers
	st := state.New().Begin()
	st.Apply(1, state.Envelope{}, catalog.Grant{
		Principal: "ann", Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
	})

	st.Apply(2, state.Envelope{}, catalog.Grant{
		Principal: "bob", Permission: catalog.Permission{Role: catalog.Writer, Database: "shop"},
	})

	closed := st.Publish()
	req := &pb.CreatePartitionsRequest{Table: "shop.orders"}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := s.AuthorizeAt(closed, &server.Caller{Name: "bob"}, req); err != nil {
			b.Fatal(err)
		}
	}
}
