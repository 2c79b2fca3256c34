package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/bytesize"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/internal/protocol/health"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// ClusterCommand returns 'stave cluster'.
func ClusterCommand(inv *command.Invocation) *cobra.Command {
	return command.Group(
		"cluster",
		"Show the status, add and remove members, and change settings",
		clusterStatus(inv),
		clusterAdd(inv),
		clusterPromote(inv),
		clusterRemove(inv),
		clusterTransfer(inv),
		clusterLimits(inv),
		clusterSettings(inv),
		clusterFinalize(inv),
		clusterResize(inv),
		clusterCreate(inv),
	)
}

func clusterStatus(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "status", Short: "Show the health, members, write times, busiest accounts and quota",
		Annotations: command.ReadsCluster(),
		Long: `Show the cluster status as seen by the responding node. Unlike other reads, this one is
stale unless --consistency is set, so it also works when there is no leader. The output shows the
verdict of 'stave health' and any problems, then the members, the recent writes and the details.

A write waits in the leader's queue, is replicated to the disks of a quorum, and is applied. If
"disk sync" is about half of the replication time or more, the disks are the limit: they are slow,
or busy with many bytes. WORK is an account's share of the cost of all writes. An account is a
principal, or a client's host if TLS is off.

If the responding node cannot reach the leader and a majority of the voters, the command tries
the other endpoints. If none of them can either, the output starts with a warning, and the
"majority" field of the JSON output is false. To get the view of one node, specify only its
endpoint. The exit code does not depend on the cluster's health; see 'stave health'.

The responding node queries every member and waits for one second, or for half of what remains
of --timeout if that is less. REACHABLE shows whether the member responded, and APPLIED shows
its latest revision. The limits apply to databases that do not set their own. Lines labeled
"next" describe what the leader will do about unreachable members, or why it will not act, and
the next step of an upgrade.`,
		Example: "  stave cluster status --consistency linearizable",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		read := inv.ReadConsistency()
		if inv.HasConsistency() && read == nil {
			read = command.Linearizable()
		}
		resp, err := majorityStatus(ctx, inv, conn, read)
		if err != nil {
			return err
		}
		return showStatus(inv, resp)
	})
}

func showStatus(inv *command.Invocation, r *pb.StatusResponse) error {
	if inv.WantsJSON() {
		return inv.Show(r, nil)
	}

	var sections []string
	for _, g := range [][]*command.Grid{statusVerdict(r), {memberGrid(r)}, statusLoad(r), {statusFacts(r)}} {
		var b strings.Builder
		for _, part := range g {
			if err := part.Write(&b); err != nil {
				return err
			}
		}
		if b.Len() > 0 {
			sections = append(sections, b.String())
		}
	}
	return inv.Print(strings.Join(sections, "\n"))
}

// statusVerdict returns the verdict of 'stave health', followed by the reasons for it.
func statusVerdict(r *pb.StatusResponse) []*command.Grid {
	warning := command.NewGrid()
	verdict := command.NewGrid()
	reasons := command.NewGrid()
	if text := health.MinorityWarning(r); text != "" {
		warning.Add("warning", healthcode.NoLeader+": "+text)
	}

	if r.GetVerdict() != nil {
		report := newHealthReport(r)
		if report.Healthy {
			verdict.Add("healthy: " + r.GetVerdict().GetSummary())
		} else {
			verdict.Add("unhealthy: " + r.GetVerdict().GetSummary())
		}

		// The other findings about a node are conditions, which follow.
		for _, p := range report.Problems {
			if p.Node == "" || p.Code == healthcode.Unreachable {
				reasons.Add("problem", describeFinding(p))
			}
		}
		for _, advice := range report.Advice {
			if advice.Node == "" {
				reasons.Add("advice", describeFinding(advice))
			}
		}
	}

	for _, condition := range conditionsOf(r) {
		reasons.Add("condition", condition)
	}

	for _, next := range r.GetPlannedActions() {
		reasons.Add("next", next)
	}
	return []*command.Grid{warning, verdict, reasons}
}

