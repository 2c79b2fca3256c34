package server

import (
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// A membership change that has no effect returns changed = false, and a member cannot be added
// again with a different address.
func TestMembers_NoOpChange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		leader, followers := leaderOf(t, newCluster(t, 3, nil))
		f := followers[0]
		for name, call := range map[string]func() (*pb.StatusResponse, error){
			"add": func() (*pb.StatusResponse, error) {
				return leader.cluster.AddMember(f.ctx(), &pb.AddMemberRequest{NodeId: f.id, RaftAddress: f.id + ":7001"})
			},
			"promote": func() (*pb.StatusResponse, error) {
				return leader.cluster.PromoteMember(f.ctx(), &pb.PromoteMemberRequest{NodeId: f.id})
			},
			"transfer": func() (*pb.StatusResponse, error) {
				return leader.cluster.TransferLeadership(f.ctx(), &pb.TransferLeadershipRequest{NodeId: leader.id})
			},
		} {
			r := must(call())(t)
			if r.Changed == nil || r.GetChanged() || len(r.GetMembers()) != 3 {
				t.Errorf("%s: %v", name, r)
			}
		}
		for _, addr := range []string{f.id + ":7002", "h:1"} {
			_, err := leader.cluster.AddMember(f.ctx(), &pb.AddMemberRequest{NodeId: f.id, RaftAddress: addr})
			wantCode(t, err, catalog.ErrInvalidArgument)
			for _, text := range []string{f.id + " is already a member at " + f.id + ":7001", "not responding at " + addr} {
				if !strings.Contains(err.Error(), text) {
					t.Errorf("with address %s, error %v does not contain %q", addr, err, text)
				}
			}
		}
		if r := must(leader.cluster.Status(f.ctx(), &pb.StatusRequest{}))(t); r.Changed != nil || len(r.GetMembers()) != 3 {
			t.Errorf("unexpected status: %v", r)
		}
		r := must(leader.cluster.TransferLeadership(f.ctx(), &pb.TransferLeadershipRequest{NodeId: f.id}))(t)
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
		nodes := newCluster(t, 3, nil)
		leader, followers := leaderOf(t, nodes)
		_, err := leader.cluster.RemoveMember(leader.ctx(), &pb.RemoveMemberRequest{NodeId: leader.id})
		wantCode(t, err, catalog.ErrNotLeader)
		requested := leader
		leader.await(20*time.Second, "removal", func() error {
			r, err := requested.cluster.RemoveMember(leader.ctx(), &pb.RemoveMemberRequest{NodeId: leader.id})
			if err == nil {
				if r.Changed == nil || !r.GetChanged() || len(r.GetMembers()) != 2 {
					t.Errorf("removal returned %v, want changed = true and 2 members", r)
				}
				return nil
			}
			var hint *catalog.NotLeaderError
			if errors.As(api.ErrorFromStatus(status.Convert(err)), &hint) {
				for _, n := range nodes {
					if n.id == hint.Leader {
						requested = n
					}
				}
			}
			return err
		})
		for _, f := range followers {
			must(f.kv.Put(f.ctx(), &pb.PutRequest{Key: f.id, Value: []byte("v")}))(t)
			for _, m := range f.node.Status().Members {
				if m.ID == leader.id {
					t.Errorf("%s is still a member according to %s", leader.id, f.id)
				}
			}
		}
	})
}
