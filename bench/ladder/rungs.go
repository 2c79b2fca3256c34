package ladder

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/bench/target"
	"github.com/stavedb/stave/client"
)

// rung is one way to make a call.
type rung struct {
	name, summary string
	isEcho        bool // the server is an echo server with the rung's name
	connect       func(ctx context.Context, s *server) (caller, error)
}

// caller is one connection. Only one goroutine uses it at a time.
type caller struct {
	call  func(ctx context.Context, key string) error
	close func() error
}

const tcpEcho, grpcEcho = "tcp", "grpc"

var rungs = []rung{
	{name: tcpEcho, summary: "TCP echo", isEcho: true, connect: connectTCP},
	{name: grpcEcho, summary: "a write's messages on a gRPC stream, echoed", isEcho: true, connect: connectCommands},
	{name: "admission", summary: "a stale read on a node's gRPC stream", connect: connectReads},
	{name: "handler", summary: "a write on a node's gRPC stream", connect: connectCommands},
	{name: "client", summary: "`Client.Put`", connect: connectClient},
	{name: "zookeeper", summary: "a write through the ZooKeeper port", connect: connectZooKeeper},
}

var (
	keys = func() []string {
		out := make([]string, 4096)
		for i := range out {
			out[i] = fmt.Sprintf("k%04d", i)
		}
		return out
	}()
	value = make([]byte, target.RecordBytes)
)

// createKeys creates the keys, both in the key-value store and as znodes.
func (s *server) createKeys(ctx context.Context) error {
	c, err := client.New([]string{s.addr})
	if err != nil {
		return err
	}
	defer c.Close() //nolint:errcheck // it never fails

	err = load.Each(ctx, 256, len(keys), func(ctx context.Context, i int) error {
		_, err := c.Put(ctx, keys[i], value)
		return err
	})
	if err != nil {
		return err
	}

	session, err := s.openZooKeeper(ctx)
	if err != nil {
		return err
	}
	defer session.Close() //nolint:errcheck // it never fails
	return session.Prepare(ctx, keys, value)
}

func connectTCP(ctx context.Context, s *server) (caller, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", s.addr)
	if err != nil {
		return caller{}, err
	}

	buffer := make([]byte, requestBytes)
	return caller{close: conn.Close, call: func(context.Context, string) error {
		if _, err := conn.Write(buffer); err != nil {
			return err
		}
		_, err := io.ReadFull(conn, buffer[:responseBytes])
		return err
	}}, nil
}

// window is a static flow control window, which avoids the pings of gRPC's bandwidth estimator, as in Stave.
const window = 1 << 20

func dialGRPC(s *server) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+s.addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window))
}

// connectCommands sends the messages that package client would send.
func connectCommands(ctx context.Context, s *server) (caller, error) {
	conn, err := dialGRPC(s)
	if err != nil {
		return caller{}, err
	}
	node := pb.NewClusterClient(conn)
	registration, err := node.RegisterClient(ctx, &pb.RegisterClientRequest{})
	if err != nil {
		return caller{}, errors.Join(err, conn.Close())
	}
	stream, err := node.Commands(ctx)
	if err != nil {
		return caller{}, errors.Join(err, conn.Close())
	}

	var sequence uint64
	return caller{close: conn.Close, call: func(_ context.Context, key string) error {
		sequence++
		put := &pb.Command{Command: &pb.Command_Put{Put: &pb.PutRequest{Key: key, Value: value}}}
		item := &pb.SequencedCommand{Sequence: sequence, Command: put, TimeoutMs: uint32(callTimeout.Milliseconds())}
		err := stream.Send(&pb.CommandsRequest{
			ClientId: registration.GetClientId(), Ack: sequence - 1, Commands: []*pb.SequencedCommand{item},
		})
		if err != nil {
			return err
		}

		response, err := stream.Recv()
		if err != nil {
			return err
		}
		return outcomeError(response.GetOutcomes()[0].GetError())
	}}, nil
}

func connectReads(ctx context.Context, s *server) (caller, error) {
	conn, err := dialGRPC(s)
	if err != nil {
		return caller{}, err
	}
	stream, err := pb.NewClusterClient(conn).Reads(ctx)
	if err != nil {
		return caller{}, errors.Join(err, conn.Close())
	}

	stale := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE}
	return caller{close: conn.Close, call: func(_ context.Context, key string) error {
		get := &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: key, Consistency: stale}}}
		if err := stream.Send(&pb.ReadsRequest{Reads: []*pb.Read{get}}); err != nil {
			return err
		}

		response, err := stream.Recv()
		if err != nil {
			return err
		}
		return outcomeError(response.GetOutcomes()[0].GetError())
	}}, nil
}

func outcomeError(e *pb.Error) error {
	if e == nil {
		return nil
	}
	return api.ErrorFromProto(e)
}

func connectClient(_ context.Context, s *server) (caller, error) {
	c, err := client.New([]string{s.addr})
	if err != nil {
		return caller{}, err
	}
	return caller{close: c.Close, call: func(ctx context.Context, key string) error {
		_, err := c.Put(ctx, key, value)
		return err
	}}, nil
}

func (s *server) openZooKeeper(ctx context.Context) (target.Session, error) {
	return target.Open(ctx, s.cluster, target.Options{Endpoints: []string{s.cluster.Endpoints()[s.leader]}})
}

func connectZooKeeper(ctx context.Context, s *server) (caller, error) {
	session, err := s.openZooKeeper(ctx)
	if err != nil {
		return caller{}, err
	}
	put := func(ctx context.Context, key string) error { return session.Put(ctx, key, value) }
	return caller{close: session.Close, call: put}, nil
}
