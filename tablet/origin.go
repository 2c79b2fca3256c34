package tablet

import (
	"context"
	"fmt"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/platform"
)

// origin identifies the Raft group that the server's data belongs to. Any other group may use the same IDs for other
// tables, or may be a copy that has dropped tables which the original still has. Only Config.AdoptFrom changes it. It is
// zero until the data is first used.
type origin struct{ Cluster, Group string }

func originOf(c *pb.ClusterState) origin {
	return origin{Cluster: c.GetClusterId(), Group: c.GetGroupId()}
}

// check returns an error unless data with this origin may be used with the cluster.
func (o origin) check(c *pb.ClusterState, adoptFrom string) error {
	if o.Group == "" || o.Group == c.GetGroupId() || o.Group == adoptFrom {
		return nil
	}

	const field = configerr.Field("AdoptFrom")
	if o.Cluster == c.GetClusterId() {
		mismatch := invalidArgument(
			"the data belongs to Raft group %s, but the client is connected to group %s", o.Group, c.GetGroupId())
		return configerr.Errorf("%w; if that replaces the lost group, set %s to %q, and otherwise correct the endpoints",
			mismatch, field, o.Group)
	}

	mismatch := invalidArgument(
		"the data belongs to cluster %s, but the client is connected to cluster %s", o.Cluster, c.GetClusterId())
	return configerr.Errorf("%w; correct the endpoints, or set %s to %q to hand the data over", mismatch, field, o.Group)
}

// awaitCluster retries checkCluster while the cluster is unavailable.
func (h *clusterHistory) awaitCluster(ctx context.Context) error {
	for failures := 0; ; failures++ {
		_, err := h.checkCluster(ctx)
		if err == nil || !isTransient(err) {
			return err
		}

		h.cfg.Logger.Warn("cluster is unavailable, retrying", "error", err)
		if platform.Sleep(ctx, backoff(failures)) != nil {
			return fmt.Errorf("%w (last attempt: %w)", context.Cause(ctx), err)
		}
	}
}

// checkCluster returns the client's cluster, provided that it may use the server's data. It writes nothing to the
// cluster, and fails with a transient error while that awaits a restore.
func (h *clusterHistory) checkCluster(ctx context.Context) (*pb.ClusterState, error) {
	status, err := pb.NewClusterClient(h.client).Status(ctx, &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE},
	})
	if err != nil {
		return nil, fmt.Errorf("identify the cluster: %w", err)
	}

	// Failing here would stop a process that embeds a node, and so take away the quorum that the restore needs.
	found := status.GetCluster()
	if found.GetAwaitsRestore() {
		return nil, &catalog.Error{Code: catalog.ErrUnavailable, Message: "the cluster is waiting for a restore"}
	}

	if err := h.origin.check(found, h.cfg.AdoptFrom); err != nil {
		return nil, err
	}

	// Another server may have handed shared storage over in the meantime.
	stored, err := h.store.readOrigin(ctx, originOf(found))
	if err != nil {
		return nil, err
	}
	if err := stored.check(found, h.cfg.AdoptFrom); err != nil {
		return nil, err
	}

	h.origin = stored
	return found, h.loadSeen(ctx)
}

// adopt makes the cluster that has accepted a registration the origin of the data.
func (h *clusterHistory) adopt(ctx context.Context, c *pb.ClusterState) error {
	next := originOf(c)
	if h.origin == next {
		return nil
	}
	if err := h.store.setOrigin(ctx, next); err != nil {
		return err
	}

	h.origin = next
	return nil
}

// claimedCluster returns the value for syscmd.RegisterServer.ClusterID. It is empty if the data was used, but
// not provably by this cluster, which must then recognize the directory.
func (s *Server) claimedCluster(c *pb.ClusterState) string {
	isUsed := s.dataIdentity().Incarnation != 0
	if isUsed && s.history.origin.Cluster != c.GetClusterId() {
		return ""
	}
	return c.GetClusterId()
}
