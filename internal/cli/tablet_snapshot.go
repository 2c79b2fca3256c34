package cli

import (
	"context"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func (a *app) tabletSnapshots() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "snapshots DB.T [KEY=VALUE ...]", Short: "List the snapshots of buckets",
		Long: `List the snapshots that are kept of each bucket of a table, or of one partition, from
one state. Every partition has as many buckets as it was created with.`,
		Example: "  stave tablet snapshots shop.orders\n  stave tablet snapshots shop.orders dt=2026-11-30",
	}, func(ctx context.Context, s *connection, args []string) error {
		spec, err := parseSpec(args[1:])
		if err != nil {
			return err
		}
		req := &pb.ListSnapshotsRequest{Consistency: a.read(), Table: args[0]}
		if len(spec) > 0 {
			r, err := s.catalog.GetPartition(ctx, &pb.GetPartitionRequest{Consistency: a.read(), Table: args[0], Spec: spec})
			if err != nil {
				return err
			}
			req.Partition = r.GetPartition().GetName()
		}
		v, err := collect[pb.ListSnapshotsResponse](ctx, s, pb.Storage_ListSnapshots_FullMethodName, req)
		if err != nil {
			return err
		}
		g := newGrid("PARTITION", "BUCKET", "SNAPSHOT", "LOG OFFSET", "PLACE")
		for _, p := range v.GetPartitions() {
			for i, b := range p.GetBuckets() {
				for _, x := range b.GetSnapshots() {
					g.add(p.GetPartition(), i, x.GetSnapshotId(), x.GetLogOffset(), x.GetLocation())
				}
				if len(b.GetSnapshots()) == 0 {
					g.add(p.GetPartition(), i, "", "", "")
				}
			}
		}
		return a.show(v, g)
	})
}

func (a *app) tabletSnapshot() *cobra.Command {
	var bucket *int32
	var id *uint64
	var x pb.BucketSnapshot
	c := a.verb(&cobra.Command{
		Use: "snapshot DB.T [KEY=VALUE ...]", Short: "Commit a snapshot of a bucket",
		Long: `Say in the name of the leader of a bucket that there is a snapshot of it. Leaders do so
by themselves through the API; this is for rehearsals, and for servers that cannot. A
replica that recovers from a snapshot that is not there, or lacks data, loses data.`,
		Example: "  stave tablet snapshot shop.orders dt=2026-11-30 --bucket 0 --id 7 --log-offset 1200 --place s3://backup/orders/7",
	}, func(ctx context.Context, s *connection, args []string) error {
		if bucket == nil || id == nil {
			return usagef("a snapshot wants --bucket and --id")
		}
		x.SnapshotId = *id
		b, leader, err := s.ledBucket(ctx, args, *bucket)
		if err != nil {
			return err
		}
		r, err := s.storage.CommitSnapshots(ctx, &pb.CommitSnapshotsRequest{
			ServerId: leader.GetServerId(), Incarnation: leader.GetIncarnation(),
			Snapshots: []*pb.SnapshotCommit{{Bucket: b.ref, LeaderEpoch: b.GetLeaderEpoch(), Snapshot: &x}},
		})
		return a.showResult(r, refused(r, err, "snapshot %d of bucket %d, led by %d at leader epoch %d", *id, *bucket, b.GetLeader(), b.GetLeaderEpoch()))
	})
	bucketFlag(c, &bucket)
	optional(c.Flags(), c.Flags().Uint64Var, &id, "id", 0, "id of the snapshot, above those that are there")
	c.Flags().Int64Var(&x.LogOffset, "log-offset", 0, "log offset up to which it has the bucket, exclusive")
	c.Flags().StringVar(&x.Location, "place", "", "where it is")
	return c
}
