package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// placed is a bucket with replicas.
type placed struct {
	*pb.BucketState
	ref *pb.BucketRef
	// partition is the spec of the bucket's partition; empty for a table without partitions.
	partition string
}

func bucketsOf(table uint64, p *pb.Partition, a *pb.Assignment) []placed {
	out := make([]placed, len(a.GetBuckets()))
	for i, b := range a.GetBuckets() {
		out[i] = placed{BucketState: b, ref: &pb.BucketRef{TableId: table, Bucket: int32(i)}}
		if p != nil {
			out[i].ref.PartitionId, out[i].partition = &p.PartitionId, specText(nil, p)
		}
	}
	return out
}

// buckets reads the buckets of a table, or of the partition with the given spec.
func (s *connection) buckets(ctx context.Context, args []string) ([]placed, error) {
	spec, err := parseSpec(args[1:])
	if err != nil {
		return nil, err
	}
	if len(spec) > 0 {
		r, err := s.catalog.GetPartition(ctx, &pb.GetPartitionRequest{Table: args[0], Spec: spec})
		p := r.GetPartition()
		return bucketsOf(p.GetTableId(), p, p.GetAssignment()), err
	}
	r, err := s.catalog.GetTable(ctx, &pb.GetTableRequest{Table: args[0]})
	if keys := r.GetTable().GetPartitionKeys(); len(keys) > 0 {
		return nil, usagef("table %s is partitioned by %s: name a partition, as KEY=VALUE", args[0], join(keys))
	}
	return bucketsOf(r.GetTable().GetTableId(), nil, r.GetTable().GetAssignment()), err
}

// bucket reads one bucket.
func (s *connection) bucket(ctx context.Context, args []string, n int32) (placed, error) {
	all, err := s.buckets(ctx, args)
	switch {
	case err != nil:
		return placed{}, err
	case len(all) == 0:
		return placed{}, &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: "the buckets have no replicas yet; they get them once enough tablet servers are registered"}
	case n < 0 || int(n) >= len(all):
		return placed{}, usagef("--bucket %d: the buckets that have replicas are 0..%d", n, len(all)-1)
	}
	return all[n], nil
}

// ledBucket reads a bucket and the record of its leader.
func (s *connection) ledBucket(ctx context.Context, args []string, n int32) (placed, *pb.Server, error) {
	b, err := s.bucket(ctx, args, n)
	if err != nil {
		return b, nil, err
	}
	if b.Leader == nil {
		return b, nil, &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: fmt.Sprintf("bucket %d has no leader", n)}
	}
	r, err := s.placement.GetServer(ctx, &pb.GetServerRequest{ServerId: b.GetLeader()})
	return b, r.GetServer(), err
}

// refused returns the error of a command that changed one bucket: that of the bucket in the answer,
// else err.
func refused(r *pb.WriteResponse, err error, format string, args ...any) error {
	for _, code := range r.GetResult().GetBucketCodes() {
		if c := catalog.Code(code); c != catalog.Done {
			return &catalog.Error{Code: c, Message: fmt.Sprintf(format, args...)}
		}
	}
	return err
}

func (a *app) tabletReassign() *cobra.Command {
	var bucket *int32
	var replicas []int32
	c := a.verb(&cobra.Command{
		Use: "reassign DB.T [KEY=VALUE ...]", Short: "Give a bucket other replicas",
		Long: `Give a bucket of a table or partition other replicas, the preferred leader first. The
new ones are added at once; the old ones go when all new ones are in sync. It runs as
a rebalance of its own, or as part of the one that runs, and can be watched and
cancelled as such.`,
		Example: "  stave tablet reassign shop.orders dt=2026-11-30 --bucket 0 --replicas 4,5,6",
	}, func(ctx context.Context, s *connection, args []string) error {
		if bucket == nil || len(replicas) == 0 {
			return usagef("a reassignment wants --bucket and --replicas")
		}
		b, err := s.bucket(ctx, args, *bucket)
		if err != nil {
			return err
		}
		r, err := s.placement.Reassign(ctx, &pb.ReassignRequest{Moves: []*pb.Move{{Bucket: b.ref, To: replicas}}})
		if err == nil && !r.GetResult().GetChanged() {
			r.Rebalance = nil
		}
		return a.showRebalance(r, err, false, "nothing to do")
	})
	bucketFlag(c, &bucket)
	c.Flags().Int32SliceVar(&replicas, "replicas", nil, "tablet servers, the preferred leader first")
	return c
}

func bucketFlag(c *cobra.Command, n **int32) {
	optional(c.Flags(), c.Flags().Int32Var, n, "bucket", 0, "number of the bucket")
}

func (a *app) tabletISR() *cobra.Command {
	var bucket *int32
	var isr []int32
	c := a.verb(&cobra.Command{
		Use: "isr DB.T [KEY=VALUE ...]", Short: "Say which replicas of a bucket are in sync",
		Long: `Say in the name of the leader of a bucket which of its replicas are in sync. Leaders do
so by themselves through the API; this is for rehearsals, and for servers that cannot.
A replica that is named although it lacks data can become leader, and the data is lost.`,
		Example: "  stave tablet isr shop.orders dt=2026-11-30 --bucket 0 --in-sync 4,5,6",
	}, func(ctx context.Context, s *connection, args []string) error {
		if bucket == nil || len(isr) == 0 {
			return usagef("an ISR wants --bucket and --in-sync")
		}
		b, leader, err := s.ledBucket(ctx, args, *bucket)
		if err != nil {
			return err
		}
		r, err := s.placement.AdjustISR(ctx, &pb.AdjustISRRequest{
			ServerId: b.GetLeader(), Incarnation: leader.GetIncarnation(), Changes: []*pb.ISRChange{{
				Bucket: b.ref, LeaderEpoch: b.GetLeaderEpoch(), BucketEpoch: b.GetBucketEpoch(),
				CoordinatorEpoch: b.GetCoordinatorEpoch(), Isr: isr, Standby: b.GetStandby(),
			}},
		})
		if err := refused(r, err, "replicas %v of bucket %d as in sync, with replicas %v and leader %d", isr, *bucket, b.GetReplicas(), b.GetLeader()); err != nil {
			return err
		}
		if b, err = s.bucket(ctx, args, *bucket); err != nil {
			return err
		}
		g := newGrid("BUCKET", "REPLICAS", "LEADER", "LEADER EPOCH", "ISR")
		g.add(*bucket, b.GetReplicas(), orDash(b.Leader), b.GetLeaderEpoch(), b.GetIsr())
		return a.show(b.BucketState, g)
	})
	bucketFlag(c, &bucket)
	c.Flags().Int32SliceVar(&isr, "in-sync", nil, "tablet servers whose replicas are in sync, the leader among them")
	return c
}
