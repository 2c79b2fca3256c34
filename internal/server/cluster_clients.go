package server

import (
	"context"
	"errors"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/raftnode"
)

// RegisterClient implements pb.ClusterServer.
func (s *service) RegisterClient(ctx context.Context, r *pb.RegisterClientRequest) (*pb.RegisterClientResponse, error) {
	register := syscmd.RegisterClient{Name: r.GetName(), TTL: catalog.Millis(r.GetTtlMs())}
	w, err := s.submit(ctx, command{cmd: register, partOfCall: true})
	if err != nil {
		return nil, err
	}
	if w.result.GetClientId() == 0 {
		return nil, Reject(catalog.ErrUnknownServerError, "client registration returned no client ID")
	}
	return &pb.RegisterClientResponse{Header: w.header, ClientId: w.result.GetClientId()}, nil
}

// patientRenewal is twice the time in which a node notices that it is cut off. A renewal with a shorter timeout could not
// try another node after that, so its client learns of every failure.
const patientRenewal = 4 * time.Second

// RenewClient implements pb.ClusterServer. It repeats a renewal that a leader change has failed, because a whole fleet
// would otherwise do that at once, and take the failures for those of its nodes.
func (s *service) RenewClient(ctx context.Context, r *pb.RenewClientRequest) (*pb.RenewClientResponse, error) {
	deadline, _ := ctx.Deadline()
	isPatient := time.Until(deadline) >= patientRenewal
	id := catalog.ClientID(r.GetClientId())
	meter := CallOf(ctx).Meter

	for {
		serving, release, err := s.startWrite(ctx)
		if err != nil {
			return nil, err
		}

		if meter != nil && meter.IsStarved() {
			s.node.ExtendClients()
		}
		err = s.node.RenewClient(serving, id)
		release()
		if err == nil {
			return s.confirmRenewal(id), nil
		}

		hasLostLeader := errors.Is(err, catalog.ErrNotLeader) || errors.Is(err, catalog.ErrOutcomeUnknown)
		if !hasLostLeader || !isPatient || ctx.Err() != nil {
			return nil, err
		}
	}
}

func (s *service) confirmRenewal(id catalog.ClientID) *pb.RenewClientResponse {
	st := s.node.State()
	response := &pb.RenewClientResponse{Header: s.header(st)}
	if c, ok := st.Client(id); ok { // it may have been closed meanwhile
		response.TtlMs = int64(st.GrantedTTL(c))
	}
	return response
}

// UnregisterClient implements pb.ClusterServer.
func (s *service) UnregisterClient(
	ctx context.Context, r *pb.UnregisterClientRequest,
) (*pb.UnregisterClientResponse, error) {
	id := catalog.ClientID(r.GetClientId())
	st := s.node.State()
	if r.GetZookeeper() || id >= st.Cluster().NextClient { // this node may not know the client yet
		v, err := s.readLatest(ctx, raftnode.Linearizable.Administrative())
		if err != nil {
			return nil, err
		}
		st = v
	}

	// The request's flag determined the required permission, so it must match the kind of the session.
	c, ok := st.Client(id)
	isZooKeeperSession := ok && c.ZooKeeper()
	if r.GetZookeeper() != isZooKeeperSession {
		return nil, catalog.SessionExpired(id)
	}

	call := CallOf(ctx)
	isAnothers := ok && c.Owner != "" && c.Owner != call.Name
	if isAnothers && CallerPermissions(ctx).Allows(catalog.Operator, catalog.AllDatabases) {
		call.operatorOnly = true // it is audited
	}

	w, err := s.submit(ctx, command{cmd: syscmd.UnregisterClient{ID: id}, partOfCall: true})
	if err != nil {
		return nil, err
	}
	return &pb.UnregisterClientResponse{Header: w.header}, nil
}
