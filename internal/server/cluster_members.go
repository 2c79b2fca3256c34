package server

import (
	"context"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// AddMember implements pb.ClusterServer.
func (s *service) AddMember(ctx context.Context, r *pb.AddMemberRequest) (*pb.StatusResponse, error) {
	changed, err := s.node.AddMember(ctx, r.GetNodeId(), r.GetRaftAddress())
	if err != nil {
		return nil, err
	}
	return s.membershipResponse(ctx, changed), nil
}

// PromoteMember implements pb.ClusterServer.
func (s *service) PromoteMember(ctx context.Context, r *pb.PromoteMemberRequest) (*pb.StatusResponse, error) {
	changed, err := s.node.PromoteMember(ctx, r.GetNodeId())
	if err != nil {
		return nil, err
	}
	return s.membershipResponse(ctx, changed), nil
}

// RemoveMember implements pb.ClusterServer.
func (s *service) RemoveMember(ctx context.Context, r *pb.RemoveMemberRequest) (*pb.StatusResponse, error) {
	if err := s.node.RemoveMember(ctx, r.GetNodeId()); err != nil {
		return nil, err
	}

	out := s.membershipResponse(ctx, true)
	// A node does not receive its own removal, so it may still list itself.
	out.Members = slices.DeleteFunc(out.Members, func(m *pb.MemberStatus) bool {
		return m.GetMember().GetNodeId() == r.GetNodeId()
	})
	return out, nil
}

// TransferLeadership implements pb.ClusterServer.
func (s *service) TransferLeadership(ctx context.Context, r *pb.TransferLeadershipRequest) (*pb.StatusResponse, error) {
	changed := r.GetNodeId() != s.node.Leader()
	if err := s.node.TransferLeadership(ctx, r.GetNodeId()); err != nil {
		return nil, err
	}
	return s.membershipResponse(ctx, changed), nil
}

// FinalizeUpgrade implements pb.ClusterServer.
func (s *service) FinalizeUpgrade(ctx context.Context, r *pb.FinalizeUpgradeRequest) (*pb.StatusResponse, error) {
	changed, err := s.node.FinalizeUpgrade(ctx, r.GetForce())
	if err != nil {
		return nil, err
	}
	return s.membershipResponse(ctx, changed), nil
}

// membershipResponse returns the cluster status after a membership change. The changed argument
// specifies whether the change had an effect. The status is read from the local state, because this
// node may have lost leadership.
func (s *service) membershipResponse(ctx context.Context, changed bool) *pb.StatusResponse {
	st := s.node.State()
	v := view{State: st, header: s.header(st)}
	out := s.clusterStatus(ctx, v)
	out.Changed = &changed
	s.addVerdict(ctx, v, out)
	return out
}
