package server

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/memnet"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// slowCluster starts a cluster in which a commit takes 150 ms. It returns the leader and a
// follower.
func slowCluster(t *testing.T) (leader, follower *testNode) {
	t.Helper()
	network := memnet.New()
	leader, followers := leaderOf(t, newClusterOn(t, network, 3, nil))
	leader.ordersTable(2)
	for _, f := range followers {
		network.Delay(leader.id, f.id, 150*time.Millisecond)
	}
	return leader, followers[0]
}

func TestHTTP_InterruptedWriteIsUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		leader, follower := slowCluster(t)
		check := func(ctx context.Context, s *testNode, method, path, body, limit string) {
			t.Helper()
			r := httptest.NewRequestWithContext(ctx, method, "http://127.0.0.1"+path, strings.NewReader(body))
			r.Header.Set("Grpc-Timeout", limit)
			w := s.serveHTTP(r)
			if unknown := strings.Contains(w.Body.String(), `"code":"OUTCOME_UNKNOWN"`); unknown != (method != "GET") {
				t.Errorf("%s %s on node %s returned %d %s, want OUTCOME_UNKNOWN for writes only", method, path,
					s.id, w.Code, w.Body)
			}
		}
		for _, s := range []*testNode{leader, follower} {
			check(t.Context(), s, "PUT", "/v1/kv/k", "{}", "100m")
			check(t.Context(), s, "DELETE", "/v1/kv/k", "", "100m")
			check(t.Context(), s, "POST", "/v1/clients", "{}", "100m")
			check(t.Context(), s, "GET", "/v1/kv/k", "", "100m")
		}
		check(t.Context(), leader, "POST", "/v1/tables/shop.orders:route",
			`{"rows":[{"a":1,"dt":"x"}],"create_partitions":true,"consistency":{"level":"CONSISTENCY_LEVEL_STALE"}}`, "100m")
		check(t.Context(), leader, "DELETE", "/v1/cluster/members/"+follower.id, "", "100m")

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(50*time.Millisecond, cancel)
		check(ctx, leader, "PUT", "/v1/kv/canceled", "{}", "")

		time.AfterFunc(50*time.Millisecond, leader.srv.grpc.Stop)
		check(t.Context(), leader, "PUT", "/v1/kv/shutdown", "{}", "")
	})
}

func TestGRPC_InterruptedWriteIsUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		leader, follower := slowCluster(t)
		client := must(leader.cluster.RegisterClient(leader.ctx(), &pb.RegisterClientRequest{}))(t).GetClientId()
		put := &pb.PutRequest{Key: "k"}
		send := func(ctx context.Context, s *testNode) (*pb.CommandsResponse, error) {
			stream := must(s.cluster.Commands(ctx))(t)
			if err := stream.Send(&pb.CommandsRequest{
				ClientId: client, Commands: []*pb.SequencedCommand{{Sequence: 1, Command: testwire.Command(put)}},
			}); err != nil {
				t.Fatal(err)
			}
			return stream.Recv()
		}
		for _, s := range []*testNode{leader, follower} {
			_, err := s.kv.Put(timeout(t, 100*time.Millisecond), put)
			_ = wantCode(t, err, catalog.ErrOutcomeUnknown)
			res := must(send(timeout(t, 100*time.Millisecond), s))(t)
			if got := res.GetOutcomes()[0]; got.GetError().GetName() != "OUTCOME_UNKNOWN" {
				t.Errorf("stream outcome on node %s = %v, want OUTCOME_UNKNOWN", s.id, got)
			}
		}
		time.AfterFunc(50*time.Millisecond, func() {
			for _, c := range leader.srv.calls.all() {
				c.abort(c.checkStalled(stallTimeout))
			}
		})
		_, err := send(leader.ctx(), leader)
		_ = wantCode(t, err, catalog.ErrOutcomeUnknown)
	})
}
