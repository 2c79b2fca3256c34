package tablets

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
)

// resignationPoll is the pause between two checks of a handover's progress.
const resignationPoll = 250 * time.Millisecond

func tabletDrain(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "drain ID", Short: "Move leadership off a tablet server before shutting it down",
		Long: `Move the leadership of all buckets off a tablet server before shutting it down, and wait up
to --timeout until it has resigned from them. The server keeps leading buckets that have no
other in-sync replica. The command shows how many remain, and can be repeated. The server is
not elected leader again until it is restarted. Its replicas are not moved. Run 'stave can-stop'
first, because the server also leaves its ISRs.`,
		Example: "  stave tablet drain 1",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		id, err := parseServerID(args[0])
		if err != nil {
			return err
		}

		r, err := conn.Placement.ElectLeaders(ctx, &pb.ElectLeadersRequest{
			Reason: pb.ElectionReason_ELECTION_REASON_CONTROLLED_SHUTDOWN, ServerId: &id,
		})
		if err != nil {
			return err
		}
		if r.GetResult().GetMore() {
			if err := awaitFailovers(ctx, inv, conn); err != nil {
				return err
			}
			r.Result.More = false
		}
		if r.GetResult().GetLedBuckets() > 0 {
			r.Result.LedBuckets, err = awaitDrain(ctx, inv, conn, id)
			if err != nil {
				return err
			}
		}

		g := command.NewGrid("SERVER", "STILL LEADS", "INCARNATION", "REVISION")
		g.Add(id, plural.Count(r.GetResult().GetLedBuckets(), "bucket"), command.IncarnationOf(r),
			r.GetHeader().GetRevision())
		return inv.Show(r, g)
	})
}

// awaitFailovers waits until the cluster has updated all buckets. Only then has each leader been requested to resign.
func awaitFailovers(ctx context.Context, inv *command.Invocation, conn *command.Connection) error {
	if !inv.WantsJSON() {
		inv.Notice("waiting for the cluster to update the server's buckets")
	}

	for platform.Sleep(ctx, resignationPoll) == nil {
		status, err := conn.Cluster.Status(ctx, &pb.StatusRequest{Consistency: command.Linearizable()})
		if err != nil && ctx.Err() != nil {
			break
		}
		if err != nil || status.GetCounts().GetFailingOverServers() == 0 {
			return err
		}
	}
	return &catalog.Error{Code: catalog.ErrUnavailable, Message: "the handover continues in the background; " +
		"do not stop the server yet, and repeat the command with a longer --timeout"}
}

// awaitDrain waits until a draining server has resigned from the buckets that have a successor, and returns the number
// of buckets that it still leads. Repeating the drain would also return that, but could drain the next incarnation.
func awaitDrain(ctx context.Context, inv *command.Invocation, conn *command.Connection, id int32) (int32, error) {
	countYielding := func() (n uint64, err error) {
		req := &pb.ListBucketsRequest{Consistency: command.Linearizable()}
		for page, err := range command.Pages(ctx, inv, conn.Placement.ListBuckets, req) {
			if err != nil {
				return 0, err
			}
			for _, b := range page.GetBuckets() {
				if b.GetState().GetYield() && b.GetState().GetLeader() == id {
					n++
				}
			}
		}
		return n, nil
	}
	if err := awaitResignations(ctx, inv, countYielding); err != nil {
		return 0, err
	}

	// These counts include the databases that the caller cannot list.
	req := &pb.ListServersRequest{Consistency: command.Linearizable(), BucketCounts: true}
	list, err := command.Collect[pb.ListServersResponse](ctx, conn, pb.Placement_ListServers_FullMethodName, req)
	if err != nil {
		return 0, err
	}
	for _, counts := range list.GetBucketCounts() {
		if counts.GetServerId() == id {
			return int32(counts.GetLeaders()), nil
		}
	}
	return 0, nil
}

// awaitResignations polls the number of buckets whose leaders have yet to resign, until it is 0.
func awaitResignations(ctx context.Context, inv *command.Invocation, countYielding func() (uint64, error)) error {
	pending, err := countYielding()
	if err != nil {
		return err
	}
	if pending > 0 && !inv.WantsJSON() {
		inv.Notice("waiting for the leader of %s to resign", plural.Count(pending, "bucket"))
	}

	for pending > 0 {
		if platform.Sleep(ctx, resignationPoll) != nil {
			return pendingResignations(pending)
		}

		n, err := countYielding()
		if err != nil && ctx.Err() != nil {
			return pendingResignations(pending)
		}
		if err != nil {
			return err
		}
		pending = n
	}
	return nil
}

func pendingResignations(buckets uint64) error {
	return &catalog.Error{Code: catalog.ErrUnavailable, Message: fmt.Sprintf(
		"the leader of %s has not resigned yet; the request stays in effect, and a leader that cannot be reached "+
			"is replaced when its lease expires; repeat the command with a longer --timeout",
		plural.Count(buckets, "bucket"))}
}