// statusFacts returns the contents and settings of the cluster, followed by its internal counters.
func statusFacts(r *pb.StatusResponse) *command.Grid {
	h := r.GetHeader()
	c := r.GetCluster()
	n := r.GetCounts()
	facts := command.NewGrid()
	facts.Add("counts",
		fmt.Sprintf("%s, %s, %s, %s, %s, %s, %d unassigned", plural.Count(n.GetDatabases(), "database"),
			plural.Count(n.GetTables(), "table"), plural.Count(n.GetPartitions(), "partition"), plural.Count(n.GetKeys(), "key"),
			plural.Count(n.GetServers(), "tablet server"), plural.Count(n.GetClients(), "client"), n.GetUnassigned()))
	if n.GetServers()+n.GetLeaderlessBuckets() > 0 {
		facts.Add("buckets", fmt.Sprintf("%d leaderless, %d under-replicated, %d below the minimum ISR",
			n.GetLeaderlessBuckets(), n.GetUnderReplicatedBuckets(), n.GetBelowMinIsrBuckets()))
		facts.Add("tablet servers", fmt.Sprintf("%d of %d expired", n.GetExpiredServers(), n.GetServers()))
	}
	if n.GetZnodes() > 0 {
		facts.Add("zookeeper",
			fmt.Sprintf("%s, %s, %s", plural.Count(n.GetZnodes(), "znode"), plural.Count(n.GetZookeeperSessions(), "session"),
				usageText(r.GetZnodeUsage())))
	}
	if r.GetZookeeperImporting() {
		facts.Add("zookeeper import", "in progress; ZooKeeper clients are not served until the cut-over")
	}

	facts.Add("quota", usageText(r.GetUsage()))
	for _, u := range r.GetDatabaseUsage()[:min(len(r.GetDatabaseUsage()), 10)] {
		facts.Add("usage", u.GetDatabase()+": "+usageText(u))
	}

	facts.Add("limits", limitsText(c.GetLimits()))
	facts.Add("settings", settingsText(c.GetMemberSettings()))
	facts.Add("cluster", c.GetClusterId())
	if c.GetGroupId() != c.GetClusterId() {
		facts.Add("raft group", c.GetGroupId())
	}
	facts.Add("incarnation", command.IncarnationOf(r))
	facts.Add("revision", h.GetRevision())
	facts.Add("leader", h.GetLeader().GetNodeId())
	facts.Add("term", c.GetTerm())
	facts.Add("feature level", c.GetFeatureLevel())
	facts.Add("served by", fmt.Sprintf("%s (log applied up to index %d of %d)", r.GetNodeId(), r.GetAppliedIndex(),
		r.GetCommitIndex()))
	if h != nil && h.AgeMs != nil {
		facts.Add("age", fmt.Sprintf("%d ms", h.GetAgeMs()))
	}
	return facts
}

func memberGrid(r *pb.StatusResponse) *command.Grid {
	g := command.NewGrid("NODE", "ROLE", "LEADER", "REACHABLE", "APPLIED", "RAFT", "API", "HTTP", "LEVEL", "BUILD")
	for _, s := range r.GetMembers() {
		m := s.GetMember()
		g.Add(m.GetNodeId(), command.EnumText(s.GetRole(), "unknown"), s.GetLeader(), command.OrDash(s.Reachable),
			command.OrDash(s.AppliedRevision), m.GetRaftAddress(), m.GetApiAddress(), m.GetHttpAddress(), m.GetFeatureLevel(),
			m.GetBuild())
	}
	return g
}

func usageText(u *pb.Usage) string {
	used := u.GetUsedBytes()
	quota := u.GetQuotaBytes()
	if quota == 0 {
		return bytesize.Format(int64(used))
	}
	return fmt.Sprintf("%s of %s (%d%%)", bytesize.Format(int64(used)), bytesize.Format(int64(quota)), 100*used/quota)
}

// conditionsOf returns the distinct findings that the nodes report, each after the nodes that it concerns.
func conditionsOf(v *pb.StatusResponse) []string {
	var order []string
	nodes := map[string][]string{}
	for _, f := range v.GetVerdict().GetFindings() {
		if f.GetNodeId() == "" || f.GetCode() == healthcode.Unreachable {
			continue
		}

		c := f.GetCode() + ": " + f.GetMessage()
		if nodes[c] == nil {
			order = append(order, c)
		}
		if !slices.Contains(nodes[c], f.GetNodeId()) {
			nodes[c] = append(nodes[c], f.GetNodeId())
		}
	}

	for i, c := range order {
		order[i] = strings.Join(nodes[c], ", ") + ": " + c
	}
	return order
}

// showChange prints the cluster status after a membership change. If the change had no effect, it
// also prints a notice. The notice is omitted from JSON output, which has a "changed" field
// instead.
func showChange(inv *command.Invocation, already string, r *pb.StatusResponse) error {
	unchanged := r.Changed != nil && !r.GetChanged()
	if unchanged && !inv.WantsJSON() {
		inv.Notice("nothing changed: %s", already)
	}
	return showStatus(inv, r)
}

