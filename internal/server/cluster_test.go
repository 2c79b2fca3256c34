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
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/raftnode"
)

func TestCluster_Status(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := testserver.Start(t, testserver.Options{Size: 3})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		f := followers[0]
		f.Await(5*time.Second, "status", func() error {
			_, err := f.Cluster.Status(f.Ctx(), &pb.StatusRequest{
				Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE},
			})
			return err
		})

		st := testkit.Must(f.Cluster.Status(f.Ctx(), &pb.StatusRequest{}))(t)
		if len(st.GetMembers()) != 3 || st.GetNodeId() != f.ID || st.GetHeader().AgeMs == nil {
			t.Errorf("unexpected status: %v", st)
		}

		for _, m := range st.GetMembers() {
			if m.GetLeader() != (m.GetMember().GetNodeId() == leader.ID) || m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
				t.Errorf("member = %v, want a voter with the correct leader flag", m)
			}
		}

		testkit.Must(leader.Cluster.TransferLeadership(f.Ctx(), &pb.TransferLeadershipRequest{NodeId: f.ID}))(t)
		f.Await(10*time.Second, "leadership", func() error {
			if r := f.Node.Status().Role; r != "leader" {
				return server.Reject(catalog.ErrUnavailable, "%s", r)
			}
			return nil
		})
	})
}

func TestCluster_InvalidRequests(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		other := &pb.Incarnation{Number: 1, Random: 2}
		for _, tt := range []struct {
			name string
			code catalog.Code
			call func() error
		}{
			{"sequence without a client", catalog.ErrInvalidArgument, func() error {
				_, err := s.KV.Put(s.Ctx(), &pb.PutRequest{Key: "k", Client: &pb.ClientRef{Sequence: 1}})
				return err
			}},
			{"unknown client", catalog.ErrClientExpired, func() error {
				_, err := s.KV.Put(s.Ctx(), &pb.PutRequest{Key: "k", Client: &pb.ClientRef{ClientId: 99, Sequence: 1}})
				return err
			}},
			{"no table", catalog.ErrInvalidArgument, func() error {
				_, err := s.Catalog.GetTable(s.Ctx(), &pb.GetTableRequest{})
				return err
			}},
			{"unknown table", catalog.ErrTableNotExist, func() error {
				_, err := s.Catalog.GetTable(s.Ctx(), &pb.GetTableRequest{Table: "a.b"})
				return err
			}},
			{"no key", catalog.ErrInvalidArgument, func() error {
				_, err := s.KV.Get(s.Ctx(), &pb.GetRequest{})
				return err
			}},
			{"unknown key", catalog.ErrKeyNotExist, func() error {
				_, err := s.KV.Get(s.Ctx(), &pb.GetRequest{Key: "k"})
				return err
			}},
			{"unknown level", catalog.ErrInvalidArgument, func() error {
				_, err := s.KV.Get(s.Ctx(), &pb.GetRequest{Key: "k", Consistency: &pb.Consistency{Level: 9}})
				return err
			}},
			{"another incarnation", catalog.ErrRestored, func() error {
				_, err := s.KV.Get(s.Ctx(), &pb.GetRequest{Key: "k", Consistency: &pb.Consistency{Incarnation: other}})
				return err
			}},
			{"no leases", catalog.ErrInvalidArgument, func() error {
				_, err := s.Placement.KeepAlive(s.Ctx(), &pb.KeepAliveRequest{})
				return err
			}},
			{"unknown server", catalog.ErrServerNotExist, func() error {
				_, err := s.Placement.GetServer(s.Ctx(), &pb.GetServerRequest{ServerId: 4})
				return err
			}},
			{"only member", catalog.ErrInvalidArgument, func() error {
				_, err := s.Cluster.RemoveMember(s.Ctx(), &pb.RemoveMemberRequest{NodeId: s.ID})
				return err
			}},
			{"no limits", catalog.ErrInvalidArgument, func() error {
				_, err := s.Cluster.SetLimits(s.Ctx(), &pb.SetLimitsRequest{})
				return err
			}},
			{"layout of too many partitions", catalog.ErrTooLarge, func() error {
				_, err := s.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{Table: "a.b", Names: make([]string, server.MaxLayout+1)})
				return err
			}},
			{"future revision", catalog.ErrUnavailable, func() error {
				level := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: 1 << 40}
				_, err := s.KV.Get(t.Context(), &pb.GetRequest{Key: "k", Consistency: level})
				return err
			}},
		} {
			t.Log(tt.name)
			before := testkit.Must(s.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t).GetCounts()
			wantCode(t, tt.call(), tt.code)
			after := testkit.Must(s.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t).GetCounts()
			if after.String() != before.String() {
				t.Errorf("rejected request %s changed the counts from %v to %v", tt.name, before, after)
			}
		}
	})
}

