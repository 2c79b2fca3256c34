package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/wire"
)

// recovery is the JSON of the instructions for a cluster, based on the answers of its members.
type recovery struct {
	// Voters counts all voters, Answer the voters that answer. Lost says that these are no
	// majority.
	Voters int  `json:"voters"`
	Answer int  `json:"answer"`
	Lost   bool `json:"majority_lost"`
	// Best is the member with the most complete log. Missing describes the writes that it may lack.
	Best    string             `json:"best,omitempty"`
	Missing string             `json:"may_be_missing,omitempty"`
	Steps   []string           `json:"steps"`
	Members []wire.JSONMessage `json:"members"`
}

func (a *app) recoverCommand() *cobra.Command {
	return noun("recover", "Find out what to do when members are lost", a.verb(&cobra.Command{
		Use: "plan", Short: "Tell what is left of a cluster, and the commands that help",
		Long: `Tell which members answer, which of them has most of the log, what may be missing there,
and the commands that bring the cluster back. It asks one node, which asks the others, and
changes nothing. Name a node that is left with --endpoints.`,
		Example: "  stave recover plan --endpoints 10.0.0.3:7401",
	}, func(ctx context.Context, s *connection, _ []string) error {
		r, err := s.cluster.Status(ctx, &pb.StatusRequest{QueryMembers: true})
		if err != nil {
			return err
		}
		if hasCondition(r, "REMOVED") {
			return local("node %s was removed from the cluster and does not know what is left of it: name another one with --endpoints", r.GetNodeId())
		}
		p := planRecovery(r)
		g := newGrid("NODE", "ROLE", "ANSWERS", "LOG TERM", "LOG INDEX", "HEARD OF A LEADER")
		for _, m := range r.GetMembers() {
			heard := "-"
			if m.LastContactMs != nil {
				heard = millis(int64(m.GetLastContactMs())).Round(time.Second).String() + " ago"
			}
			g.add(m.GetMember().GetNodeId(), enumText(m.GetRole(), "unknown"), m.GetReachable(), orDash(m.LogTerm), orDash(m.LogIndex), heard)
		}
		if err := a.show(p, g); err != nil || a.json() {
			return err
		}
		return a.print("\n" + strings.Join(p.Steps, "\n") + "\n")
	}))
}

// planRecovery returns the instructions for a status that has the answers of the members.
func planRecovery(st *pb.StatusResponse) recovery {
	members := st.GetMembers()
	var p recovery
	var silent []string
	for _, m := range members {
		p.Members = append(p.Members, wire.JSONMessage{Message: m})
		if m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER {
			p.Voters++
			if m.GetReachable() {
				p.Answer++
			}
		}
		if !m.GetReachable() {
			silent = append(silent, m.GetMember().GetNodeId())
		}
	}
	counted := fmt.Sprintf("%d of %d voters answer", p.Answer, p.Voters)
	p.Lost = 2*p.Answer <= p.Voters
	switch {
	case p.Lost:
		p.Steps = []string{
			fmt.Sprintf("%s, and a majority is %d: nothing can be written.", counted, p.Voters/2+1),
			fmt.Sprintf("If enough of %s come back with their directories, start them and do nothing else: then nothing is lost.", strings.Join(silent, ", ")),
		}
	case st.GetHeader().GetLeader().GetNodeId() == "":
		p.Steps = []string{
			counted + ", which is a majority, but there is no leader. If that lasts for more than a minute, 'stave cluster status' shows what keeps them from electing one.",
			"If nothing does, start those that do not answer, with their directories: the removal of a member may have been cut off.",
		}
	case len(silent) == 0:
		p.Steps = []string{counted + ": there is nothing to recover."}
		return p
	default:
		p.Steps = []string{counted + ", which is a majority: nothing is lost. If a member is permanently lost, take its vote and add another node:"}
		for _, id := range silent {
			p.Steps = append(p.Steps, "  stave cluster remove "+id)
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
	p.Missing = "writes that were acknowledged by others and had not reached " + p.Best
	p.Steps = append(p.Steps,
		fmt.Sprintf("If that does not help, or they are permanently lost, %s has most of what is left. There may be missing: %s.", p.Best, p.Missing),
		"  1. Stop every member that is left, so that none goes on alongside the new cluster.",
		fmt.Sprintf("  2. On the machine of %s, with its --data-dir as DIR: stave snapshot save left.stave --data-dir DIR", p.Best),
		"  3. Start a new cluster, with empty directories and --await-restore, so that no program writes to it yet.",
		"  4. With the certificate of one of its nodes in --certs-dir: stave snapshot restore left.stave --yes")
	if s := st.GetCluster().GetMemberSettings(); s.GetVoters() > 0 {
		p.Steps = append(p.Steps, fmt.Sprintf("  5. stave cluster settings --voters %d --remove-after %s", s.GetVoters(), removeAfter(s)))
	}
	return p
}
