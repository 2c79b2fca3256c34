package server_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testinflate"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testmetrics"
	"github.com/stavedb/stave/internal/testing/testserver"
)

const (
	requestsMetric = "stave_server_requests_total"
	durationMetric = "stave_server_request_duration_seconds"
)

func startWithMetrics(t *testing.T, opts testserver.Options, maxRate int) (*testserver.Cluster, *prometheus.Registry) {
	metrics := prometheus.NewRegistry()
	opts.Tune = func(c *testserver.Config) {
		c.Registerer = metrics
		c.MaxRequestsPerSecond = maxRate
	}
	return testserver.Start(t, opts), metrics
}

func methodLabel(fullMethod string) string {
	return "method=" + strings.TrimPrefix(fullMethod, "/stave.v1.")
}

// The requests come from the API's descriptors, so this test covers a new call, command or read without a change.
func TestMetrics_CoverEveryRequest(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		cluster, metrics := startWithMetrics(t, testserver.Options{}, 0)
		n := cluster.Nodes[0]
		for _, cmd := range testinflate.Setup() {
			testkit.Must(n.Node.Propose(n.Ctx(), cmd))(t)
		}

		untimed := map[string]bool{
			pb.Cluster_Commands_FullMethodName: true, pb.Cluster_Reads_FullMethodName: true,
			pb.Cluster_SnapshotRestore_FullMethodName: true, pb.Watch_Watch_FullMethodName: true,
			pb.Placement_Feed_FullMethodName: true,
		}

		wantMeasured := func(what, method string, send func()) {
			t.Helper()
			counted := testmetrics.Count(t, metrics, requestsMetric, methodLabel(method))
			timed := testmetrics.Count(t, metrics, durationMetric, methodLabel(method))
			send()
			synctest.Wait()

			counted = testmetrics.Count(t, metrics, requestsMetric, methodLabel(method)) - counted
			timed = testmetrics.Count(t, metrics, durationMetric, methodLabel(method)) - timed
			if counted != 1 || untimed[method] != (timed == 0) || timed > 1 {
				t.Errorf("%s was counted %d times and timed %d times as %q, want once", what, counted, timed, method)
			}
		}

		methods := map[protoreflect.FullName]string{}
		for _, rpc := range testserver.AllRPCs(t, n.Node.State()) {
			methods[proto.MessageName(rpc.Base)] = rpc.Method
			wantMeasured("a call", rpc.Method, func() { callToEnd(t, n, rpc.Method, &emptypb.Empty{}) })
		}

		for _, c := range eachMember[*pb.Command](t) {
			wantMeasured("a batched "+string(c.request), methods[c.request], func() {
				batch := &pb.CommandsRequest{Commands: []*pb.SequencedCommand{{Sequence: 1, Command: c.item}}}
				callToEnd(t, n, pb.Cluster_Commands_FullMethodName, batch)
			})
		}
		for _, r := range eachMember[*pb.Read](t) {
			wantMeasured("a batched "+string(r.request), methods[r.request], func() {
				callToEnd(t, n, pb.Cluster_Reads_FullMethodName, &pb.ReadsRequest{Reads: []*pb.Read{r.item}})
			})
		}
	})
}

// member is a command or read whose request is empty.
type member[M proto.Message] struct {
	item    M
	request protoreflect.FullName
}

func eachMember[M proto.Message](t *testing.T) (out []member[M]) {
	var none M
	fields := none.ProtoReflect().Descriptor().Oneofs().Get(0).Fields()
	for i := range fields.Len() {
		item := none.ProtoReflect().New()
		item.Mutable(fields.Get(i))
		out = append(out, member[M]{item.Interface().(M), fields.Get(i).Message().FullName()})
	}
	if len(out) < 2 {
		t.Fatalf("%T has %d members, want several", none, len(out))
	}
	return out
}

// callToEnd sends one message to a method of any kind, and discards the responses for up to a second.
func callToEnd(t *testing.T, n *testserver.Node, method string, req proto.Message) {
	anyKind := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream := testkit.Must(n.Conn.NewStream(timeout(t, time.Second), anyKind, method))(t)
	testkit.NoError(t, stream.SendMsg(req))
	testkit.NoError(t, stream.CloseSend())

	var err error
	for err == nil {
		err = stream.RecvMsg(&emptypb.Empty{})
	}
}

