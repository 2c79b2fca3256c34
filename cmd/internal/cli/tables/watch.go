package tables

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// shownChanges is the maximum number of changes printed per command.
const shownChanges = 4

// WatchCommand returns 'stave watch'.
func WatchCommand(inv *command.Invocation) *cobra.Command {
	var from, until string
	var follow bool
	var o client.WatchOptions
	c := &cobra.Command{
		Use: "watch [DB[.T]]", Short: "Watch for changes",
		Long: `Print every change after --from exactly once and in order, with one line per command. You
can watch everything, one database, or one table and its partitions. The watch continues
across leader elections and reconnects until it reaches --until or is interrupted. With
--snapshot, the current rows are printed first, on one line.

With -o json, each line has a list of changes. A key is in after.key_value, or in
before.key_value if it was deleted. Its value is base64, as in 'stave kv get -o json'.

If the database or table does not exist, or the cluster has not reached --from, the command
prints a notice to standard error and waits.

The watch fails with RESTORED if the cluster is restored from a backup or replaced by
another cluster. With --follow-restore, it continues from a snapshot of the new state.`,
		Example: `  stave watch shop.orders
  stave watch --key-prefix config/
  stave watch --from 120 --until 180 -o json`,
		RunE: func(c *cobra.Command, args []string) error {
			if err := parseWatchOptions(&o, args, from, until); err != nil {
				return err
			}

			if !inv.WantsJSON() {
				o.Before = true // table output compares old and new rows to show changed buckets
			}
			return inv.StreamFollowing(c.Context(), follow, func(ctx context.Context, conn *command.Connection) error {
				err := watch(ctx, inv, conn, o)
				for follow && command.IsCode(err, catalog.ErrRestored) {
					inv.Notice("%s: continuing from the current state", command.APIError(err))
					o.From = catalog.Opt[catalog.Revision]{}
					o.Incarnation = catalog.Incarnation{}
					o.Snapshot = true
					err = watch(ctx, inv, conn, o)
				}
				return err
			})
		},
	}

	c.Flags().StringVar(&o.Filter.KeyPrefix, "key-prefix", "", "only watch keys with this prefix")
	c.Flags().StringVar(&from, "from", "",
		"start after this revision, as `REV[@INCARNATION]` (default: the current revision)")
	c.Flags().StringVar(&until, "until", "", "exit after reaching revision `REV`")
	c.Flags().BoolVar(&follow, "follow-restore", false, command.FollowUsage)
	c.Flags().BoolVar(&o.Snapshot, "snapshot", false,
		"print a consistent snapshot first; with --from, only if that revision has been compacted")
	c.Flags().BoolVar(&o.Before, "before", false, "include the previous version of updated rows in JSON output")
	return c
}

func parseWatchOptions(o *client.WatchOptions, args []string, from, until string) error {
	if len(args) == 1 {
		switch {
		case o.Filter.KeyPrefix != "":
			return command.Usagef("--key-prefix %q cannot be combined with %s: keys do not belong to a database",
				o.Filter.KeyPrefix, args[0])
		case args[0] == "":
			return command.Usagef("the name must not be empty: expected DB or DB.T")
		case strings.Contains(args[0], "."):
			o.Filter.Table = args[0]
		default:
			o.Filter.Database = args[0]
		}
	}
	if from != "" {
		rev, inc, err := command.ParsePosition(from)
		if err != nil {
			return command.Usagef("--from: %s", err)
		}
		o.From = catalog.Some(rev)
		o.Incarnation = inc
	}
	if until != "" {
		rev, inc, err := command.ParsePosition(until)
		if err != nil || !inc.IsZero() {
			return command.Usagef("invalid --until %q: must be a revision number", until)
		}
		o.Until = catalog.Some(rev)
	}
	if o.From.Set && o.Until.Set && o.Until.V < o.From.V {
		return command.Usagef("--until %d is before --from %d", o.Until.V, o.From.V)
	}
	return nil
}

// watch prints batches until the watch is closed. An interrupt is not an error.
func watch(ctx context.Context, inv *command.Invocation, conn *command.Connection, o client.WatchOptions) error {
	if err := checkReachable(ctx, inv, conn); err != nil {
		return command.IgnoreInterrupt(ctx, err)
	}
	if !o.Until.Set { // a watch with --until may refer to objects that have since been dropped
		checked := explainWaits(ctx, inv, conn, o)
		if !o.From.Set && !o.Snapshot {
			o.From = checked
		}
	}

	w, err := conn.Watch(ctx, o)
	if err != nil {
		return err
	}
	defer w.Close() //nolint:errcheck // Close only waits for the watch to stop

	for {
		b, err := w.Next(ctx)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return command.IgnoreInterrupt(ctx, err)
		case b.Bookmark():
			continue
		}
		if err := showBatch(inv, &b); err != nil {
			return err
		}
	}
}

// checkReachable returns an error if no node responds within --timeout. Without this check, a
// watch would retry indefinitely.
func checkReachable(ctx context.Context, inv *command.Invocation, conn *command.Connection) error {
	ctx, cancel := inv.WithTimeout(ctx)
	defer cancel()
	_, err := conn.Cluster.Status(ctx, &pb.StatusRequest{
		Consistency: wire.ConsistencyToProto(wire.Consistency{Level: wire.Stale}),
	})
	return err
}

// showBatch prints one batch. A snapshot is printed like a command that created all of its rows.
func showBatch(inv *command.Invocation, b *client.Batch) error {
	event := b.Wire
	if b.Snapshot {
		event = &pb.EventBatch{Revision: uint64(b.Revision), Command: "Snapshot"}
		for _, row := range b.Objects {
			event.Changes = append(event.Changes, &pb.Change{Type: pb.ChangeType_CHANGE_TYPE_CREATED, After: row})
		}
	}

	if !inv.WantsJSON() {
		return inv.Print(eventLine(event) + "\n")
	}

	return inv.Show(event, nil)
}

