package server_test

import (
	"bytes"
	"errors"
	"net/http"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/raftnode"
)

// revocation is a cluster in which root and eve are operators.
type revocation struct {
	*testserver.Cluster
	leader, follower, other *testserver.Node

	disks    map[string]*testdisk.Disk
	root     *testserver.Principal
	client   uint64 // belongs to eve
	snapshot []byte
}

func newRevocation(t *testing.T) *revocation {
	t.Helper()
	r := &revocation{disks: map[string]*testdisk.Disk{"n1": {}, "n2": {}, "n3": {}}}
	r.Cluster = testserver.Start(t, testserver.Options{Size: 3, TLS: true, Operators: []string{"root"}, Disks: r.disks})
	leader, followers := testserver.LeaderOf(t, r.Nodes)
	r.leader = leader
	r.follower = followers[0]
	r.other = followers[1]

	r.root = r.At(leader, "root")
	r.OK(r.root.Grant("root operator"), r.root.Grant("eve operator"))
	r.client = testkit.Must(r.At(leader, "eve").Cluster.RegisterClient(r.Ctx(), &pb.RegisterClientRequest{}))(t).ClientId

	var snapshot bytes.Buffer
	testkit.Must(r.follower.Node.Snapshot(r.Ctx(), raftnode.Linearizable, &snapshot))(t)
	r.snapshot = snapshot.Bytes()
	return r
}

func (r *revocation) restore(p *testserver.Principal) error {
	upload, err := p.Cluster.SnapshotRestore(r.Ctx())
	if err != nil {
		return err
	}
	_ = upload.Send(&pb.SnapshotRestoreRequest{Data: r.snapshot, Last: true}) // the response has the error
	return errorOnly(upload.CloseAndRecv())
}

func (r *revocation) save(p *testserver.Principal) error {
	anyState := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: 1}
	download, err := p.Cluster.SnapshotSave(r.Ctx(), &pb.SnapshotSaveRequest{Consistency: anyState})
	if err != nil {
		return err
	}
	return errorOnly(download.Recv())
}

func errorOnly[T any](_ T, err error) error { return err }

// wantRejected makes privileged calls at the same time, and checks that they fail.
func (r *revocation) wantRejected(p *testserver.Principal, code catalog.Code) {
	ctx := r.Ctx()
	c := p.Cluster
	calls := map[string]func() error{
		"restore":     func() error { return r.restore(p) },
		"save":        func() error { return r.save(p) },
		"remove":      func() error { return errorOnly(c.RemoveMember(ctx, &pb.RemoveMemberRequest{NodeId: r.other.ID})) },
		"add":         func() error { return errorOnly(c.AddMember(ctx, &pb.AddMemberRequest{NodeId: "n4"})) },
		"promote":     func() error { return errorOnly(c.PromoteMember(ctx, &pb.PromoteMemberRequest{NodeId: "n1"})) },
		"transfer":    func() error { return errorOnly(c.TransferLeadership(ctx, &pb.TransferLeadershipRequest{})) },
		"finalize":    func() error { return errorOnly(c.FinalizeUpgrade(ctx, &pb.FinalizeUpgradeRequest{})) },
		"register":    func() error { return errorOnly(c.RegisterClient(ctx, &pb.RegisterClientRequest{})) },
		"renew":       func() error { return errorOnly(c.RenewClient(ctx, &pb.RenewClientRequest{ClientId: r.client})) },
		"diagnostics": func() error { return errorOnly(c.Diagnostics(ctx, &pb.DiagnosticsRequest{})) },
		"keepalive":   func() error { return errorOnly(p.Servers.KeepAlive(ctx, &pb.KeepAliveRequest{})) },
		"grant":       func() error { return p.Grant("eve operator") },
	}

	var group sync.WaitGroup
	for name, call := range calls {
		group.Go(func() {
			err := api.ErrorFromStatus(status.Convert(call()))
			// A caller without permissions cannot tell another principal's client from a missing one.
			if !errors.Is(err, code) && !errors.Is(err, catalog.ErrSessionExpired) {
				r.T.Errorf("%s: got error %v, want %s", name, err, code)
			}
		})
	}
	group.Wait()
}

func TestRevocation_SlowFollower(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newRevocation(t)
		r.disks[r.follower.ID].SetSyncTime(300 * time.Millisecond)
		r.OK(r.root.Revoke("eve operator"))
		r.wantRejected(r.At(r.follower, "eve"), catalog.ErrAuthorization)
	})
}

func TestRevocation_DeposedLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newRevocation(t)
		r.Net.CutBoth(r.leader.ID, r.follower.ID)
		r.Net.CutBoth(r.leader.ID, r.other.ID)
		defer r.Net.HealAll()

		wantCode(t, r.save(r.At(r.leader, "eve")), catalog.ErrUnavailable)
		r.OK(r.save(r.At(r.leader, r.leader.ID)))
	})
}

