package cluster

import (
	"bytes"
	"context"
	"slices"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/snapshots"
)

// callCluster creates a short-lived client for the Cluster service and passes it to the callback.
func (c *Cluster) callCluster(ctx context.Context, do func(context.Context, pb.ClusterClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, StepTimeout)
	defer cancel()
	cl, err := c.Client(nil, client.WithTimeout(StepTimeout))
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()
	return do(ctx, pb.NewClusterClient(cl))
}

// Members returns the initial nodes and the spares that have joined.
func (c *Cluster) Members() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append(slices.Clone(c.ids), c.joined...)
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
