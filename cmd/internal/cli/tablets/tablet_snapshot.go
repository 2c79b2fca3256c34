package tablets

import (
	"context"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

func tabletSnapshots(inv *command.Invocation) *cobra.Command {
	return inv.Job(&cobra.Command{
		Use: "snapshots DB.T [KEY=VALUE ...]", Short: "List bucket snapshots",
		Annotations: command.ReadsCluster(),
		Long: `List the retained snapshots of each bucket in a table or partition at a single revision.
Each partition is listed with the bucket count that it was created with.`,
		Example: "  stave tablet snapshots shop.orders\n  stave tablet snapshots shop.orders dt=2026-11-30",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		spec, err := command.ParseSpec(args[1:])
		if err != nil {
			return err
		}

		req := &pb.ListSnapshotsRequest{Consistency: inv.ReadConsistency(), Table: args[0]}
		if len(spec) > 0 {
			r, err := conn.Catalog.GetPartition(ctx, &pb.GetPartitionRequest{
				Consistency: inv.ReadConsistency(), Table: args[0], Spec: spec,
			})
			if err != nil {
				return err
			}
			req.Partition = r.GetPartition().GetName()
		}

		g := command.NewGrid("PARTITION", "BUCKET", "SNAPSHOT", "LOG OFFSET", "RECORD EPOCH", "LOCATION")
		return command.ShowList(inv, command.Pages(ctx, inv, conn.Storage.ListSnapshots, req), g,
			func(page *pb.ListSnapshotsResponse) { addSnapshots(g, page.GetPartitions()) })
	})
}

func addSnapshots(g *command.Grid, partitions []*pb.PartitionSnapshots) {
	for _, p := range partitions {
		for i, b := range p.GetBuckets() {
			for _, x := range b.GetSnapshots() {
				g.Add(p.GetPartition(), i, x.GetSnapshotId(), x.GetLogOffset(), command.OrDash(x.RecordEpoch), x.GetLocation())
			}
			if len(b.GetSnapshots()) == 0 {
				g.Add(p.GetPartition(), i, "", "", "", "")
			}
		}
	}
}

func tabletCommitSnapshot(inv *command.Invocation) *cobra.Command {
	var bucket *int32
	var id *uint64
	var x pb.BucketSnapshot
	c := inv.Subcommand(&cobra.Command{
		Use: "commit-snapshot DB.T [KEY=VALUE ...]", Short: "Commit a bucket snapshot",
		Hidden: true, // it imitates a tablet server, and is exempt from the compatibility promise
		Long: `Commit a bucket snapshot on behalf of the bucket's leader. Leaders normally do this through
the API. Use this command for testing, or for servers that cannot use the API.

Warning: a replica that recovers from a missing or incomplete snapshot loses data.`,
		Example: "  stave tablet commit-snapshot shop.orders dt=2026-11-30 --bucket 0 --id 7 --log-offset 1200 " +
			"--record-epoch 0 --location s3://backup/orders/7",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if bucket == nil || id == nil {
			return command.Usagef("--bucket and --id are required")
		}

		x.SnapshotId = *id
		b, leader, err := readBucketAndLeader(ctx, conn, args, *bucket)
		if err != nil {
			return err
		}

		r, err := conn.Storage.CommitSnapshots(ctx, &pb.CommitSnapshotsRequest{
			ServerId: leader.GetServerId(), Incarnation: leader.GetIncarnation(),
			Snapshots: []*pb.SnapshotCommit{{Bucket: b.ref, LeaderEpoch: b.GetLeaderEpoch(), Snapshot: &x}},
		})
		if err != nil {
			return err
		}

		err = bucketError(r, "cannot commit snapshot %d for bucket %d, which has leader %d at leader epoch %d",
			*id, *bucket, b.GetLeader(), b.GetLeaderEpoch())
		if err != nil {
			return err
		}
		return inv.ShowResult(r)
	})

	bucketFlag(c, &bucket)
	command.OptionalFlag(c.Flags(), c.Flags().Uint64Var, &id, "id", 0,
		"snapshot ID; must be greater than the existing IDs")
	c.Flags().Int64Var(&x.LogOffset, "log-offset", 0, "log end offset (exclusive) that the snapshot covers")
	command.OptionalFlag(c.Flags(), c.Flags().Int32Var, &x.RecordEpoch, "record-epoch", 0,
		"leader epoch of the record before --log-offset, or -1 if it is unknown")
	c.Flags().StringVar(&x.Location, "location", "", "storage location of the snapshot")
	return c
}
