package rpc_test

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server/gateway"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/internal/testing/testwire"
)

func TestGRPC_InterruptedWriteIsUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		leader, follower := testserver.SlowCluster(t)
		client := testkit.Must(leader.Cluster.RegisterClient(leader.Ctx(), &pb.RegisterClientRequest{}))(t).GetClientId()
		put := &pb.PutRequest{Key: "k"}
		send := func(ctx context.Context, s *testserver.Node) (*pb.CommandsResponse, error) {
			stream := testkit.Must(s.Cluster.Commands(ctx))(t)
			if err := stream.Send(&pb.CommandsRequest{
				ClientId: client, Commands: []*pb.SequencedCommand{{Sequence: 1, Command: testwire.Command(put)}},
			}); err != nil {
				t.Fatal(err)
			}
			return stream.Recv()
		}

		for _, s := range []*testserver.Node{leader, follower} {
			_, err := s.KV.Put(timeout(t, 100*time.Millisecond), put)
			_ = wantCode(t, err, catalog.ErrOutcomeUnknown)
			res := testkit.Must(send(timeout(t, 100*time.Millisecond), s))(t)
			if got := res.GetOutcomes()[0]; got.GetError().GetName() != "OUTCOME_UNKNOWN" {
				t.Errorf("stream outcome on node %s = %v, want OUTCOME_UNKNOWN", s.ID, got)
			}
		}

		time.AfterFunc(50*time.Millisecond, func() {
			for _, c := range leader.Srv.API.Calls() {
				c.Abort(c.CheckStalled(rpc.StallTimeout))
			}
		})

		_, err := send(leader.Ctx(), leader)
		_ = wantCode(t, err, catalog.ErrOutcomeUnknown)
	})
}

// The gateway loses its connection while a write is in flight.
func TestGateway_DisconnectedWriteIsUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		leader, _ := testserver.SlowCluster(t)
		time.AfterFunc(50*time.Millisecond, leader.Srv.API.CloseConnections)
		w := httptest.NewRecorder()
		leader.Srv.Front.Mounted(gateway.Mount{Anonymous: true}).ServeHTTP(w,
			httptest.NewRequestWithContext(t.Context(), "PUT", "http://127.0.0.1/v1/kv/shutdown", strings.NewReader("{}")))
		if !strings.Contains(w.Body.String(), `"code":"OUTCOME_UNKNOWN"`) {
			t.Errorf("the write returned %d %s, want OUTCOME_UNKNOWN", w.Code, w.Body)
		}
	})
}
