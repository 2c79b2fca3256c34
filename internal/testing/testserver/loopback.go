package testserver

import (
	"context"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/raftnode"
)

// Loopback is a node on a TCP socket.
type Loopback struct {
	*raftnode.Node
	Srv  *Server
	Addr string
}

// LoopbackNode serves one node on a TCP socket.
func LoopbackNode(tb testing.TB) (*raftnode.Node, *grpc.ClientConn) {
	tb.Helper()
	n, conn := LoopbackNodeWith(tb, nil)
	return n.Node, conn
}

// LoopbackNodeWith serves a node that uses the given certificates. The returned connection has no
// certificate.
func LoopbackNodeWith(tb testing.TB, own *certs.Credentials) (Loopback, *grpc.ClientConn) {
	tb.Helper()
	n, err := raftnode.Open(Timeout(tb, time.Minute), raftnode.Config{
		ID: "n1", Dir: tb.TempDir(), RaftAddr: "n1:0", InitialCluster: map[string]string{"n1": "n1:0"},
		Network: memnet.New().Host("n1"), TLS: own,
	})
	if err != nil {
		tb.Fatal(err)
	}

	tb.Cleanup(func() { _ = n.Close() }) // the test is over
	srv := start(tb, server.Config{Node: n, RequestTimeout: 5 * time.Second})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}

	go func() { _ = srv.API.Serve(l) }() // returns when the server closes
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = srv.Close(ctx) // the test is over
	})

	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		tb.Fatal(err)
	}

	tb.Cleanup(func() { _ = conn.Close() }) // the test is over
	for n.Ready(Timeout(tb, 20*time.Second)) != nil {
		if tb.Context().Err() != nil {
			tb.Fatal("the node did not become ready")
		}
		time.Sleep(10 * time.Millisecond)
	}
	return Loopback{n, srv, l.Addr().String()}, conn
}
