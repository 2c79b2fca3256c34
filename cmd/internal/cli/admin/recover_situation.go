package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/internal/protocol/health"
)

// situation is what a cluster needs from a recovery.
type situation string

const (
	// The operator must act first.
	noResponse situation = "no_response"
	noQuorum   situation = "no_quorum"
	// The command can do the rest.
	awaitsRestore situation = "awaits_restore"
	rolledBack    situation = "rolled_back"
	// The nodes work. Only tablet servers and buckets may need a recovery.
	hasQuorum situation = "has_quorum"
)

// diagnosis is a situation, with lines of text that describe the operator's next steps, if there are any.
type diagnosis struct {
	situation situation
	lines     []string
}

func (d diagnosis) needsOperator() bool { return d.situation == noResponse || d.situation == noQuorum }

// assess derives the situation from the response to a request with QueryMembers, which is nil if no
// node has responded. lostGroup is the Raft group of the sources that the operator has specified, or "".
func assess(st *pb.StatusResponse, lostGroup string) diagnosis {
	if st == nil {
		return diagnosis{noResponse, slices.Concat([]string{
			"No node responded. Check --endpoints, and start the nodes that have their data directories.",
			"If no majority starts, create a new cluster from what has survived:",
		}, rebuildSteps(lostGroup, ""))}
	}

	voters, reachable := health.CountReachableVoters(st)
	counted := fmt.Sprintf("%d of %d voters are reachable", reachable, voters)
	var outage []string
	switch {
	case 2*reachable <= voters:
		outage = []string{
			fmt.Sprintf("%s, but a quorum requires %d. The cluster cannot accept writes.", counted, voters/2+1),
			fmt.Sprintf("If enough of %s can be restarted with their data directories, restart them. No data is lost, "+
				"and no other steps are needed.", strings.Join(unreachableMembers(st), ", ")),
		}
	case !health.HasWorkingQuorum(st):
		outage = []string{
			fmt.Sprintf("%s, but %s cannot write to disk. The cluster cannot accept writes.", counted,
				strings.Join(unwritableMembers(st), ", ")),
			"Free or repair those disks, or restart the unreachable members with their data directories. No data is lost.",
		}
	case st.GetHeader().GetLeader().GetNodeId() == "":
		outage = []string{
			counted + ", which is a quorum, but there is no leader. If this lasts longer than a minute, " +
				"run 'stave cluster status' to see what prevents an election.",
			"If it shows no cause, restart the unreachable members with their data directories: " +
				"a member removal may have been interrupted.",
		}
	case st.GetCluster().GetAwaitsRestore():
		return diagnosis{awaitsRestore, nil}
	case st.GetCluster().GetRollback() != nil:
		return diagnosis{rolledBack, nil}
	default:
		return diagnosis{hasQuorum, slices.Concat([]string{counted + ", which is a quorum."}, repairSteps(st))}
	}

	return diagnosis{noQuorum, slices.Concat(
		outage,
		[]string{"If that does not help, or they are permanently lost, create a new cluster from what has survived:"},
		rebuildSteps(cmp.Or(lostGroup, groupOf(st)), st.GetBackup().GetLocation()),
	)}
}

// rebuildSteps returns the steps that replace a Raft group. Its ID and backup destination are empty if they are unknown.
func rebuildSteps(group, backups string) []string {
	backupFlag := "the same --backup-to"
	if backups != "" {
		backupFlag = "--backup-to '" + backups + "'"
	}
	adoption := health.AdoptStep(cmp.Or(group, "the RAFT GROUP that 'stave recover DIR --dry-run' prints"))

	return []string{
		"  1. Stop the remaining nodes, and move their data directories aside. Keep each one, even if it no longer starts.",
		"     A node's data directory is the one that contains raft/. Leave the directories of tablet servers in place.",
		"  2. Start all nodes with empty directories, --await-restore, and " + backupFlag + ".",
		"     On one of them, run: stave cluster create NEW_DIR",
		"     If there are tablet servers, " + adoption + ".",
		"  3. Run: stave recover DIR...",
		"     Each DIR is a directory from step 1. From another host, copy the result of",
		"     'stave snapshot save FILE --data-dir DIR' instead. With TLS, set --certs-dir to a node's certificates.",
		"     If no directory has survived, omit DIR to restore the latest backup.",
		"     If tablet servers have lost their disks, add --lost ID,...",
	}
}

// repairSteps returns the steps for a cluster that has a quorum.
func repairSteps(st *pb.StatusResponse) (steps []string) {
	counts := st.GetCounts()
	for _, id := range unreachableMembers(st) {
		replace := shellquote.Stave("replace", id)
		steps = append(steps, fmt.Sprintf("Start node %s. If its data directory is lost, run: %s", id, replace))
		if counts.GetServers() > 0 {
			replace = replace.Flag("server", "ID")
			steps = append(steps, "If its machine also runs a tablet server, run instead: "+replace.String())
		}
	}

	if counts.GetExpiredServers() > 0 {
		steps = append(steps, "Start the tablet servers that 'stave tablet list' shows as expired. "+
			"If one has lost its disk, run: stave replace --server ID")
	}
	if counts.GetLeaderlessBuckets() > 0 {
		steps = append(steps, fmt.Sprintf("there is no leader for %s; 'stave bucket list --leaderless' says why. If the "+
			"servers that they wait for have lost their disks, run: stave recover --lost ID,...",
			plural.Count(counts.GetLeaderlessBuckets(), "bucket")))
	}

	if len(steps) == 0 {
		return []string{"There is nothing to recover."}
	}
	return steps
}

// groupOf returns the Raft group ID in a status, or "" if the node has no state yet.
func groupOf(st *pb.StatusResponse) string {
	return cmp.Or(st.GetCluster().GetGroupId(), st.GetCluster().GetClusterId())
}

func unreachableMembers(st *pb.StatusResponse) (ids []string) {
	for _, m := range st.GetMembers() {
		if !m.GetReachable() {
			ids = append(ids, m.GetMember().GetNodeId())
		}
	}
	return ids
}

func unwritableMembers(st *pb.StatusResponse) (ids []string) {
	for _, m := range st.GetMembers() {
		if slices.ContainsFunc(m.GetConditions(), health.PreventsWrites) {
			ids = append(ids, m.GetMember().GetNodeId())
		}
	}
	return ids
}
