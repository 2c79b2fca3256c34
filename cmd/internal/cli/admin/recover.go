package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/health"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// recovery is the JSON output of 'stave recover plan'.
type recovery struct {
	Voters int `json:"voters"`
	// Reachable is the number of voters that responded.
	Reachable int `json:"reachable"`
	// Lost reports whether the cluster has lost its quorum.
	Lost bool `json:"majority_lost"`
	// Best is the member with the most complete log.
	Best string `json:"best,omitempty"`
	// Backup is the name of the latest backup, if it has writes that Best has not applied.
	Backup string `json:"backup,omitempty"`
	// Missing describes the writes that Best may not have.
	Missing string             `json:"may_be_missing,omitempty"`
	Steps   []string           `json:"steps"`
	Members []wire.JSONMessage `json:"members"`
}

// RecoverCommand returns 'stave recover'.
func RecoverCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("recover", "Recover from the loss of cluster members", recoverPlan(inv), recoverDrill(inv))
}

func recoverPlan(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "plan", Short: "Show the surviving members and the steps to recover the cluster",
		Long: `Show which members are reachable, which one has the most up-to-date log, which writes it may
be missing, whether a backup is newer, and the commands to recover the cluster. This command makes no changes.
It contacts one node, which queries the others and lists its backup destination, so set --endpoints to a surviving node.
If no node responds, it prints how to recover from the data directories, and fails.`,
		Example: "  stave recover plan --endpoints 10.0.0.3:7401",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		r, err := conn.Cluster.Status(ctx, &pb.StatusRequest{QueryMembers: true, QueryBackups: true})
		if err != nil && command.ExitCode(command.APIError(err)) == command.ExitUnavailable {
			return showPlanWithoutNodes(inv, err)
		}
		if err != nil {
			return err
		}
		if command.HasCondition(r, "REMOVED") {
			return command.Localf("node %s was removed from the cluster and does not know its current state: "+
				"specify another node with --endpoints", r.GetNodeId())
		}

		p := planRecovery(r)
		g := command.NewGrid("NODE", "ROLE", "REACHABLE", "LOG TERM", "LOG INDEX", "LAST LEADER CONTACT")
		for _, m := range r.GetMembers() {
			lastContact := "-"
			if m.LastContactMs != nil {
				lastContact = command.Millis(int64(m.GetLastContactMs())).Round(time.Second).String() + " ago"
			}
			g.Add(m.GetMember().GetNodeId(), command.EnumText(m.GetRole(), "unknown"), m.GetReachable(),
				command.OrDash(m.LogTerm), command.OrDash(m.LogIndex), lastContact)
		}

		if err := inv.Show(p, g); err != nil {
			return err
		}
		if inv.WantsJSON() {
			return nil
		}
		return inv.Print("\n" + strings.Join(p.Steps, "\n") + "\n")
	})
}

// showPlanWithoutNodes prints the steps for a cluster that did not respond, and returns the error of the query.
func showPlanWithoutNodes(inv *command.Invocation, queryErr error) error {
	if inv.WantsJSON() {
		return queryErr
	}

	steps := []string{
		"No node responded. Check --endpoints, and start the nodes that have their data directories.",
		"If no majority starts, recover from the data directories, or from a backup if 'stave snapshot list' shows a " +
			"higher revision or no directory can be read:",
	}
	steps = append(steps, rebuildSteps("each node", "left.stave")...)
	steps = append(steps, tabletSteps("")...)
	if err := inv.Print(strings.Join(steps, "\n") + "\n"); err != nil {
		return err
	}
	return queryErr
}

// rebuildSteps returns the steps that replace a cluster. They compare all directories, because the log of a node that
// does not respond or no longer starts can be the most recent one.
func rebuildSteps(nodes, source string) []string {
	return []string{
		"  1. Stop all surviving members, so that none keeps running alongside the new cluster.",
		"  2. On the host of " + nodes + " that still has its data directory DIR, even if it no longer starts, run:",
		"     stave snapshot save left.stave --data-dir DIR",
		"     Keep the file with the highest LOG TERM, and among those, the highest LOG INDEX.",
		"  3. Start a new cluster with empty data directories and --await-restore, which keeps clients from writing to it.",
		"     With --require-existing, also run on one of its nodes: stave cluster create DIR",
		"  4. With --certs-dir set to a node certificate of the new cluster, run: stave snapshot restore " + source + " --yes",
	}
}

// groupOf returns the Raft group ID in a status, or "" if the node has no state yet.
func groupOf(st *pb.StatusResponse) string {
	return cmp.Or(st.GetCluster().GetGroupId(), st.GetCluster().GetClusterId())
}

// tabletSteps returns the steps that bring the rows of a lost Raft group back. Its ID is empty if it is unknown.
func tabletSteps(group string) []string {
	return []string{
		"If the cluster has tablet servers, keep their directories, and " +
			health.AdoptStep(cmp.Or(group, "the ID that step 4 prints")) + ".",
		"If tablet servers were lost too, start their replacements, and then run: stave machine recover --lost ID,...",
	}
}

