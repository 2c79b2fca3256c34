package ladder

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// The approximate sizes of a write and its response on the wire.
const requestBytes, responseBytes = 250, 80

// startEcho runs this binary again as an echo server, until ctx is done.
func startEcho(ctx context.Context, name string) (*server, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	cmd := exec.CommandContext(ctx, self, "ladder", "-serve", name)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if _, err := cmd.StdinPipe(); err != nil { // see serveEcho
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = cmd.Wait() }) // it has been killed

	s := &server{pid: cmd.Process.Pid}
	if _, err := fmt.Fscanln(out, &s.addr); err != nil {
		return nil, fmt.Errorf("read the address of echo server %s: %w", name, err)
	}
	return s, nil
}

// serveEcho prints the address of a new echo server. It serves until its standard input is closed, so that it
// cannot outlive the benchmark.
func serveEcho(name string) error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	fmt.Println(l.Addr())

	done := make(chan error, 2)
	go func() {
		_, err := io.Copy(io.Discard, os.Stdin)
		done <- err
	}()

	switch name {
	case tcpEcho:
		go func() { done <- serveTCP(l) }()
	case grpcEcho:
		s := grpc.NewServer(grpc.StaticStreamWindowSize(window), grpc.StaticConnWindowSize(window))
		pb.RegisterClusterServer(s, echoService{})
		go func() { done <- s.Serve(l) }()
	default:
		return fmt.Errorf("-serve is %q, must be %s or %s", name, tcpEcho, grpcEcho)
	}
	return <-done
}

func serveTCP(l net.Listener) error {
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		go echoTCP(conn)
	}
}

func echoTCP(conn net.Conn) {
	defer conn.Close() //nolint:errcheck // the peer has disconnected

	buffer := make([]byte, requestBytes)
	for {
		if _, err := io.ReadFull(conn, buffer); err != nil {
			return
		}
		if _, err := conn.Write(buffer[:responseBytes]); err != nil {
			return
		}
	}
}

// echoService decodes commands and encodes their outcomes, without executing anything.
type echoService struct{ pb.UnimplementedClusterServer }

// RegisterClient implements pb.ClusterServer.
func (echoService) RegisterClient(context.Context, *pb.RegisterClientRequest) (*pb.RegisterClientResponse, error) {
	return &pb.RegisterClientResponse{ClientId: 1}, nil
}

// Commands implements pb.ClusterServer.
func (echoService) Commands(stream pb.Cluster_CommandsServer) error {
	header := &pb.ResponseHeader{
		Incarnation: &pb.Incarnation{Number: 1 << 40, Random: 1 << 62}, Revision: 1 << 20,
		Leader: &pb.LeaderHint{NodeId: "n1", Address: "127.0.0.1:7401"},
	}
	for {
		request, err := stream.Recv()
		if err != nil {
			return err
		}

		outcome := &pb.CommandOutcome{
			Sequence: request.GetCommands()[0].GetSequence(),
			Outcome:  &pb.CommandOutcome_Result{Result: &pb.Result{Revision: header.GetRevision()}},
		}
		if err := stream.Send(&pb.CommandsResponse{Header: header, Outcomes: []*pb.CommandOutcome{outcome}}); err != nil {
			return err
		}
	}
}