func limitsText(l *pb.Limits) string {
	text := func(set, def uint32) string {
		if set == 0 {
			return fmt.Sprintf("%d (default)", def)
		}
		return fmt.Sprint(set)
	}
	d := catalog.DefaultLimits()
	rate := bytesize.Format(int64(cmp.Or(l.GetReshardRate(), d.ReshardRate))) + "/s"
	if l.GetReshardRate() == 0 {
		rate += " (default)"
	}
	return fmt.Sprintf("buckets %s, partitions per table %s, replicas per command %s, reshard rate %s",
		text(l.GetBuckets(), d.Buckets), text(l.GetPartitions(), d.Partitions), text(l.GetReplicas(), d.Replicas), rate)
}

func clusterAdd(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "add ID=HOST:PORT", Short: "Add a node as a non-voting member",
		Long: `Add a node as a non-voting member. The node must already be running with an empty data
directory. HOST:PORT is its Raft address. The node replicates the log, but does not vote
until it is promoted. A node that is listed in its own --initial-cluster promotes itself.`,
		Example: "  stave cluster add n4=10.0.0.4:7601",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if _, err := parseMemberArgs(args, false); err != nil {
			return err
		}
		id, addr, _ := strings.Cut(args[0], "=")
		r, err := conn.Cluster.AddMember(ctx, &pb.AddMemberRequest{NodeId: id, RaftAddress: addr})
		if err != nil {
			return err
		}

		if r.GetChanged() && !inv.WantsJSON() {
			inv.Notice("node %s was added as a non-voting member: unless it has --join or is in its own --initial-cluster, "+
				"run %s once it has caught up", id, shellquote.Stave("cluster promote", id).Inline())
			return showSettledStatus(ctx, inv, conn) // the new member takes a moment to respond
		}
		return showChange(inv, fmt.Sprintf("node %s is already a member at %s; "+
			"if its data directory was wiped, run %s", id, addr, shellquote.Stave("replace", id).Inline()), r)
	})
}

func clusterPromote(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "promote ID", Short: "Promote a member to a voter once it has caught up",
		Example: "  stave cluster promote n4",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		r, err := conn.Cluster.PromoteMember(ctx, &pb.PromoteMemberRequest{NodeId: args[0]})
		if err != nil {
			return err
		}
		return showChange(inv, "node "+args[0]+" is already a voter", r)
	})
}

// remindOfKey follows the removal of a member.
func remindOfKey(inv *command.Invocation, conn *command.Connection, node string) {
	if conn.Secured {
		inv.Warn("note: the key of %s is not revoked for a day, or at all if other nodes share its certificate; "+
			"if it may be stolen, replace the CA", node)
	}
}

// remindOfLostKeys accompanies a replacement, after which the old certificates may still name current members.
func remindOfLostKeys(inv *command.Invocation, conn *command.Connection) {
	if conn.Secured {
		inv.Warn("note: a lost node's key is only revoked if no member uses it; " +
			"otherwise erase the old disk, or replace the CA")
	}
}

func clusterFinalize(inv *command.Invocation) *cobra.Command {
	var yes, force bool
	c := inv.Subcommand(&cobra.Command{
		Use: "finalize", Short: "Complete an upgrade, after which it cannot be rolled back",
		Long: `Raise the cluster's feature level, which enables the features of the new version. Every
member must be running that version. Afterward, versions with a lower level no longer start.`,
		Example: "  stave cluster finalize --yes",
		PreRunE: func(c *cobra.Command, _ []string) error {
			return inv.Confirm(c.Context(), yes, "A finalized upgrade cannot be rolled back.")
		},
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		r, err := conn.Cluster.FinalizeUpgrade(ctx, &pb.FinalizeUpgradeRequest{Force: force})
		if err != nil {
			return err
		}

		if r.GetChanged() && !inv.WantsJSON() {
			inv.Notice("the upgrade is finalized: the cluster is at feature level %d", r.GetCluster().GetFeatureLevel())
		}
		return showChange(inv, fmt.Sprint("the cluster is already at feature level ", r.GetCluster().GetFeatureLevel()), r)
	})

	c.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	c.Flags().BoolVar(&force, "force", false, "lock out the applications for which health reports MISSING_GRANT")
	return c
}