// planRecovery derives recovery steps from a status response. The request must have set
// QueryMembers and QueryBackups.
func planRecovery(st *pb.StatusResponse) recovery {
	members := st.GetMembers()
	var p recovery
	p.Voters, p.Reachable = health.CountReachableVoters(st)
	var unreachable, unwritable []string
	for _, m := range members {
		p.Members = append(p.Members, wire.JSONMessage{Message: m})
		if !m.GetReachable() {
			unreachable = append(unreachable, m.GetMember().GetNodeId())
		}
		if slices.ContainsFunc(m.GetConditions(), health.PreventsWrites) {
			unwritable = append(unwritable, m.GetMember().GetNodeId())
		}
	}

	hasTabletServers := st.GetCounts().GetServers() > 0
	counted := fmt.Sprintf("%d of %d voters are reachable", p.Reachable, p.Voters)
	p.Lost = 2*p.Reachable <= p.Voters
	switch {
	case p.Lost:
		p.Steps = []string{
			fmt.Sprintf("%s, but a quorum requires %d. The cluster cannot accept writes.", counted, p.Voters/2+1),
			fmt.Sprintf("If enough of %s can be restarted with their data directories, restart them. No data is lost, "+
				"and no other steps are needed.", strings.Join(unreachable, ", ")),
		}
	case !health.HasWorkingQuorum(st):
		p.Steps = []string{
			fmt.Sprintf("%s, but %s cannot write to disk. The cluster cannot accept writes.", counted,
				strings.Join(unwritable, ", ")),
			"Free or repair those disks, or restart the unreachable members with their data directories. No data is lost.",
		}
	case st.GetHeader().GetLeader().GetNodeId() == "":
		p.Steps = []string{
			counted + ", which is a quorum, but there is no leader. If this lasts longer than a minute, " +
				"run 'stave cluster status' to see what prevents an election.",
			"If it shows no cause, restart the unreachable members with their data directories: " +
				"a member removal may have been interrupted.",
		}
	case len(unreachable) == 0:
		p.Steps = []string{counted + ". There is nothing to recover."}
		return p
	default:
		p.Steps = []string{
			counted + ", which is a quorum, so no data is lost. If a member is permanently lost, remove it and add a new node:",
		}
		for _, id := range unreachable {
			p.Steps = append(p.Steps, "  stave cluster remove "+id)
		}
		if hasTabletServers {
			p.Steps = append(p.Steps, "If its machine also ran a tablet server, run 'stave machine replace' instead.")
		}
		return p
	}

	best := slices.MaxFunc(members, func(a, b *pb.MemberStatus) int {
		return cmp.Or(cmp.Compare(a.GetLogTerm(), b.GetLogTerm()), cmp.Compare(a.GetLogIndex(), b.GetLogIndex()))
	})
	if !best.GetReachable() {
		return p
	}

	p.Best = best.GetMember().GetNodeId()
	p.Missing = "writes that other members acknowledged but had not replicated to " + p.Best
	source, advice := p.chooseSource(st, best)
	if p.Backup != "" {
		source += " --or-newer left.stave"
	}
	p.Steps = append(p.Steps, advice...)
	p.Steps = append(p.Steps, rebuildSteps(p.Best+", and of each other node", source)...)
	if s := st.GetCluster().GetMemberSettings(); s.GetVoters() > 0 {
		p.Steps = append(p.Steps,
			fmt.Sprintf("  5. Run: stave cluster settings --voters %d --remove-after %s", s.GetVoters(), removeAfter(s)))
	}
	// A node that has started without a quorum may not have applied the entries that register the tablet servers.
	p.Steps = append(p.Steps, tabletSteps(groupOf(st))...)
	return p
}

// chooseSource returns the file to restore, and the reasons for that choice.
func (p *recovery) chooseSource(st *pb.StatusResponse, best *pb.MemberStatus) (file string, advice []string) {
	const lead = "If that does not help, or they are permanently lost, recover from"
	backup := st.GetBackup()
	if backup.GetRevision() <= best.GetAppliedRevision() {
		return "left.stave", []string{
			fmt.Sprintf("%s %s, which has the most up-to-date log of the reachable members. It may be missing %s.",
				lead, p.Best, p.Missing),
			explainUnusedBackup(st),
		}
	}

	// Only the replay of a log reveals its revision, so the survivor is saved in either case.
	p.Backup = backup.GetName()
	return backupPath(backup), []string{
		fmt.Sprintf("%s the backup %s. It has revision %d, but %s has only applied revision %d. "+
			"It lacks the writes after %s.", lead, p.Backup, backup.GetRevision(), p.Best, best.GetAppliedRevision(),
			timeText(backup.GetCreateTimeMs())),
		fmt.Sprintf("The log of %s may contain more than it has applied, so step 4 restores the more recent of the two.",
			p.Best),
	}
}

func explainUnusedBackup(st *pb.StatusResponse) string {
	const compare = "If 'stave snapshot list' shows a higher revision elsewhere than step 2, restore that backup instead."
	backup := st.GetBackup()
	switch {
	case backup == nil:
		return fmt.Sprintf("Node %s has no backup destination. %s", st.GetNodeId(), compare)
	case backup.GetError() != "":
		return fmt.Sprintf("A backup may be newer, but the backups are unknown: %s. %s", backup.GetError(), compare)
	case backup.GetName() == "":
		return fmt.Sprintf("%s has no backup of this cluster. %s", backup.GetLocation(), compare)
	}
	return fmt.Sprintf("The latest backup in %s has revision %d, and is not newer. %s",
		backup.GetLocation(), backup.GetRevision(), compare)
}

// backupPath returns the path or URL of a backup as a shell argument.
func backupPath(b *pb.BackupStatus) string {
	location, options, hasOptions := strings.Cut(b.GetLocation(), "?")
	path := strings.TrimSuffix(location, "/") + "/" + b.GetName()
	if hasOptions {
		path += "?" + options
	}
	if strings.ContainsAny(path, "?& ") {
		return "'" + path + "'"
	}
	return path
}
