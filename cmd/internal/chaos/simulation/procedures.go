package simulation

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// procedures returns the scenarios that affect the whole cluster. They run only in trials.
func (s *Simulation) procedures() []func(*user) {
	return []func(*user){transferLeadership, s.addAndRemoveMember, saveAndRestore}
}

func transferLeadership(u *user) { u.rpc(&pb.TransferLeadershipRequest{}) }

func (s *Simulation) addAndRemoveMember(u *user) {
	guest := s.startGuest()
	u.rpc(&pb.AddMemberRequest{NodeId: guest.id, RaftAddress: guest.addr})

	u.catchUp = guest.catchUp
	u.rpc(&pb.PromoteMemberRequest{NodeId: guest.id})
	u.catchUp = nil

	u.rpc(&pb.RemoveMemberRequest{NodeId: guest.id})
}

// startGuest starts a machine that takes part in one fault only. The operator must be paused.
func (s *Simulation) startGuest() *machine {
	s.guest = s.addMachine(&machine{
		id: s.operator.newID(), initial: s.addresses(), catchUp: &catchUp{until: s.inspector.highestRevision()},
	})
	s.start(s.guest)
	return s.guest
}

// removeGuest undoes startGuest, if it was called. The cluster must have been healed.
func (s *Simulation) removeGuest(ctx context.Context) {
	if s.guest == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()

	s.operator.remove(ctx, s.guest)
	s.stop(s.guest)
	s.guest = nil
}

func saveAndRestore(u *user) {
	conn := func() grpcTransport { return u.transport(u.nodes[0], &pb.SnapshotSaveRequest{}).(grpcTransport) }
	var snapshot saved
	u.call("Cluster/SnapshotSave", func(ctx context.Context) (err error) {
		snapshot, err = u.sim.saveSnapshot(ctx, conn())
		return err
	})
	u.call("Cluster/SnapshotRestore", func(ctx context.Context) error {
		return u.sim.restoreSnapshot(ctx, conn(), snapshot)
	})
}

// saved is a snapshot.
type saved []byte

func (s *Simulation) saveSnapshot(ctx context.Context, via transport) (snapshot saved, err error) {
	err = via.send(ctx, &pb.SnapshotSaveRequest{}, func(chunk proto.Message) bool {
		snapshot = append(snapshot, chunk.(*pb.SnapshotChunk).GetData()...)
		return true
	})
	if err != nil {
		return nil, err
	}

	s.inspector.loadSnapshot("a saved snapshot", snapshot)
	return snapshot, nil
}

// restoreSnapshot makes one attempt to restore a snapshot, and adds it to the history.
func (s *Simulation) restoreSnapshot(ctx context.Context, via grpcTransport, snapshot saved) error {
	err := s.history.Restore(snapshot, func() error { return upload(ctx, via.conn, snapshot) })
	s.record("restore", "restore: %v", err)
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
