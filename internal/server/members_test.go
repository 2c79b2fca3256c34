package server_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// A membership change that has no effect returns changed = false, and a member cannot be added
// again with a different address.
func TestMembers_NoOpChange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := testserver.Start(t, testserver.Options{Size: 3})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		f := followers[0]
		for name, call := range map[string]func() (*pb.StatusResponse, error){
			"add": func() (*pb.StatusResponse, error) {
				return leader.Cluster.AddMember(f.Ctx(), &pb.AddMemberRequest{NodeId: f.ID, RaftAddress: f.ID + ":7001"})
			},
			"promote": func() (*pb.StatusResponse, error) {
				return leader.Cluster.PromoteMember(f.Ctx(), &pb.PromoteMemberRequest{NodeId: f.ID})
			},
			"transfer": func() (*pb.StatusResponse, error) {
				return leader.Cluster.TransferLeadership(f.Ctx(), &pb.TransferLeadershipRequest{NodeId: leader.ID})
			},
		} {
			r := testkit.Must(call())(t)
			if r.Changed == nil || r.GetChanged() || len(r.GetMembers()) != 3 {
				t.Errorf("%s: %v", name, r)
			}
		}

		for _, addr := range []string{f.ID + ":7002", "h:1"} {
			_, err := leader.Cluster.AddMember(f.Ctx(), &pb.AddMemberRequest{NodeId: f.ID, RaftAddress: addr})
			wantCode(t, err, catalog.ErrInvalidArgument)
			for _, text := range []string{f.ID + " is already a member at " + f.ID + ":7001", "not responding at " + addr} {
				if !strings.Contains(err.Error(), text) {
					t.Errorf("with address %s, error %v does not contain %q", addr, err, text)
				}
			}
		}

		current := testkit.Must(leader.Cluster.Status(f.Ctx(), &pb.StatusRequest{}))(t)
		if current.Changed != nil || len(current.GetMembers()) != 3 {
			t.Errorf("unexpected status: %v", current)
		}

		r := testkit.Must(leader.Cluster.TransferLeadership(f.Ctx(), &pb.TransferLeadershipRequest{NodeId: f.ID}))(t)
		if r.Changed == nil || !r.GetChanged() {
			t.Errorf("leadership transfer returned %v, want changed = true", r)
		}
	})
}

// If the leader receives a request to remove itself, it transfers leadership and redirects the
// client to the new leader. The new leader then performs the removal. The client only has to follow
// the leader hints.
func TestMembers_RemoveLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes := testserver.Start(t, testserver.Options{Size: 3}).Nodes
		leader, followers := testserver.LeaderOf(t, nodes)
		_, err := leader.Cluster.RemoveMember(leader.Ctx(), &pb.RemoveMemberRequest{NodeId: leader.ID})
		wantCode(t, err, catalog.ErrNotLeader)
		requested := leader
		leader.Await(20*time.Second, "removal", func() error {
			r, err := requested.Cluster.RemoveMember(leader.Ctx(), &pb.RemoveMemberRequest{NodeId: leader.ID})
			if err == nil {
				if r.Changed == nil || !r.GetChanged() || len(r.GetMembers()) != 2 {
					t.Errorf("removal returned %v, want changed = true and 2 members", r)
				}
				return nil
			}

			var hint *catalog.NotLeaderError
			if errors.As(api.ErrorFromStatus(status.Convert(err)), &hint) {
				for _, n := range nodes {
					if n.ID == hint.Leader {
						requested = n
					}
				}
			}
			return err
		})

		for _, f := range followers {
			testkit.Must(f.KV.Put(f.Ctx(), &pb.PutRequest{Key: f.ID, Value: []byte("v")}))(t)
			for _, m := range f.Node.Status().Members {
				if m.ID == leader.ID {
					t.Errorf("%s is still a member according to %s", leader.ID, f.ID)
				}
			}
		}
	})
}

// A follower with a congested link still serves while a round trip takes up to a second. Its administrative calls
// meet the 5 s guarantee only if they need no more than four round trips.
func TestMembers_RoundTripsThroughFollower(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		const roundTrip = 200 * time.Millisecond
		r := newRevocation(t)
		for _, peer := range []*testserver.Node{r.leader, r.other} {
			r.Net.Delay(r.follower.ID, peer.ID, roundTrip/2)
			r.Net.Delay(peer.ID, r.follower.ID, roundTrip/2)
		}

		cluster := r.At(r.follower, "root").Cluster
		add := &pb.AddMemberRequest{NodeId: r.other.ID, RaftAddress: r.other.ID + ":7001"}
		promote := &pb.PromoteMemberRequest{NodeId: r.other.ID}
		calls := map[string]func() (*pb.StatusResponse, error){
			"add":      func() (*pb.StatusResponse, error) { return cluster.AddMember(r.Ctx(), add) },
			"promote":  func() (*pb.StatusResponse, error) { return cluster.PromoteMember(r.Ctx(), promote) },
			"finalize": func() (*pb.StatusResponse, error) { return cluster.FinalizeUpgrade(r.Ctx(), nil) },
		}
		for name, call := range calls {
			start := time.Now()
			response := testkit.Must(call())(t)
			if took := time.Since(start); took > 4*roundTrip {
				t.Errorf("%s took %s, want at most four round trips of %s", name, took, roundTrip)
			}
			if response.GetChanged() {
				t.Errorf("%s reported a change", name)
			}
		}
	})
}
