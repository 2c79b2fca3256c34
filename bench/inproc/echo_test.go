package inproc

import (
	"context"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// echoServer responds to each message of a command stream without executing anything.
type echoServer struct{ pb.UnimplementedClusterServer }

func (echoServer) Commands(stream pb.Cluster_CommandsServer) error {
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
		if err := stream.Send(&pb.CommandsResponse{}); err != nil {
			return err
		}
	}
}

// BenchmarkEcho measures gRPC alone: each caller has its own connection, and exchanges empty messages on a
// stream. A write from a client that has nothing to batch it with costs at least this much more than a batched one.
func BenchmarkEcho(b *testing.B) {
	const window = 1 << 20 // static windows avoid the pings of gRPC's bandwidth estimator, as in Stave

	listener, err := net.Listen("tcp", anyPort)
	testkit.NoError(b, err)
	server := grpc.NewServer(grpc.StaticStreamWindowSize(window), grpc.StaticConnWindowSize(window))
	pb.RegisterClusterServer(server, echoServer{})
	go func() { _ = server.Serve(listener) }() // the calls report a failure
	defer server.Stop()

	streams := make([]pb.Cluster_CommandsClient, maxCallers)
	for i := range streams {
		conn, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window))
		testkit.NoError(b, err)
		b.Cleanup(func() { _ = conn.Close() })

		streams[i], err = pb.NewClusterClient(conn).Commands(b.Context())
		testkit.NoError(b, err)
	}

	var noNodes cluster
	noNodes.run(b, "stream", func(_ context.Context, caller, _ int) error {
		if err := streams[caller].Send(&pb.CommandsRequest{}); err != nil {
			return err
		}
		_, err := streams[caller].Recv()
		return err
	})
}