// eventLine formats one event.
func eventLine(e *pb.EventBatch) string {
	var parts []string
	for i, c := range e.GetChanges() {
		if i == shownChanges {
			parts = append(parts, fmt.Sprintf("and %d more", len(e.GetChanges())-i))
			break
		}
		parts = append(parts, changeText(c))
	}

	when := ""
	if e.GetCommitTimeMs() > 0 {
		when = " " + time.UnixMilli(e.GetCommitTimeMs()).UTC().Format(time.RFC3339)
	}
	return command.OneLine(fmt.Sprintf("%d%s %s: %s", e.GetRevision(), when, e.GetCommand(), strings.Join(parts, "; ")))
}

func changeText(c *pb.Change) string {
	row := c.GetAfter()
	sign := "~"
	switch c.GetType() {
	case pb.ChangeType_CHANGE_TYPE_CREATED:
		sign = "+"
	case pb.ChangeType_CHANGE_TYPE_DELETED:
		row = c.GetBefore()
		sign = "-"
	default:
	}
	return sign + " " + rowText(row) + placementText(c)
}

// shownBuckets is the maximum number of buckets printed per row in an event.
const shownBuckets = 3

// placementText describes the buckets whose state, such as the replica list or leader, was modified
// by change c.
func placementText(c *pb.Change) string {
	before := assignmentOf(c.GetBefore()).GetBuckets()
	after := assignmentOf(c.GetAfter()).GetBuckets()
	if len(before) != len(after) {
		return "" // the row was created, dropped, or assigned replicas for the first time
	}

	var out strings.Builder
	n := 0
	for i, b := range after {
		if proto.Equal(before[i], b) {
			continue
		}

		n++
		if n > shownBuckets {
			continue
		}

		leader := "no leader"
		if b.Leader != nil {
			leader = "leader " + command.IntText(b.GetLeader())
		}

		fmt.Fprintf(&out, ", bucket %d: %s (epoch %d), ISR %v of %v", i, leader, b.GetLeaderEpoch(),
			b.GetIsr(), b.GetReplicas())
	}

	if n > shownBuckets {
		fmt.Fprintf(&out, ", and %s", plural.Count(n-shownBuckets, "more bucket"))
	}
	return out.String()
}

func assignmentOf(o *pb.Object) *pb.Assignment {
	if p := o.GetPartition(); p != nil {
		return p.GetAssignment()
	}
	return o.GetTable().GetAssignment()
}

// serverText formats a tablet server's state, and its tag if the state does not already show it.
func serverText(p *pb.Server) string {
	state := command.ServerState(p)
	if p.GetTag() == pb.ServerTag_SERVER_TAG_UNSPECIFIED || state == command.TagText(p) {
		return state
	}
	return state + ", " + command.TagText(p)
}

// serversText lists the tablet servers that still have replicas to delete.
func serversText(d *pb.DroppedObject) string {
	out := make([]string, len(d.GetPending()))
	for i, p := range d.GetPending() {
		out[i] = command.IntText(p.GetServerId())
	}
	return command.ListText(out)
}

// rowText describes a row with its most important fields.
func rowText(o *pb.Object) string {
	switch r := o.GetRow().(type) {
	case *pb.Object_Cluster:
		return fmt.Sprintf("cluster, term %d led by %s", r.Cluster.GetTerm(), r.Cluster.GetLeader())
	case *pb.Object_Database:
		return "database " + r.Database.GetName()
	case *pb.Object_Table:
		t := r.Table
		return fmt.Sprintf("table %s (id %d, %s, epoch %d)", t.GetPath(), t.GetTableId(),
			plural.Count(t.GetBucketCount(), "bucket"), t.GetLayoutEpoch())
	case *pb.Object_Partition:
		p := r.Partition
		table := cmp.Or(o.GetTablePath(), fmt.Sprint("table ", p.GetTableId()))
		buckets := "- buckets"
		if p.BucketCount != nil {
			buckets = plural.Count(p.GetBucketCount(), "bucket")
		}
		return fmt.Sprintf("partition %s of %s (id %d, %s)", command.SpecText(nil, p), table, p.GetPartitionId(), buckets)
	case *pb.Object_Server:
		return fmt.Sprintf("tablet server %d (%s)", r.Server.GetServerId(), serverText(r.Server))
	case *pb.Object_Member:
		return fmt.Sprintf("node %s at %s", r.Member.GetNodeId(), r.Member.GetApiAddress())
	case *pb.Object_KeyValue:
		return fmt.Sprintf("key %s (version %d)", r.KeyValue.GetKey(), r.KeyValue.GetVersion())
	case *pb.Object_Counter:
		return fmt.Sprintf("counter %s (next %d)", r.Counter.GetName(), r.Counter.GetNext())
	case *pb.Object_Dropped:
		d := r.Dropped
		if d.Bucket != nil {
			return strings.TrimSpace(fmt.Sprintf("replicas moved away from bucket %d of %s %s", d.GetBucket(), d.GetPath(),
				d.GetName())) + ", to be deleted by " + serversText(d)
		}
		return fmt.Sprintf("dropped %s %s", d.GetPath(), d.GetName())
	case *pb.Object_Rebalance:
		v := r.Rebalance
		return fmt.Sprintf("rebalance %s (%s, %s)", v.GetId(), command.RebalanceStatusText(v),
			plural.Count(len(v.GetMoves()), "move"))
	case *pb.Object_Import:
		return fmt.Sprintf("import (%s)", plural.Count(r.Import.GetRows(), "row"))
	}
	return "unknown row"
}