func TestRevocation_RemovedMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newRevocation(t)
		r.Net.Delay(r.leader.ID, r.follower.ID, 100*time.Millisecond)
		var removal sync.WaitGroup
		defer removal.Wait()
		removal.Go(func() { _ = r.leader.Node.RemoveMember(r.Ctx(), r.other.ID) }) // Await checks it
		r.leader.Await(time.Minute, "the removal", func() error {
			if r.leader.Node.HasMember(r.other.ID) {
				return errors.New("still a member")
			}
			return nil
		})

		if err := r.restore(r.At(r.follower, r.other.ID)); err == nil {
			t.Error("a removed member restored a snapshot")
		}
	})
}

// Operators can still examine a node that never learns of the revocation.
func TestRevocation_FullFollower(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		r := newRevocation(t)
		repair := r.disks[r.follower.ID].Fail(syscall.ENOSPC)
		defer repair()
		r.OK(r.root.Revoke("eve operator"))

		r.wantRejected(r.At(r.follower, "eve"), catalog.ErrUnavailable)
		for name, want := range map[string]int{"eve": http.StatusServiceUnavailable, "root": http.StatusOK} {
			if got, _ := r.Get(r.follower, name, "", "/v1/cluster/diagnostics"); got != want {
				t.Errorf("diagnostics for %s: HTTP status %d, want %d", name, got, want)
			}
		}
		r.OK(r.save(r.At(r.follower, "root")))
	})
}

// The leader authorizes the write before it has applied the revocation, which is ahead in the log.
func TestRevocation_AheadInLog(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		r := newRevocation(t)
		r.disks[r.leader.ID].SetSyncTime(300 * time.Millisecond)
		revoked := make(chan error, 1)
		go func() { revoked <- r.root.Revoke("eve operator") }()
		time.Sleep(100 * time.Millisecond)

		eve := r.At(r.leader, "eve")
		stream := testkit.Must(eve.Cluster.Commands(r.Ctx()))(t)
		put := &pb.Command{Command: &pb.Command_Put{Put: &pb.PutRequest{Key: "k"}}}
		r.OK(stream.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{{Command: put}}}))
		wantCode(t, eve.Grant("eve operator"), catalog.ErrBusy)
		outcome := testkit.Must(stream.Recv())(t).GetOutcomes()[0]
		if !errors.Is(api.ErrorFromProto(outcome.GetError()), catalog.ErrBusy) {
			t.Errorf("the command on the stream has the outcome %v, want BUSY", outcome)
		}
		r.OK(<-revoked)
		wantCode(t, eve.Grant("eve operator"), catalog.ErrAuthorization)
	})
}

func TestRevocation_DuringRestore(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newRevocation(t)
		before := r.leader.Node.State().Incarnation()
		r.Net.Delay(r.follower.ID, r.leader.ID, 100*time.Millisecond)
		repair := r.disks[r.follower.ID].Hang() // the follower cannot cancel the call
		defer repair()

		eve := r.At(r.follower, "eve")
		restored := make(chan error, 1)
		go func() { restored <- r.restore(eve) }()
		time.Sleep(250 * time.Millisecond) // the leader is now fetching the snapshot
		r.OK(r.root.Revoke("eve operator"))

		err := <-restored
		if r.leader.Node.State().Incarnation() != before {
			t.Errorf("the snapshot was restored after the revocation (error %v)", err)
		}
	})
}

func TestAccess_RemovedMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{Size: 3, TLS: true})
		nodes := s.Sorted()
		id := nodes[2].Srv.ID
		ann := s.At(nodes[0], "ann")
		atLeader := s.At(nodes[0], id)
		atFollower := s.At(nodes[1], id)
		s.OK(atLeader.CreateDatabase("a"), atFollower.CreateDatabase("b"))
		testkit.Must(ann.Cluster.RemoveMember(s.Ctx(), &pb.RemoveMemberRequest{NodeId: id}))(t)
		join := &pb.AddMemberRequest{NodeId: id, RaftAddress: id + ":7001"}
		for _, removed := range []*testserver.Principal{atLeader, atFollower} {
			wantCode(t, removed.Grant("eve operator"), catalog.ErrAuthorization)
			_, err := removed.Cluster.AddMember(s.Ctx(), join)
			wantCode(t, err, catalog.ErrAuthorization)
		}

		// These are the calls that a joining node makes. They succeed once an operator has added
		// the node.
		testkit.Must(atLeader.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
		testkit.Must(ann.Cluster.AddMember(s.Ctx(), join))(t)
		testkit.Must(atLeader.Cluster.AddMember(s.Ctx(), join))(t)
	})
}

