package client

import (
	"context"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/feed"
)

// Feed delivers the changes of the buckets of one tablet server. Only one goroutine may use it at a
// time.
type Feed struct {
	stream grpc.ServerStreamingClient[pb.FeedResponse]
}

// Feed follows the buckets of a registered tablet server, starting with a snapshot. It lives until
// ctx ends or Next returns an error; call Feed again then, for a new snapshot. Errors:
// catalog.ErrFenced or catalog.ErrSessionExpired if the lease is not that of the current
// registration, and those of Invoke.
func (c *Client) Feed(ctx context.Context, lease catalog.Lease) (*Feed, error) {
	s, err := pb.NewPlacementClient(c).Feed(ctx, &pb.FeedRequest{ServerId: int32(lease.ID), Incarnation: uint64(lease.Incarnation)})
	if err != nil {
		return nil, err
	}
	return &Feed{s}, nil
}

// Next waits for the next step and returns it, joined from all its messages. An empty step says
// that the server is up to date at its revision. Hand the step to the server's routing.Guard
// (feed.Step.GuardUpdate) before anything else.
func (f *Feed) Next() (feed.Step, error) {
	var step feed.Step
	for {
		m, err := f.stream.Recv()
		if err != nil {
			return feed.Step{}, err
		}
		step.Incarnation, step.Revision = api.IncarnationFromProto(m.GetHeader().GetIncarnation()), catalog.Revision(m.GetRevision())
		step.Snapshot = step.Snapshot || m.GetSnapshot()
		for _, e := range m.GetEpochs() {
			step.Epochs = append(step.Epochs, feed.TableEpoch{
				Table: catalog.TableID(e.GetTableId()), Epoch: catalog.Epoch(e.GetLayoutEpoch()), Keyless: e.GetKeyless(),
			})
		}
		for _, p := range m.GetPast() {
			step.Past = append(step.Past, api.PastPartitionFromProto(p))
		}
		for _, a := range m.GetActivations() {
			step.Activations = append(step.Activations, activationFrom(a))
		}
		for _, d := range m.GetDeletions() {
			step.Deletions = append(step.Deletions, deletionFrom(d))
		}
		for _, r := range m.GetRemoved() {
			step.Removed = append(step.Removed, api.BucketRefFromProto(r))
		}
		if !m.GetMore() {
			return step, nil
		}
	}
}

func activationFrom(a *pb.Activation) feed.Activation {
	return feed.Activation{
		Bucket: api.BucketRefFromProto(a.GetBucket()), Table: a.GetTable(), Partition: a.GetPartition(), Count: a.GetBucketCount(),
		State: catalog.BucketState{
			Leader: catalog.ServerID(a.GetLeader()), LeaderEpoch: catalog.LeaderEpoch(a.GetLeaderEpoch()), BucketEpoch: catalog.BucketEpoch(a.GetBucketEpoch()),
			CoordinatorEpoch: catalog.CoordinatorEpoch(a.GetCoordinatorEpoch()), Ready: len(a.GetIsr()) > 0,
			ISR: serverIDs(a.GetIsr()), Standby: serverIDs(a.GetStandby()),
		},
		Replicas: serverIDs(a.GetReplicas()),
	}
}

func deletionFrom(d *pb.Deletion) feed.Deletion {
	out := feed.Deletion{Table: catalog.TableID(d.GetTableId())}
	if d.PartitionId != nil {
		out.Partition = catalog.Some(catalog.PartitionID(d.GetPartitionId()))
	}
	if d.Bucket != nil {
		out.Bucket = catalog.Some(catalog.BucketID(d.GetBucket()))
	}
	return out
}

func serverIDs(in []int32) []catalog.ServerID {
	if len(in) == 0 {
		return nil
	}
	out := make([]catalog.ServerID, len(in))
	for i, id := range in {
		out[i] = catalog.ServerID(id)
	}
	return out
}
