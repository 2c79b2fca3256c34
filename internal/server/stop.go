package server

import (
	"context"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/health"
	"github.com/stavedb/stave/raftnode"
)

// CheckStop implements pb.ClusterServer.
func (s *service) CheckStop(ctx context.Context, r *pb.CheckStopRequest) (*pb.CheckStopResponse, error) {
	return s.DecideStop(ctx, r)
}

// DecideStop serves CheckStop and /stopz. Unless a disk is full, its cost does not depend on the number of buckets.
func (s *Server) DecideStop(ctx context.Context, r *pb.CheckStopRequest) (*pb.CheckStopResponse, error) {
	if _, err := s.readLatest(ctx, raftnode.Linearizable.Administrative()); err != nil {
		return nil, err
	}
	progress := s.node.Monitor().QueryMembers(ctx)
	st := s.node.State() // the query may have waited for a member that is down

	facts := health.StopFacts{
		Node: r.GetNodeId(), Servers: serverFacts(st),
		IsSharedStorage: st.UsesSharedStorage(), IsFailingOver: st.FailingOver(),
	}
	if r.ServerId != nil {
		facts.Server = catalog.Some(catalog.ServerID(r.GetServerId()))
	}

	isMember := false
	for _, m := range s.node.Status().Members {
		if m.ID == facts.Node {
			isMember = true
		}
		if m.Suffrage == "voter" {
			p := progress[m.ID]
			facts.Voters = append(facts.Voters, health.VoterFacts{ID: m.ID, IsReachable: p.Reachable, IsUpToDate: p.UpToDate})
		}
	}

	// Nothing depends on a mistyped ID, which must not pass for a permission.
	if facts.Node != "" && !isMember {
		return nil, Reject(catalog.ErrInvalidArgument, "node %.64q is not a member; check the ID", facts.Node)
	}
	if _, isRegistered := st.Server(facts.Server.V); facts.Server.Set && !isRegistered {
		return nil, Reject(catalog.ErrInvalidArgument, "tablet server %d is not registered; check the ID", facts.Server.V)
	}

	verdict := health.DecideStop(facts)
	return &pb.CheckStopResponse{
		Header: s.header(st), Safe: len(verdict.Reasons) == 0, Reasons: verdict.Reasons, Warnings: verdict.Warnings,
	}, nil
}

func serverFacts(st *state.State) (out []health.ServerFacts) {
	neededForSpace := st.NeededForSpace()
	for v := range st.Servers() {
		duty := st.ServerDuty(v)
		out = append(out, health.ServerFacts{
			ID: v.ID, Node: v.Node, IsServing: duty.IsServing, IsSilent: duty.IsSilent,
			Waiting: duty.Waiting, Indispensable: duty.Indispensable, NeededForSpace: neededForSpace[v.ID],
		})
	}
	return out
}
