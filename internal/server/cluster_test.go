package server_test

import (
	"strings"
	"testing"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// A follower forwards a write to the leader. The follower's response is read from a state that
// includes the write, and contains the leader's address.
func TestCluster_WriteAtFollower(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := testserver.Start(t, testserver.Options{Size: 3})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		for _, f := range followers {
			r := testkit.Must(f.Catalog.CreateDatabase(f.Ctx(), &pb.CreateDatabaseRequest{Name: "db_" + f.ID}))(t)
			if r.GetDatabase().GetName() != "db_"+f.ID {
				t.Errorf("the response from %s does not contain the database: %v", f.ID, r)
			}
			if got, want := r.GetHeader().GetLeader(), leader.ID+":7401"; got.GetAddress() != want ||
				got.GetNodeId() != leader.ID {
				t.Errorf("%s: leader hint is %v, want %s", f.ID, got, want)
			}

			for _, level := range []*pb.Consistency{
				nil,
				{
					Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: r.GetHeader().GetRevision(),
					Incarnation: r.GetHeader().GetIncarnation(),
				},
			} {
				get := &pb.GetDatabaseRequest{Name: "db_" + f.ID, Consistency: level}
				testkit.Must(leader.Catalog.GetDatabase(leader.Ctx(), get))(t)
			}

			_, err := f.Cluster.RemoveMember(f.Ctx(), &pb.RemoveMemberRequest{NodeId: "unknown"})
			wantCode(t, err, catalog.ErrInvalidArgument) // only the leader can tell
		}
	})
}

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

// A blocked read fails shortly before its deadline and reports the node's current revision.
func TestRead_FailsBeforeDeadline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		level := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: 1 << 40}
		_, err := s.KV.Get(timeout(t, 5*time.Second), &pb.GetRequest{Key: "k", Consistency: level})
		wantCode(t, err, catalog.ErrUnavailable)
		if !strings.Contains(err.Error(), "revision 1099511627776 has not been applied yet (this node is at revision ") {
			t.Errorf("the error does not report the awaited revision: %v", err)
		}
	})
}

// A read that would be invalid in every state is rejected immediately, without waiting for a state.
func TestRead_ValidatesBeforeWaiting(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		level := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: 1 << 40}
		for name, call := range map[string]func() error{
			"key": func() error {
				_, err := s.KV.Get(s.Ctx(), &pb.GetRequest{Consistency: level})
				return err
			},
			"database": func() error {
				_, err := s.Catalog.GetDatabase(s.Ctx(), &pb.GetDatabaseRequest{Name: "a b", Consistency: level})
				return err
			},
			"table": func() error {
				_, err := s.Catalog.GetTable(s.Ctx(), &pb.GetTableRequest{Table: "shop", Consistency: level})
				return err
			},
			"partition": func() error {
				_, err := s.Catalog.GetPartition(s.Ctx(), &pb.GetPartitionRequest{Table: "a.b", Consistency: level})
				return err
			},
			"table of a partition": func() error {
				_, err := s.Catalog.GetPartition(s.Ctx(), &pb.GetPartitionRequest{Name: "x", Consistency: level})
				return err
			},
			"layout": func() error {
				_, err := s.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{Table: "shop.a.b", Consistency: level})
				return err
			},
			"tables of a database": func() error {
				_, err := testkit.Must(s.Catalog.ListTables(s.Ctx(), &pb.ListTablesRequest{Database: "a b", Consistency: level}))(t).Recv()
				return err
			},
			"partitions of a table": func() error {
				_, err := testkit.Must(s.Catalog.ListPartitions(s.Ctx(), &pb.ListPartitionsRequest{Consistency: level}))(t).Recv()
				return err
			},
		} {
			started := time.Now()
			err := call()
			if code := api.CodeOf(api.ErrorFromStatus(status.Convert(err))); code == catalog.Done ||
				code == catalog.ErrUnavailable || time.Since(started) > 0 {
				t.Errorf("%s returned %v after %s, want an immediate rejection", name, err, time.Since(started))
			}
		}
	})
}

func TestHealth(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		h := healthpb.NewHealthClient(s.Conn)
		for _, name := range []string{"", "stave.v1.Catalog"} {
			if r := testkit.Must(h.Check(s.Ctx(),
				&healthpb.HealthCheckRequest{Service: name}))(t); r.GetStatus() != healthpb.HealthCheckResponse_SERVING {
				t.Errorf("%q: %v", name, r)
			}
		}

		if _, err := h.Check(s.Ctx(), &healthpb.HealthCheckRequest{Service: "x"}); err == nil {
			t.Error("the health check for an unknown service succeeded, want an error")
		}

		w := testkit.Must(h.Watch(s.Ctx(), &healthpb.HealthCheckRequest{}))(t)
		if r := testkit.Must(w.Recv())(t); r.GetStatus() != healthpb.HealthCheckResponse_SERVING {
			t.Errorf("unexpected health watch response: %v", r)
		}
	})
}