func clusterTransfer(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "transfer [ID]", Short: "Transfer leadership to a voter (by default, the most up-to-date one)",
		Example: "  stave cluster transfer n2",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		id := command.OptionalArg(args)
		done, err := conn.Cluster.TransferLeadership(ctx, &pb.TransferLeadershipRequest{NodeId: id})
		if err != nil {
			return err
		}
		// The response arrives before the new leader is known. A linearizable read waits for the
		// election.
		r, err := conn.Cluster.Status(ctx, &pb.StatusRequest{Consistency: command.Linearizable(), QueryMembers: true})
		if err != nil {
			return err
		}
		r.Changed = done.Changed
		return showChange(inv, "node "+id+" is already the leader", r)
	})
}

func clusterLimits(inv *command.Invocation) *cobra.Command {
	var change catalog.SetLimits
	c := inv.Subcommand(&cobra.Command{
		Use: "limits", Short: "Set limits for the cluster or a database",
		Long: "Set limits for the cluster or for one database. Database limits override cluster limits.\nLimits that " +
			"are not specified are left unchanged. The value 0 resets a limit to its default.",
		Example: "  stave cluster limits --partitions 1000000 --database shop\n  stave cluster limits --quota-bytes 0",
		PreRun:  func(c *cobra.Command, _ []string) { change.Reset = limitsToReset(c) },
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		if change.Limits == (catalog.Limits{}) && len(change.Reset) == 0 {
			return command.Usagef("nothing to change: set --buckets, --partitions, --replicas, --quota-bytes, " +
				"--znode-quota-bytes or --reshard-rate; 'stave cluster status' shows the limits")
		}
		resp, err := conn.Cluster.SetLimits(ctx, &pb.SetLimitsRequest{
			Database: change.Database, Limits: wire.LimitsToProto(change.Limits), Reset_: change.Reset,
		})
		if err != nil {
			return err
		}
		return inv.ShowResult(resp)
	})

	for _, limit := range state.LimitTable() {
		if limit.Count != nil {
			c.Flags().Uint32Var(limit.Count(&change.Limits), limit.Flag, 0, limit.Help)
		} else {
			command.SizeFlag(c.Flags(), limit.Size(&change.Limits), limit.Flag, limit.Help)
		}
	}
	c.Flags().StringVar(&change.Database, "database", "", "apply the limits to this database only")
	return c
}

// limitsToReset returns the API names of the limits that the command line sets to 0.
func limitsToReset(c *cobra.Command) (names []string) {
	for _, limit := range state.LimitTable() {
		if f := c.Flag(limit.Flag); f.Changed && f.Value.String() == "0" {
			names = append(names, limit.Name)
		}
	}
	return names
}

// removeAfter returns the effective value of the remove-after setting.
func removeAfter(s *pb.MemberSettings) time.Duration {
	return command.Millis(cmp.Or(s.GetRemoveAfterMs(), int64(catalog.DefaultRemoveAfter)))
}

func settingsText(s *pb.MemberSettings) string {
	if s.GetVoters() == 0 {
		return "unreachable voters are not removed (default)"
	}
	return fmt.Sprintf("a voter is removed after being unreachable for %s if %d other voters are reachable",
		removeAfter(s), s.GetVoters())
}

func clusterSettings(inv *command.Invocation) *cobra.Command {
	var r pb.SetMemberSettingsRequest
	var after *time.Duration
	c := inv.Subcommand(&cobra.Command{
		Use: "settings", Short: "Configure automatic removal of unreachable voters",
		Long: `Configure automatic removal of unreachable voters. The leader removes a voter once it has
been unreachable for the time set by --remove-after, provided that enough other voters are
reachable. --voters sets that number, which is normally reached when a new node has replaced
the lost one. If it is less than the cluster size, a lost voter is removed even without a
replacement. Settings that are not specified are left unchanged.`,
		Example: "  stave cluster settings --voters 3 --remove-after 10m",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		if after != nil {
			r.RemoveAfterMs = proto.Int64(after.Milliseconds())
		}
		if r.Voters == nil && r.RemoveAfterMs == nil {
			return command.Usagef("nothing to change: specify --voters or --remove-after")
		}
		resp, err := conn.Cluster.SetMemberSettings(ctx, &r)
		if err != nil {
			return err
		}
		return inv.ShowResult(resp)
	})

	f := c.Flags()
	command.OptionalFlag(f, f.Uint32Var, &r.Voters, "voters", 0,
		"number of other voters that must be reachable, usually the cluster size (0 disables removal)")
	command.OptionalFlag(f, f.DurationVar, &after, "remove-after", 10*time.Minute,
		"time a voter must be unreachable before it is removed, from 10s to 720h")
	return c
}
