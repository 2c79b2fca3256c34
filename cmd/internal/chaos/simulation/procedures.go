package simulation

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// procedures returns the scenarios that affect the whole cluster. They run only in trials.
func (s *simulation) procedures() []func(*user) {
	return []func(*user){transferLeadership, s.addAndRemoveMember, saveAndRestore}
}

func transferLeadership(u *user) { u.rpc(&pb.TransferLeadershipRequest{}) }

func (s *simulation) addAndRemoveMember(u *user) {
	guest := s.startGuest()
	u.rpc(&pb.AddMemberRequest{NodeId: guest.id, RaftAddress: guest.addr})
	u.rpc(&pb.PromoteMemberRequest{NodeId: guest.id})
	u.rpc(&pb.RemoveMemberRequest{NodeId: guest.id})
}

// startGuest starts a machine that takes part in one fault only. The operator must be paused.
func (s *simulation) startGuest() *machine {
	w := s.world
	s.guest = w.newMachine(s.operator.newID(), w.addresses())
	w.mu.Lock()
	s.guest.retired = true
	s.guest.lost = true
	w.mu.Unlock()

	w.start(s.guest)
	return s.guest
}

// removeGuest undoes startGuest, if it was called. The cluster must have been healed.
func (s *simulation) removeGuest(ctx context.Context) {
	if s.guest == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()

	s.operator.remove(ctx, s.guest)
	s.world.stop(s.guest)
	s.guest = nil
}

func saveAndRestore(u *user) {
	conn := func() grpcTransport { return u.transport(u.nodes[0], &pb.SnapshotSaveRequest{}).(grpcTransport) }
	var snapshot *saved
	u.call("Cluster/SnapshotSave", func(ctx context.Context) (err error) {
		snapshot, err = u.world.saveSnapshot(ctx, conn())
		return err
	})
	u.call("Cluster/SnapshotRestore", func(ctx context.Context) error {
		return u.world.restoreSnapshot(ctx, conn(), snapshot)
	})
}

// saved is a snapshot and the state that it contains.
type saved struct {
	bytes []byte
	state *state.State
}

func (w *world) saveSnapshot(ctx context.Context, via transport) (*saved, error) {
	snapshot := &saved{}
	err := via.send(ctx, &pb.SnapshotSaveRequest{}, func(chunk proto.Message) bool {
		snapshot.bytes = append(snapshot.bytes, chunk.(*pb.SnapshotChunk).GetData()...)
		return true
	})
	if err != nil {
		return nil, err
	}

	snapshot.state = w.inspector.loadSnapshot("a saved snapshot", snapshot.bytes)
	if snapshot.state == nil {
		return nil, errors.New("the saved snapshot does not load")
	}
	return snapshot, nil
}

// restoreSnapshot makes one attempt to restore a snapshot, and adds it to the history.
func (w *world) restoreSnapshot(ctx context.Context, via grpcTransport, snapshot *saved) error {
	called := w.now()
	err := typedError(upload(ctx, via.conn, snapshot.bytes))
	w.calls.AddRestore(history.Restored{
		Call:    called,
		Return:  w.now(),
		Outcome: outcomeOf(err),
		See:     func(object string) history.Seen { return lookupObject(snapshot.state, object) },
	})
	w.record("restore", "restore revision %d: %v", snapshot.state.Revision(), err)
	return err
}

func upload(ctx context.Context, conn grpc.ClientConnInterface, snapshot []byte) error {
	stream, err := pb.NewClusterClient(conn).SnapshotRestore(ctx)
	if err != nil {
		return err
	}

	remaining := len(snapshot)
	for chunk := range slices.Chunk(snapshot, 32<<10) {
		remaining -= len(chunk)
		if err := stream.Send(&pb.SnapshotRestoreRequest{Data: chunk, Last: remaining == 0}); err != nil {
			break // the response has the reason
		}
	}
	return errorOf(stream.CloseAndRecv())
}
