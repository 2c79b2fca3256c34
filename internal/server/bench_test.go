package server_test

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// BenchmarkUnary measures one call to a single-node cluster over the loopback interface. The node's
// log is on a real disk.
func BenchmarkUnary(b *testing.B) {
	conn := testserver.Start(b, testserver.Options{Loopback: true}).Nodes[0].Conn
	kv := pb.NewKVClient(conn)
	if _, err := kv.Put(b.Context(), &pb.PutRequest{Key: "k", Value: make([]byte, 100)}); err != nil {
		b.Fatal(err)
	}

	put := func(ctx *testing.PB, i int) error {
		for ctx.Next() {
			if _, err := kv.Put(b.Context(), &pb.PutRequest{Key: fmt.Sprintf("k%d", i), Value: make([]byte, 100)}); err != nil {
				return err
			}
		}
		return nil
	}

	get := func(ctx *testing.PB, _ int) error {
		for ctx.Next() {
			if _, err := kv.Get(b.Context(), &pb.GetRequest{Key: "k"}); err != nil {
				return err
			}
		}
		return nil
	}

	for _, bb := range []struct {
		name    string
		callers int
		call    func(*testing.PB, int) error
	}{{"put/1", 1, put}, {"put/256", 128, put}, {"get/1", 1, get}, {"get/256", 128, get}} {
		b.Run(bb.name, func(b *testing.B) {
			if bb.callers == 1 {
				for b.Loop() {
					one(b, kv, bb.name)
				}
				return
			}
			b.SetParallelism(bb.callers) // multiplied by GOMAXPROCS
			b.RunParallel(func(p *testing.PB) {
				if err := bb.call(p, 1); err != nil {
					b.Error(err)
				}
			})
		})
	}
}

func one(b *testing.B, kv pb.KVClient, name string) {
	b.Helper()
	var err error
	if name == "put/1" {
		_, err = kv.Put(b.Context(), &pb.PutRequest{Key: "k", Value: make([]byte, 100)})
	} else {
		_, err = kv.Get(b.Context(), &pb.GetRequest{Key: "k"})
	}
	if err != nil {
		b.Fatal(err)
	}
}

// BenchmarkCommands measures a command stream with 1,024 puts in flight. Commands that arrive
// during a batch are submitted with the next one.
func BenchmarkCommands(b *testing.B) {
	conn := testserver.Start(b, testserver.Options{Loopback: true}).Nodes[0].Conn
	benchCommands(b, conn)
}

func benchCommands(b *testing.B, conn *grpc.ClientConn) {
	b.Helper()
	cluster := pb.NewClusterClient(conn)
	reg, err := cluster.RegisterClient(b.Context(), &pb.RegisterClientRequest{})
	if err != nil {
		b.Fatal(err)
	}

	stream, err := cluster.Commands(b.Context())
	if err != nil {
		b.Fatal(err)
	}

	const window = 1024
	value := make([]byte, 100)
	sent := uint64(0)
	completed := uint64(0)
	send := func(n int) {
		m := &pb.CommandsRequest{ClientId: reg.GetClientId(), Ack: completed}
		for range n {
			sent++
			m.Commands = append(m.Commands, &pb.SequencedCommand{Sequence: sent, Command: &pb.Command{Command: &pb.Command_Put{
				Put: &pb.PutRequest{Key: fmt.Sprintf("key-%06d", sent%100_000), Value: value},
			}}})
		}
		if err := stream.Send(m); err != nil {
			b.Fatal(err)
		}
	}

	b.ResetTimer()
	send(window)
	for completed < uint64(b.N) {
		m, err := stream.Recv()
		if err != nil {
			b.Fatal(err)
		}
		for _, o := range m.GetOutcomes() {
			if o.GetResult().GetVersion() == 0 {
				b.Fatalf("outcome = %v, want a successful put", o)
			}
		}
		completed += uint64(len(m.GetOutcomes()))
		send(len(m.GetOutcomes()))
	}
	b.ReportMetric(float64(completed)/b.Elapsed().Seconds(), "puts/s")
}

// BenchmarkList reads 100,000 partitions from one state, and decodes the messages.
func BenchmarkList(b *testing.B) {
	const rows, perCommand = 100_000, 1000
	conn := testserver.Start(b, testserver.Options{Loopback: true}).Nodes[0].Conn
	c := pb.NewCatalogClient(conn)
	count := int32(4)
	_, err := c.CreateDatabase(b.Context(), &pb.CreateDatabaseRequest{Name: "shop"})
	if err == nil {
		_, err = c.CreateTable(b.Context(), &pb.CreateTableRequest{
			Table: "shop.orders", Columns: []*pb.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, BucketKeys: []string{"id"}, Buckets: &count,
		})
	}

	for i := 0; i < rows && err == nil; i += perCommand {
		var names []string
		for j := range perCommand {
			names = append(names, fmt.Sprintf("p%07d", i+j))
		}
		_, err = c.CreatePartitions(b.Context(),
			&pb.CreatePartitionsRequest{Table: "shop.orders", Partitions: testserver.Dts(names...)})
	}

	if err != nil {
		b.Fatal(err)
	}

	for _, compact := range []bool{false, true} {
		b.Run(fmt.Sprintf("compact=%t", compact), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				stream, err := c.ListPartitions(b.Context(), &pb.ListPartitionsRequest{Table: "shop.orders", Compact: compact})
				n := 0
				for err == nil {
					var m *pb.ListPartitionsResponse
					m, err = stream.Recv()
					n += len(m.GetPartitions())
				}
				if !errors.Is(err, io.EOF) || n != rows {
					b.Fatalf("the list stopped after %d rows with error %v, want all rows and EOF", n, err)
				}
			}
		})
	}
}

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
