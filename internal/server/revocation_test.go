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