// The alert StaveRejectingWrites depends on the count of BUSY.
func TestMetrics_CountRejectionsInBatches(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const limit, sent = 10, 25
		cluster, metrics := startWithMetrics(t, testserver.Options{}, limit)
		commands := &pb.CommandsRequest{Commands: []*pb.SequencedCommand{{Sequence: 100}}}
		reads := &pb.ReadsRequest{}
		for i := range uint64(sent) {
			commands.Commands = append(commands.Commands, putCommand(i, "k"))
			reads.Reads = append(reads.Reads, &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}})
		}

		callToEnd(t, cluster.Nodes[0], pb.Cluster_Commands_FullMethodName, commands)
		time.Sleep(time.Second)
		callToEnd(t, cluster.Nodes[0], pb.Cluster_Reads_FullMethodName, reads)

		for labels, want := range map[string]int{
			"method=KV/Put code=OK": limit, "method=KV/Put code=BUSY": sent - limit,
			"method=KV/Get code=OK": limit, "method=KV/Get code=BUSY": sent - limit,
			"method=Cluster/Commands code=" + catalog.ErrInvalidArgument.String(): 1, // the command that is not set
		} {
			if got := testmetrics.Count(t, metrics, requestsMetric, strings.Fields(labels)...); got != want {
				t.Errorf("%s: counted %d requests, want %d", labels, got, want)
			}
		}
	})
}

func TestMetrics_CountBatchesWithoutQuorum(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster, metrics := startWithMetrics(t, testserver.Options{Size: 3}, 0)
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		for _, f := range followers {
			testkit.NoError(t, f.Node.Close())
		}

		commands := testkit.Must(leader.Cluster.Commands(timeout(t, time.Minute)))(t)
		testkit.NoError(t, commands.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{putCommand(1, "k")}}))
		putErr := outcomes(t, commands, 1)[0].GetError()

		reads := testkit.Must(leader.Cluster.Reads(timeout(t, time.Minute)))(t)
		get := &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}}
		testkit.NoError(t, reads.Send(&pb.ReadsRequest{Reads: []*pb.Read{get}}))
		getErr := testkit.Must(reads.Recv())(t).GetOutcomes()[0].GetError()

		for method, err := range map[string]*pb.Error{"KV/Put": putErr, "KV/Get": getErr} {
			if got := testmetrics.Count(t, metrics, requestsMetric, "method="+method, "code="+err.GetName()); got != 1 {
				t.Errorf("%s failed with %v, which was counted %d times", method, err, got)
			}
		}
	})
}

// Anyone may scrape the metrics, so they must not reveal whether a request was for another's table or for none.
func TestMetrics_RevealNoOtherDatabase(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, metrics := startWithMetrics(t, testserver.Options{TLS: true}, 0)
		ann := s.At(s.Nodes[0], "ann")
		s.OK(ann.CreateDatabase("secret"), ann.CreateTable("secret.orders"), ann.Grant("bob reader shop"))
		existing := testkit.Must(ann.Catalog.GetTable(s.Ctx(), &pb.GetTableRequest{Table: "secret.orders"}))(t)

		reads := testkit.Must(s.At(s.Nodes[0], "bob").Cluster.Reads(s.Ctx()))(t)
		for _, id := range []uint64{existing.GetTable().GetTableId(), 1000} {
			read := &pb.Read{Read: &pb.Read_Table{Table: &pb.GetTableRequest{TableId: &id}}}
			testkit.NoError(t, reads.Send(&pb.ReadsRequest{Reads: []*pb.Read{read}}))
			testkit.Must(reads.Recv())(t)
		}

		if got := testmetrics.Count(t, metrics, requestsMetric, "code="+catalog.ErrTableNotExist.String()); got != 2 {
			t.Errorf("%d reads were counted as missing tables, want both", got)
		}
		text := fmt.Sprint(testkit.Must(metrics.Gather())(t))
		for _, name := range []string{"secret", "orders", `"ann"`, `"bob"`} {
			if strings.Contains(text, name) {
				t.Errorf("the metrics contain %s", name)
			}
		}
	})
}
