package stave

import (
	"context"
	"log/slog"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
)

// joiner adds this node to a running cluster.
type joiner struct {
	cluster pb.ClusterClient
	id      string
	log     *slog.Logger
	close   func() error
}

// Delays used while joining a cluster.
const (
	joinPause = time.Second
	// joinSteady is how long the node must have been continuously ready before it becomes a voter.
	// An unstable voter would reduce the cluster's availability.
	joinSteady = 10 * time.Second
)

// newJoiner returns a joiner that uses the API addresses of the cluster.
func (s *Server) newJoiner() (*joiner, error) {
	opts := []client.Option{
		client.WithName("join " + s.cfg.ID), client.WithoutRegistration(), client.WithDialer(s.names.Dial),
	}
	if s.cfg.TLS != nil {
		opts = append(opts, client.WithCertFiles(s.cfg.TLS.Files()))
	}
	c, err := client.New(s.cfg.Join, opts...)
	if err != nil {
		return nil, err
	}
	return &joiner{cluster: pb.NewClusterClient(c), id: s.cfg.ID, log: s.cfg.Logger, close: c.Close}, nil
}

func (j *joiner) closeAfter(ctx context.Context) {
	<-ctx.Done()
	_ = j.close() // the client is not registered
}

// fetchMembers returns the group ID and a map from node ID to Raft address. The map excludes this
// node.
func (j *joiner) fetchMembers(ctx context.Context) (cluster string, addrs map[string]string, err error) {
	r, err := j.cluster.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return "", nil, err
	}
	addrs = map[string]string{}
	for _, m := range r.GetMembers() {
		// The responding node may not know the address of a member that was just added.
		if m := m.GetMember(); m.GetNodeId() != j.id && m.GetRaftAddress() != "" {
			addrs[m.GetNodeId()] = m.GetRaftAddress()
		}
	}
	return r.GetCluster().GetGroupId(), addrs, nil
}

// addSelf adds the node to the cluster. It must only be called for a node with a new data
// directory, so that a removed node does not rejoin automatically.
func (j *joiner) addSelf(ctx context.Context, raftAddr string) {
	retryUntilDone(ctx, j.log, "join the cluster", "joined the cluster", func() (bool, error) {
		_, err := j.cluster.AddMember(ctx, &pb.AddMemberRequest{NodeId: j.id, RaftAddress: raftAddr})
		return true, err
	})
}

// wantsVote reports whether the node is configured as a voter, but is not one yet. That is the case after it has
// joined, and after it has replaced an initial member whose directory was lost.
func (s *Server) wantsVote() bool {
	_, initial := s.cfg.Peers[s.cfg.ID]
	configuredAsMember := initial || len(s.cfg.Join) > 0
	return configuredAsMember && !s.cfg.NonVoter && !s.node.HasVoter(s.cfg.ID)
}

// keepVote promotes the node whenever it wants a vote. One check at startup is not enough: a node that was removed
// and added back is still a voter in its own log, and a replacement can be replaying its predecessor's membership.
func (s *Server) keepVote() {
	for {
		if s.wantsVote() {
			ready := func(ctx context.Context) error { return s.checkReady(ctx, false) }
			promote := func(ctx context.Context) error {
				_, err := s.node.PromoteMember(ctx, s.cfg.ID)
				return err
			}
			promoteWhenSteady(s.ctx, s.cfg.Logger, ready, promote)
		}
		if platform.Sleep(s.ctx, joinSteady/2) != nil {
			return
		}
	}
}

// promoteWhenSteady promotes the node to a voter once the node has been continuously ready for the joinSteady
// period.
func promoteWhenSteady(ctx context.Context, log *slog.Logger, ready, promote func(context.Context) error) {
	since := time.Now()
	retryUntilDone(ctx, log, "become a voter", "is a voter", func() (bool, error) {
		if ready(ctx) != nil {
			since = time.Now()
		}
		if time.Since(since) < joinSteady {
			return false, nil
		}
		ctx, cancel := context.WithTimeout(ctx, client.DefaultTimeout)
		defer cancel()
		return true, promote(ctx)
	})
}

// retryUntilDone calls step repeatedly. It stops when step reports completion or ctx is done. It
// logs each failure and the final success.
func retryUntilDone(
	ctx context.Context,
	log *slog.Logger,
	goal, successMessage string,
	step func() (done bool, err error),
) {
	for {
		done, err := step()
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			log.Warn("cannot "+goal+" yet, trying again", slog.Any("error", err))
		case done:
			log.Info(successMessage)
			return
		}

		if platform.Sleep(ctx, joinPause) != nil {
			return
		}
	}
}
