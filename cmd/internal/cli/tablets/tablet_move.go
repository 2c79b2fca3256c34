package tablets

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// assignedBucket is a bucket that has been assigned replicas.
type assignedBucket struct {
	*pb.BucketState
	ref *pb.BucketRef
	// partition is the spec of the bucket's partition, or empty for an unpartitioned table.
	partition string
}

func bucketsOf(table uint64, p *pb.Partition, a *pb.Assignment) []assignedBucket {
	out := make([]assignedBucket, len(a.GetBuckets()))
	for i, b := range a.GetBuckets() {
		out[i] = assignedBucket{BucketState: b, ref: &pb.BucketRef{TableId: table, Bucket: int32(i)}}
		if p != nil {
			out[i].ref.PartitionId = &p.PartitionId
			out[i].partition = command.SpecText(nil, p)
		}
	}
	return out
}

// readBuckets reads the buckets of the table named by args[0]. If the remaining arguments specify a
// partition, it reads that partition's buckets instead.
func readBuckets(ctx context.Context, conn *command.Connection, args []string) ([]assignedBucket, error) {
	spec, err := command.ParseSpec(args[1:])
	if err != nil {
		return nil, err
	}
	if len(spec) > 0 {
		r, err := conn.Catalog.GetPartition(ctx, &pb.GetPartitionRequest{Table: args[0], Spec: spec})
		p := r.GetPartition()
		return bucketsOf(p.GetTableId(), p, p.GetAssignment()), err
	}

	r, err := conn.Catalog.GetTable(ctx, &pb.GetTableRequest{Table: args[0]})
	if keys := r.GetTable().GetPartitionKeys(); len(keys) > 0 {
		return nil, command.Usagef("table %s is partitioned by %s: specify a partition as KEY=VALUE", args[0],
			command.ListText(keys))
	}
	return bucketsOf(r.GetTable().GetTableId(), nil, r.GetTable().GetAssignment()), err
}

// readBucket reads one bucket.
func readBucket(ctx context.Context, conn *command.Connection, args []string, n int32) (assignedBucket, error) {
	all, err := readBuckets(ctx, conn, args)
	switch {
	case err != nil:
		return assignedBucket{}, err
	case len(all) == 0:
		return assignedBucket{}, &catalog.Error{
			Code:    catalog.ErrLeaderNotAvailable,
			Message: "the buckets have no replicas yet; replicas are assigned once enough tablet servers are registered",
		}
	case n < 0 || int(n) >= len(all):
		return assignedBucket{}, command.Usagef("invalid --bucket %d: must be between 0 and %d", n, len(all)-1)
	}
	return all[n], nil
}

// readBucketAndLeader reads a bucket and the tablet server that leads it.
func readBucketAndLeader(
	ctx context.Context, conn *command.Connection, args []string, n int32,
) (assignedBucket, *pb.Server, error) {
	b, err := readBucket(ctx, conn, args, n)
	if err != nil {
		return b, nil, err
	}
	if b.Leader == nil {
		return b, nil, &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: fmt.Sprintf("bucket %d has no leader", n)}
	}
	r, err := conn.Placement.GetServer(ctx, &pb.GetServerRequest{ServerId: b.GetLeader()})
	return b, r.GetServer(), err
}

// bucketError converts the per-bucket result code of a single-bucket command to an error with the
// given message. If the response has no failed bucket, bucketError returns nil.
func bucketError(r *pb.WriteResponse, format string, args ...any) error {
	for _, code := range r.GetResult().GetBucketCodes() {
		if c := catalog.Code(code); c != catalog.Done {
			return &catalog.Error{Code: c, Message: fmt.Sprintf(format, args...)}
		}
	}
	return nil
}

