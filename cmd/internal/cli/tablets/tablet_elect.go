package tablets

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/rebalance"
)

// electionResult is the JSON output of 'stave tablet elect' for one bucket.
type electionResult struct {
	// Partition is set if the command covers several partitions.
	Partition string `json:"partition,omitempty"`
	Bucket    int32  `json:"bucket"`
	// Code is "OK" if the election was accepted.
	Code        string `json:"code"`
	Leader      *int32 `json:"leader"`
	LeaderEpoch int32  `json:"leader_epoch"`
	Preferred   int32  `json:"preferred"`
}

// outcome returns the value of the OUTCOME column.
func (e electionResult) outcome() string {
	if e.Code == catalog.Code(0).String() {
		return "done"
	}
	return e.Code
}

func tabletElect(inv *command.Invocation) *cobra.Command {
	var only []int32
	var server *int32
	var acceptLoss bool
	c := inv.Subcommand(&cobra.Command{
		Use: "elect DB.T [KEY=VALUE ...]", Short: "Move bucket leadership to the preferred leaders, or to a named replica",
		Long: `Move the leadership of each bucket in a table or partition to its preferred leader (the
first replica), if that replica is live and in sync. The command waits up to --timeout until
the current leaders have resigned. The cluster also does this gradually by itself, unless the
nodes run with --disable-leader-balancing.

If the table is partitioned and no partition is specified, the command covers all partitions
and shows only the buckets that were not led by their preferred leader.

With --server, the command elects that replica of one bucket at once, so the old leader can
serve stale reads until it is notified. If the bucket has no leader and the replica may lack
acknowledged rows, --accept-data-loss is required. This causes DATA LOSS: all other replicas
discard the rows that the new leader lacks. Run 'stave bucket list --leaderless' first to see
what the bucket is waiting for.`,
		Example: `  stave tablet elect shop.orders
  stave tablet elect shop.orders dt=2026-11-30
  stave tablet elect shop.orders dt=2026-11-30 --bucket 0 --server 2 --accept-data-loss`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if server != nil || acceptLoss {
			if server == nil || len(only) != 1 {
				return command.Usagef("electing a named replica requires --server and exactly one --bucket")
			}
			return electReplica(ctx, inv, conn, args, only[0],
				&pb.ElectLeadersRequest{ServerId: server, AcceptDataLoss: acceptLoss})
		}

		return electPreferred(ctx, inv, conn, args, only)
	})

	c.Flags().Int32SliceVar(&only, "bucket", nil, "comma-separated bucket numbers (default: all buckets)")
	command.OptionalFlag(c.Flags(), c.Flags().Int32Var, &server, "server", 0,
		"ID of the tablet server to elect, instead of the preferred leader")
	c.Flags().BoolVar(&acceptLoss, "accept-data-loss", false, "elect --server even if it may lack acknowledged rows")
	return c
}

// electPreferred elects the preferred leaders of the table or partition in args. Unless numbers is empty, it only
// covers those buckets.
func electPreferred(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, args []string, numbers []int32,
) error {
	allPartitions := false
	if len(args) == 1 && len(numbers) == 0 {
		r, err := conn.Catalog.GetTable(ctx, &pb.GetTableRequest{Table: args[0]})
		if err != nil {
			return err
		}
		allPartitions = len(r.GetTable().GetPartitionKeys()) > 0
	}
	read := func() ([]assignedBucket, error) {
		if allPartitions {
			return readAllBuckets(ctx, conn, args)
		}
		return readBuckets(ctx, conn, args)
	}

	selected, err := read()
	if err != nil {
		return err
	}
	if allPartitions {
		selected = slices.DeleteFunc(selected, hasPreferredLeader)
	}
	if len(numbers) > 0 {
		selected = nil
		for _, n := range numbers {
			b, err := readBucket(ctx, conn, args, n)
			if err != nil {
				return err
			}
			selected = append(selected, b)
		}
	}

	codes, err := rebalance.ElectPreferred(ctx, conn.Placement, refsOf(selected))
	if err != nil && len(codes) > 0 {
		return command.Interrupted(err, "some leaders may be elected already; repeat the command")
	}
	if err != nil {
		return err
	}

	var now map[bucketID]assignedBucket
	countYielding := func() (n uint64, err error) {
		list, err := read()
		now = byID(list)
		for _, b := range selected {
			if now[b.id()].GetYield() {
				n++
			}
		}
		return n, err
	}
	if err := awaitResignations(ctx, inv, countYielding); err != nil {
		return err
	}
	return showElected(inv, selected, codes, now, allPartitions)
}