// Any node returns the activity of all members. A read is counted on the node that served it, and
// writes do not count as reads.
func TestCluster_Activity(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		cluster := testserver.Start(t, testserver.Options{Size: 3})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		time.Sleep(2 * raftnode.ActivityInterval)
		f := followers[0]
		for range 3 {
			testkit.Must(f.KV.Put(f.Ctx(), &pb.PutRequest{Key: "k", Value: []byte("v")}))(t)
		}

		for range 5 {
			testkit.Must(f.KV.Get(f.Ctx(), &pb.GetRequest{Key: "k"}))(t)
		}

		time.Sleep(2 * raftnode.ActivityInterval)
		r := testkit.Must(leader.Cluster.Activity(leader.Ctx(), &pb.ActivityRequest{}))(t)
		if r.GetIntervalMs() != 10_000 || len(r.GetMembers()) != 3 {
			t.Errorf("activity = %v, want 3 members and an interval of 10 s", r)
		}

		for _, m := range r.GetMembers() {
			sum := func(list []uint32) (n uint32) {
				for _, v := range list[len(list)-2:] {
					n += v
				}
				return n
			}
			reads := map[bool]uint32{true: 5}[m.GetNodeId() == f.ID]
			if !m.GetReachable() || sum(m.GetWrites()) != 3 || sum(m.GetReads()) != reads || sum(m.GetElections()) != 0 ||
				m.GetDiskSize() < m.GetDiskFree() {
				t.Errorf("want 3 writes and %d reads in the member's activity, got %v", reads, m)
			}
		}
	})
}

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

func TestStatus_HidesReporterFromStrangers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, _ := startTabletPrincipals(t)
		n := s.Nodes[0]
		report := &pb.ReportRollbackRequest{ServerId: 1, ClusterId: n.Node.State().Cluster().ID, Seen: 1_000_000}
		testkit.Must(s.At(n, "stray").Servers.ReportRollback(s.Ctx(), report))(t)

		status := testkit.Must(s.At(n, "nobody").Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
		if strings.Contains(status.String(), "stray") {
			t.Errorf("a principal without permissions learns another's name: %v", status.GetCluster().GetRollback())
		}
	})
}

func TestVerdict_IsSameAfterMembershipChange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := testserver.NewNode(t, nil)
		registered := testkit.Must(n.Placement.RegisterServer(n.Ctx(), copyingServer))(t)
		testkit.Must(n.Placement.ReportServer(n.Ctx(), &pb.ReportServerRequest{
			ServerId: 1, Incarnation: registered.GetServer().GetIncarnation(), Warnings: []string{"the disk hangs"},
			Disk: &pb.Disk{Level: pb.DiskLevel_DISK_LEVEL_FULL, Directory: "/d", SizeBytes: 100, ReserveBytes: 10},
		}))(t)

		want := testkit.Must(n.Cluster.Status(n.Ctx(), &pb.StatusRequest{QueryMembers: true}))(t).GetVerdict()
		changed := testkit.Must(n.Cluster.TransferLeadership(n.Ctx(), &pb.TransferLeadershipRequest{NodeId: n.ID}))(t)
		if got := changed.GetVerdict(); len(got.GetFindings()) != len(want.GetFindings()) {
			t.Errorf("a membership change has the verdict {%v}, but the status has {%v}", got, want)
		}
	})
}