func tabletReassign(inv *command.Invocation) *cobra.Command {
	var bucket *int32
	var replicas []int32
	c := inv.Subcommand(&cobra.Command{
		Use: "reassign DB.T [KEY=VALUE ...]", Short: "Reassign the replicas of a bucket",
		Long: `Assign a new list of replicas to a bucket, with the preferred leader first. The new replicas
are added immediately, and the old ones are removed once all new ones are in sync. A leader
resigns before it is replaced. The move runs as its own rebalance, or as part of the running
one. Use 'stave rebalance' to monitor or cancel it.`,
		Example: "  stave tablet reassign shop.orders dt=2026-11-30 --bucket 0 --replicas 4,5,6",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if bucket == nil || len(replicas) == 0 {
			return command.Usagef("--bucket and --replicas are required")
		}
		b, err := readBucket(ctx, conn, args, *bucket)
		if err != nil {
			return err
		}
		r, err := conn.Placement.Reassign(ctx, &pb.ReassignRequest{Moves: []*pb.Move{{Bucket: b.ref, To: replicas}}})
		if err != nil {
			return err
		}
		if !r.GetResult().GetChanged() {
			r.Rebalance = nil
		}
		return showRebalance(inv, r, false, "nothing to do")
	})

	bucketFlag(c, &bucket)
	c.Flags().Int32SliceVar(&replicas, "replicas", nil,
		"comma-separated tablet server IDs, with the preferred leader first")
	return c
}

func bucketFlag(c *cobra.Command, n **int32) {
	command.OptionalFlag(c.Flags(), c.Flags().Int32Var, n, "bucket", 0, "bucket number")
}

func tabletISR(inv *command.Invocation) *cobra.Command {
	var bucket *int32
	var isr []int32
	c := inv.Subcommand(&cobra.Command{
		Use: "isr DB.T [KEY=VALUE ...]", Short: "Set the in-sync replicas (ISR) of a bucket",
		Hidden: true, // it imitates a tablet server, and is exempt from the compatibility promise
		Long: `Set the in-sync replicas (ISR) of a bucket on behalf of its leader. Leaders normally do this
through the API. Use this command for testing, or for servers that cannot use the API.

Warning: if you list a replica that is missing data, it can become the leader, and that data
is lost.`,
		Example: "  stave tablet isr shop.orders dt=2026-11-30 --bucket 0 --in-sync 4,5,6",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if bucket == nil || len(isr) == 0 {
			return command.Usagef("--bucket and --in-sync are required")
		}

		b, leader, err := readBucketAndLeader(ctx, conn, args, *bucket)
		if err != nil {
			return err
		}

		var added []*pb.Lease
		for _, id := range isr {
			v, err := conn.Placement.GetServer(ctx, &pb.GetServerRequest{ServerId: id})
			if command.IsCode(err, catalog.ErrServerNotExist) {
				continue // the cluster rejects the change
			}
			if err != nil {
				return err
			}
			added = append(added, &pb.Lease{ServerId: id, Incarnation: v.GetServer().GetIncarnation()})
		}

		r, err := conn.Placement.AdjustISR(ctx, &pb.AdjustISRRequest{
			ServerId: b.GetLeader(), Incarnation: leader.GetIncarnation(), Changes: []*pb.ISRChange{{
				Bucket: b.ref, LeaderEpoch: b.GetLeaderEpoch(), BucketEpoch: b.GetBucketEpoch(),
				CoordinatorEpoch: b.GetCoordinatorEpoch(), Isr: isr, Added: added,
			}},
		})
		if err != nil {
			return err
		}

		err = bucketError(r, "cannot set ISR %v for bucket %d, which has replicas %v and leader %d", isr, *bucket,
			b.GetReplicas(), b.GetLeader())
		if err != nil {
			return err
		}
		return showBucket(ctx, inv, conn, args, *bucket)
	})

	bucketFlag(c, &bucket)
	c.Flags().Int32SliceVar(&isr, "in-sync", nil,
		"comma-separated IDs of the in-sync tablet servers, including the leader")
	return c
}

// showBucket prints the current state of one bucket.
func showBucket(ctx context.Context, inv *command.Invocation, conn *command.Connection, args []string, n int32) error {
	b, err := readBucket(ctx, conn, args, n)
	if err != nil {
		return err
	}
	g := command.NewGrid("BUCKET", "REPLICAS", "LEADER", "LEADER EPOCH", "ISR")
	g.Add(n, b.GetReplicas(), command.OrDash(b.Leader), b.GetLeaderEpoch(), b.GetIsr())
	return inv.Show(b.BucketState, g)
}