// bucketID identifies a bucket within its table.
type bucketID struct {
	partition uint64
	bucket    int32
}

func (b assignedBucket) id() bucketID {
	return bucketID{partition: b.ref.GetPartitionId(), bucket: b.ref.GetBucket()}
}

func byID(list []assignedBucket) map[bucketID]assignedBucket {
	buckets := map[bucketID]assignedBucket{}
	for _, b := range list {
		buckets[b.id()] = b
	}
	return buckets
}

func hasPreferredLeader(b assignedBucket) bool {
	return b.Leader != nil && b.GetLeader() == b.GetReplicas()[0]
}

// electReplica elects the server in the request as the leader of one bucket.
func electReplica(
	ctx context.Context,
	inv *command.Invocation,
	conn *command.Connection,
	args []string,
	n int32,
	req *pb.ElectLeadersRequest,
) error {
	b, err := readBucket(ctx, conn, args, n)
	if err != nil {
		return err
	}
	req.Reason = pb.ElectionReason_ELECTION_REASON_REPLICA
	req.Buckets = []*pb.BucketRef{b.ref}
	if _, err := conn.Placement.ElectLeaders(ctx, req); err != nil {
		return err
	}
	return showBucket(ctx, inv, conn, args, n)
}

func refsOf(list []assignedBucket) (refs []*pb.BucketRef) {
	for _, b := range list {
		refs = append(refs, b.ref)
	}
	return refs
}

// readAllBuckets reads the buckets of all partitions of a table.
func readAllBuckets(ctx context.Context, conn *command.Connection, args []string) ([]assignedBucket, error) {
	req := &pb.ListPartitionsRequest{Table: args[0]}
	list, err := command.Collect[pb.ListPartitionsResponse](ctx, conn, pb.Catalog_ListPartitions_FullMethodName, req)
	var out []assignedBucket
	for _, p := range list.GetPartitions() {
		out = append(out, bucketsOf(p.GetTableId(), p, p.GetAssignment())...)
	}
	return out, err
}

// showElected prints the result code and the current leader of each bucket after an election.
func showElected(
	inv *command.Invocation, list []assignedBucket, codes []int32, now map[bucketID]assignedBucket, allPartitions bool,
) error {
	out := []electionResult{}
	head := []string{"PARTITION", "BUCKET", "PREFERRED", "LEADER", "LEADER EPOCH", "OUTCOME"}
	firstColumn := 1
	if allPartitions {
		firstColumn = 0
	}

	g := command.NewGrid(head[firstColumn:]...)
	for i, was := range list {
		b, ok := now[was.id()]
		if !ok || i >= len(codes) {
			continue // the bucket was dropped in the meantime
		}

		v := electionResult{
			Bucket: b.ref.GetBucket(), Code: catalog.Code(codes[i]).String(), Leader: b.Leader, LeaderEpoch: b.GetLeaderEpoch(),
			Preferred: b.GetReplicas()[0],
		}
		if allPartitions {
			v.Partition = b.partition
		}

		out = append(out, v)
		row := []any{v.Partition, v.Bucket, v.Preferred, command.OrDash(v.Leader), v.LeaderEpoch, v.outcome()}
		g.Add(row[firstColumn:]...)
	}
	return inv.Show(out, g)
}
