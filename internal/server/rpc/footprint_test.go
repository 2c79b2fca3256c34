package rpc_test

import (
	"bytes"
	"encoding/binary"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// bareCall is a call with one request. The client stream of a shared call stays open.
type bareCall struct {
	method  string
	request proto.Message
	shared  bool
}

// encodeCalls returns everything that a client sends on a new connection to start the calls.
func encodeCalls(tb testing.TB, calls []bareCall) []byte {
	tb.Helper()
	out := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(out, nil)
	_ = framer.WriteSettings() // writes to a buffer cannot fail

	for i, c := range calls {
		var block bytes.Buffer
		headers := hpack.NewEncoder(&block)
		for _, f := range [][2]string{
			{":method", "POST"},
			{":scheme", "http"},
			{":authority", "n1"},
			{":path", c.method},
			{"content-type", "application/grpc"},
		} {
			_ = headers.WriteField(hpack.HeaderField{Name: f[0], Value: f[1], Sensitive: true})
		}

		id := uint32(2*i + 1)
		message := testkit.Must(proto.Marshal(c.request))(tb)
		prefix := binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message)))
		_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: block.Bytes(), EndHeaders: true})
		_ = framer.WriteData(id, !c.shared, append(prefix, message...))
	}
	return out.Bytes()
}

// One principal may put ten thousand clients on one node, each with a stream of commands and a watch.
func TestFootprint_DefaultsAdmitFleet(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const clients, files = 11_000, 20_000
		s := testserver.NewNode(t, nil)
		memory := s.Srv.API.Limits().Memory
		testkit.Must(s.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
		commands := testkit.Must(s.Cluster.Commands(s.Ctx()))(t)
		if err := commands.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{sizedPut("k", 200)}}); err != nil {
			t.Fatal(err)
		}
		testkit.Must(commands.Recv())(t)
		watch := testkit.Must(pb.NewWatchClient(s.Conn).Watch(s.Ctx(), &pb.WatchRequest{}))(t)
		testkit.Must(watch.Recv())(t)
		synctest.Wait()
		perClient := memory.Used() + rpc.TLSBytes

		fleet := admission.Principal{Name: "fleet"}
		empty := admission.NewBudget(memory.Capacity())
		if _, err := empty.Reserve(fleet, clients*perClient, admission.Low, nil); err != nil {
			t.Errorf("memory, at %d bytes per client: %v", perClient, err)
		}
		if _, err := admission.NewBudget(rpc.MaxConnections(files)).Reserve(fleet, clients, admission.High, nil); err != nil {
			t.Errorf("connections: %v", err)
		}
	})
}

// BenchmarkFootprint compares the heap and stacks of an idle connection and its streams with what they are charged.
// The clients are bare sockets, so nearly all of the memory belongs to the server.
func BenchmarkFootprint(b *testing.B) {
	const n = 2000
	put := &pb.CommandsRequest{Commands: []*pb.SequencedCommand{sizedPut("k", 200)}}
	get := &pb.ReadsRequest{Reads: []*pb.Read{{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}}}}
	status := bareCall{method: pb.Cluster_Status_FullMethodName, request: &pb.StatusRequest{}}
	for name, calls := range map[string][]bareCall{
		"connection": {status},
		"commands":   {status, {pb.Cluster_Commands_FullMethodName, put, true}},
		"reads":      {status, {pb.Cluster_Reads_FullMethodName, get, true}},
		"watch":      {status, {pb.Watch_Watch_FullMethodName, &pb.WatchRequest{}, false}},
	} {
		b.Run(name, func(b *testing.B) {
			node := testserver.Start(b, testserver.Options{Loopback: true}).Nodes[0]
			budget := node.Srv.API.Limits().Memory
			input := encodeCalls(b, calls)
			for b.Loop() {
				used := liveMemory()
				charged := budget.Used()
				conns := make([]net.Conn, n)
				for i := range conns {
					conns[i] = testkit.Must(node.Dial(b.Context()))(b)
					testkit.Must(conns[i].Write(input))(b)
				}

				time.Sleep(2 * time.Second) // for the responses
				b.ReportMetric(float64(liveMemory()-used)/n, "used-B/conn")
				b.ReportMetric(float64(budget.Used()-charged)/n, "charged-B/conn")
				for _, c := range conns {
					_ = c.Close()
				}
			}
		})
	}
}
