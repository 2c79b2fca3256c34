package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
)

// recovery is the JSON of the instructions for a cluster, based on the answers of its members.
type recovery struct {
	// Voters counts all voters, Answer the voters that answer. Lost says that these are no
	// majority.
	Voters int  `json:"voters"`
	Answer int  `json:"answer"`
	Lost   bool `json:"majority_lost"`
	// Best is the member with the most complete log. Missing describes the writes that it may lack.
	Best    string       `json:"best,omitempty"`
	Missing string       `json:"may_be_missing,omitempty"`
	Steps   []string     `json:"steps"`
	Members []api.Member `json:"members"`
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
		if slices.ContainsFunc(r.GetConditions(), func(c string) bool { return strings.HasPrefix(c, "REMOVED") }) {
			return local("node %s was removed from the cluster and does not know what is left of it: name another one with --endpoints", r.GetNodeId())
		}
		p := planRecovery(api.ClusterStatusJSON(r))
		g := newGrid("NODE", "ROLE", "ANSWERS", "LOG TERM", "LOG INDEX", "HEARD OF A LEADER")
		for _, m := range p.Members {
			heard := "-"
			if m.LastContactMS != nil {
				heard = millis(int64(*m.LastContactMS)).Round(time.Second).String() + " ago"
			}
			g.add(m.ID, m.Role, answers(m), orDash(m.LogTerm), orDash(m.LogIndex), heard)
		}
		if err := a.show(p, g); err != nil || a.json() {
			return err
		}
		return a.print("\n" + strings.Join(p.Steps, "\n") + "\n")
	}))
}

func answers(m api.Member) bool { return m.Reachable != nil && *m.Reachable }

// planRecovery returns the instructions for a status that has the answers of the members.
func planRecovery(st api.ClusterStatus) recovery {
	members := st.Members
	p := recovery{Members: members}
	var silent []string
	for _, m := range members {
		if m.Role == "voter" {
			p.Voters++
			if answers(m) {
				p.Answer++
			}
		}
		if !answers(m) {
			silent = append(silent, m.ID)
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
	case st.Leader == "":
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
	best := slices.MaxFunc(members, func(a, b api.Member) int {
		return cmp.Or(cmp.Compare(orZero(a.LogTerm), orZero(b.LogTerm)), cmp.Compare(orZero(a.LogIndex), orZero(b.LogIndex)))
	})
	if !answers(best) {
		return p
	}
	p.Best = best.ID
	p.Missing = "writes that were acknowledged by others and had not reached " + best.ID
	p.Steps = append(p.Steps,
		fmt.Sprintf("If that does not help, or they are permanently lost, %s has most of what is left. There may be missing: %s.", best.ID, p.Missing),
		"  1. Stop every member that is left, so that none goes on alongside the new cluster.",
		fmt.Sprintf("  2. On the machine of %s, with its --data-dir as DIR: stave snapshot save left.stave --data-dir DIR", best.ID),
		"  3. Start a new cluster, with empty directories and --await-restore, so that no program writes to it yet.",
		"  4. With the certificate of one of its nodes in --certs-dir: stave snapshot restore left.stave --yes")
	if s := st.Settings; s.Voters > 0 {
		p.Steps = append(p.Steps, fmt.Sprintf("  5. stave cluster settings --voters %d --remove-after %s", s.Voters, time.Duration(s.RemoveAfterMS)*time.Millisecond))
	}
	return p
}

func orZero(v *uint64) uint64 {
	if v == nil {
		return 0
	}
	return *v
}
