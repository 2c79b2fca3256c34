package call

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const stubAddr = "n1:7401"

var errDown = status.Error(codes.Unavailable, "the node is down")

// stub is a node without a state, which accepts every write and cancellation unless its hook rejects it.
type stub struct {
	pb.UnimplementedClusterServer
	pb.UnimplementedKVServer
	t   *testing.T
	net *memnet.Network

	mu      sync.Mutex
	before  func(req any) error
	clients uint64
	// sequenceSkew is added to the sequence number in each outcome.
	sequenceSkew uint64
}

func newStub(t *testing.T) *stub {
	s := &stub{t: t, net: memnet.New()}
	server := grpc.NewServer()
	pb.RegisterClusterServer(server, s)
	pb.RegisterKVServer(server, s)

	l := testkit.Must(s.net.Host("n1").Listen(stubAddr))(t)
	go func() { _ = server.Serve(l) }()
	t.Cleanup(server.Stop)
	return s
}

// testError stands for client.CallError.
type testError Failure

func (e *testError) Error() string { return e.Code.Error() }

func (e *testError) Unwrap() []error {
	wrapped := []error{e.Code, e.Cause}
	if e.Code != catalog.ErrOutcomeUnknown {
		wrapped = append(wrapped, e.Last)
	}
	return slices.DeleteFunc(wrapped, func(err error) bool { return err == nil })
}

// caller returns a caller of the stub. It is closed when the test ends.
func (s *stub) caller() *Caller {
	counters := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "n"}, []string{"label"})
	cfg := Config{
		Timeout: 10 * time.Second, Batching: true, Registers: true,
		Metrics:  Metrics{Attempts: counters.WithLabelValues(""), Retries: counters, Batched: counters, Batches: counters},
		NewError: func(f *Failure) error { return (*testError)(f) },
	}

	c := NewCaller(cfg, connection.Config{
		Endpoints:   testkit.Must(connection.ParseEndpoints([]string{stubAddr}))(s.t),
		Dial:        s.net.Host("client").Dial,
		Logger:      slog.New(slog.DiscardHandler),
		NoNodeError: func(connection.Failures) error { return connection.ErrNoNode },
	})
	s.t.Cleanup(func() { c.Close(connection.ErrClosed) })
	return c
}

// connectedCaller returns a registered caller that has a link.
func connectedCaller(t *testing.T) *Caller {
	c := newStub(t).caller()
	testkit.Must(allocate(t.Context(), c))(t)
	synctest.Wait()
	return c
}

func allocate(ctx context.Context, c *Caller) (catalog.Result, error) {
	return c.Do(ctx, catalog.AllocateIDs{}, &pb.AllocateIDsRequest{Counter: "c", Count: 1})
}

func (s *stub) hook(before func(req any) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.before = before
}

func (s *stub) check(req any) error {
	s.mu.Lock()
	before := s.before
	s.mu.Unlock()

	if before == nil {
		return nil
	}
	return before(req)
}

func (*stub) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{NodeId: "n1", Cluster: &pb.ClusterState{ClusterId: "c1"}}, nil
}

func (s *stub) RegisterClient(context.Context, *pb.RegisterClientRequest) (*pb.RegisterClientResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clients++
	return &pb.RegisterClientResponse{ClientId: s.clients}, nil
}

func (s *stub) AllocateIDs(_ context.Context, r *pb.AllocateIDsRequest) (*pb.WriteResponse, error) {
	err := s.check(r)
	if _, isStatus := status.FromError(err); !isStatus {
		err = api.StatusFromError(err).Err()
	}
	return &pb.WriteResponse{}, err
}

func (*stub) List(r *pb.ListRequest, stream grpc.ServerStreamingServer[pb.ListResponse]) error {
	if r.GetPrefix() == "empty" {
		return nil
	}
	return stream.Send(&pb.ListResponse{})
}

func (s *stub) Commands(stream grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}

		var response pb.CommandsResponse
		for _, command := range m.GetCommands() {
			req := wire.RequestOf(command.GetCommand())
			err := s.check(req)
			if _, isStatus := status.FromError(err); isStatus && err != nil { // the transport has broken
				return err
			}

			var result catalog.Result
			if _, cancels := req.(*pb.CancelWriteRequest); cancels {
				result.Rejection.Code = catalog.ErrCanceled
			}
			outcome := wire.OutcomeToProto(command.GetSequence()+s.sequenceSkew, &result, err)
			response.Outcomes = append(response.Outcomes, outcome)
		}
		if err := stream.Send(&response); err != nil {
			return err
		}
	}
}

func wantEqual[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func wantError(t testing.TB, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: error = %v, want %v", what, got, want)
	}
}
