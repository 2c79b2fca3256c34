package cluster

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/snapshots"
)

// callCluster creates a short-lived client for the Cluster service and passes it to the callback.
func (c *Cluster) callCluster(ctx context.Context, do func(context.Context, pb.ClusterClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	cl, err := c.Client(nil, client.WithTimeout(5*time.Second))
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()
	return do(ctx, pb.NewClusterClient(cl))
}

func (c *Cluster) add(ctx context.Context, id string) error {
	return c.callCluster(ctx, func(ctx context.Context, cl pb.ClusterClient) error {
		_, err := cl.AddMember(ctx, &pb.AddMemberRequest{NodeId: id, RaftAddress: c.backend.raftAddr(id)})
		return err
	})
}

// Members returns the initial nodes and the spares that have joined.
func (c *Cluster) Members() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append(slices.Clone(c.ids), c.joined...)
}

// Join turns a spare into a voter: it starts the node if necessary, adds it and promotes it. It is
// safe to retry after an error.
func (c *Cluster) Join(ctx context.Context, id string) error {
	c.SetMember(id, true)
	if err := c.Start(id); err != nil {
		return err
	}

	if err := c.add(ctx, id); err != nil {
		return fmt.Errorf("add %s: %w", id, err)
	}

	err := c.callCluster(ctx, func(ctx context.Context, cl pb.ClusterClient) error {
		_, err := cl.PromoteMember(ctx, &pb.PromoteMemberRequest{NodeId: id})
		return err
	})
	if err != nil {
		return fmt.Errorf("promote %s: %w", id, err)
	}

	c.Record("join", "join %s", id)
	return nil
}

// Leave undoes Join: it removes the node, kills it and deletes its directory. It is safe to retry
// after an error.
func (c *Cluster) Leave(ctx context.Context, id string) error {
	err := c.callCluster(ctx, func(ctx context.Context, cl pb.ClusterClient) error {
		st, err := cl.Status(ctx, &pb.StatusRequest{
			Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE},
		})
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(st.GetMembers(), func(m *pb.MemberStatus) bool { return m.GetMember().GetNodeId() == id }) {
			return nil // already removed by an earlier attempt
		}
		_, err = cl.RemoveMember(ctx, &pb.RemoveMemberRequest{NodeId: id})
		return err
	})
	if err != nil {
		return fmt.Errorf("remove %s: %w", id, err)
	}
	if err := c.Kill(id); err != nil {
		return err
	}

	c.SetMember(id, false)
	c.Record("leave", "leave %s", id)
	return os.RemoveAll(c.backend.dir(id))
}

// Transfer transfers leadership to another voter.
func (c *Cluster) Transfer(ctx context.Context) error {
	err := c.callCluster(ctx, func(ctx context.Context, cl pb.ClusterClient) error {
		_, err := cl.TransferLeadership(ctx, &pb.TransferLeadershipRequest{})
		return err
	})
	if err != nil {
		return err
	}

	c.Record("transfer", "transfer")
	return nil
}

// SnapshotHeader downloads a snapshot of a node's own state and returns its header. It is the only
// way to get the state hash of an unmodified binary.
func (c *Cluster) SnapshotHeader(ctx context.Context, id string) (snapshots.Header, error) {
	conn, err := c.Conn(id)
	if err != nil {
		return snapshots.Header{}, err
	}
	defer func() { _ = conn.Close() }()

	stream, err := pb.NewClusterClient(conn).SnapshotSave(ctx, &pb.SnapshotSaveRequest{}, grpc.WaitForReady(true))
	if err != nil {
		return snapshots.Header{}, err
	}

	chunk, err := stream.Recv()
	if err != nil {
		return snapshots.Header{}, err
	}
	return snapshots.Inspect(bytes.NewReader(chunk.GetData()))
}