// A node that restarts without a quorum must not rely on the permissions in its snapshot.
func TestAccess_OutdatedSnapshot(t *testing.T) {
	testkit.Slow(t)
	for name, grants := range map[string][]string{
		"before the first grant": nil, "before a revocation": {"ann operator", "bob operator"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := testserver.Start(t, testserver.Options{Size: 3, TLS: true})
				nodes := s.Sorted()
				ann := s.At(nodes[0], "ann")
				n := nodes[2].Node
				id := nodes[2].Srv.ID
				restart := func(cfg raftnode.Config) {
					s.OK(n.Close())
					n = testkit.Must(raftnode.Open(s.Ctx(), cfg))(t)
				}
				t.Cleanup(func() { _ = n.Close() })

				testkit.Must(ann.KV.Put(s.Ctx(), &pb.PutRequest{Key: "secret"}))(t)
				for _, g := range grants {
					s.OK(ann.Grant(g))
				}

				snapshotting := s.Cfgs[id]
				snapshotting.SnapshotThreshold = 1
				snapshotting.SnapshotInterval = time.Second
				restart(snapshotting)
				time.Sleep(4 * time.Second)
				restart(s.Cfgs[id])
				s.OK(ann.Revoke("bob operator"))
				testkit.Must(n.Read(s.Ctx(), raftnode.Linearizable))(t)
				s.Net.CutBoth(id, nodes[0].Srv.ID)
				s.Net.CutBoth(id, nodes[1].Srv.ID)
				restart(s.Cfgs[id])

				alone := s.Serve(server.Config{Node: n})
				bob := s.At(alone, "bob")
				get := &pb.GetRequest{
					Key: "secret", Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE},
				}
				testkit.Must(s.At(alone, id).KV.Get(s.Ctx(), get))(t)
				testkit.Must(bob.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
				_, err := bob.KV.Get(s.Ctx(), get)
				wantCode(t, err, catalog.ErrUnavailable)
				_, err = testkit.Must(bob.Catalog.Export(s.Ctx(), &pb.ExportRequest{Consistency: get.GetConsistency()}))(t).Recv()
				wantCode(t, err, catalog.ErrUnavailable)
				if code, _ := s.Get(alone, "bob", "", "/debug/pprof/heap"); code != http.StatusServiceUnavailable {
					t.Errorf("pprof returned status %d, want 503", code)
				}

				// Once the node has caught up, it can serve stale reads without a quorum, even if
				// it received no requests while it had a quorum.
				s.Net.HealAll()
				time.Sleep(8 * time.Second)
				s.Net.CutBoth(id, nodes[0].Srv.ID)
				s.Net.CutBoth(id, nodes[1].Srv.ID)
				testkit.Must(s.At(alone, "ann").KV.Get(s.Ctx(), get))(t)
			})
		})
	}
}

// Until a new cluster is restored, it accepts no writes or grants, and only a caller that has a
// node certificate may upload a snapshot. Afterward, the permissions in the snapshot apply.
func TestAccess_AwaitRestore(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old := testserver.Start(t, testserver.Options{TLS: true, Operators: []string{"alice"}})
		alice := old.At(old.Nodes[0], "alice")
		old.OK(alice.Grant("alice operator"), alice.CreateDatabase("shop"))
		backup := saveSnapshot(&testserver.Node{T: t, Cluster: alice.Cluster})

		s := testserver.Start(t, testserver.Options{TLS: true, Operators: []string{}, AwaitRestore: true})
		awaiting := s.Nodes[0]
		mallory := s.At(awaiting, "mallory")
		node := s.At(awaiting, "n1")
		wantCode(t, mallory.Grant("mallory operator"), catalog.ErrUnavailable)
		wantCode(t, mallory.CreateDatabase("early"), catalog.ErrUnavailable)
		wantCode(t, node.CreateDatabase("early"), catalog.ErrUnavailable)
		_, err := restoreSnapshot(&testserver.Node{T: t, Cluster: mallory.Cluster}, backup, true)
		wantCode(t, err, catalog.ErrAuthorization)
		testkit.Must(mallory.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
		if n := s.Nodes[0].Node.State().Counts(); n.Databases+n.Principals > 0 {
			t.Fatalf("counts before the restore = %+v, want no databases or principals", n)
		}

		asNode := &testserver.Node{T: t, Cluster: node.Cluster}
		replacement := &pb.SnapshotRestoreRequest{Last: true, AsReplacement: true}
		_, err = uploadSnapshot(asNode, backup, replacement)
		s.OK(err)

		// A second recovery would discard the writes since the first one.
		_, err = uploadSnapshot(asNode, backup, replacement)
		wantCode(t, err, catalog.ErrInvalidArgument)
		wantCode(t, mallory.CreateDatabase("late"), catalog.ErrAuthorization)
		s.OK(s.At(awaiting, "alice").CreateDatabase("late"))
	})
}
