package fluss

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/test/interop/internal/flusscluster"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

// effect describes how one leader kill affected the session of one Fluss server.
type effect struct{ onKilledNode, suspended, expired bool }

// kill is the measurement of one leader kill.
type kill struct {
	stall   time.Duration
	errors  []error
	servers [flusscluster.Servers]effect
}

// result is the outcome of one scenario.
type result struct {
	name                                        string
	kills                                       []kill
	restarts, acknowledgedDDL, rows, failedJobs int
}

func nodeKind(killed bool) string {
	if killed {
		return "killed node"
	}
	return "surviving node"
}

func (k kill) String() string {
	s := fmt.Sprintf("coordinator on %s, longest DDL stall %d ms, %d DDL errors",
		nodeKind(k.servers[flusscluster.Coordinator].onKilledNode), k.stall.Milliseconds(), len(k.errors))
	for _, killed := range []bool{false, true} {
		suspended, _, total := countSessions([]kill{k}, killed)
		s += fmt.Sprintf(", suspended on %s %d of %d", nodeKind(killed), suspended, total)
	}
	if len(k.errors) > 0 {
		s += fmt.Sprintf("; first error: %v", k.errors[0])
	}
	return s
}

// countSessions counts the sessions that were connected to the killed node if killed is true, or to
// a surviving node if killed is false.
func countSessions(kills []kill, killed bool) (suspended, expired, total int) {
	for _, k := range kills {
		for _, e := range k.servers {
			if e.onKilledNode != killed {
				continue
			}
			total++
			if e.suspended {
				suspended++
			}
			if e.expired {
				expired++
			}
		}
	}
	return suspended, expired, total
}

// tables formats results as Markdown. The coordinator executes all DDL, so the DDL columns are
// grouped by whether the coordinator was connected to the killed node. The session columns count
// all four Fluss servers.
func tables(results []result) string {
	var b strings.Builder
	b.WriteString("\n| store | Fluss connected to | kills | longest DDL stall in ms: min / median / max " +
		"| DDL errors | connections suspended | sessions expired |\n| --- | --- | --- | --- | --- | --- | --- |\n")
	for _, r := range results {
		for _, killed := range []bool{false, true} {
			kills, errors, spread := r.stalls(killed)
			suspended, expired, total := countSessions(r.kills, killed)
			fmt.Fprintf(&b, "| %s | %s | %d | %s | %d | %d of %d | %d |\n",
				r.name, nodeKind(killed), kills, spread, errors, suspended, total, expired)
		}
	}

	b.WriteString("\n| store | single Fluss servers restarted | acknowledged DDL requests " +
		"| acknowledged rows read back | failed INSERT jobs |\n| --- | --- | --- | --- | --- |\n")
	for _, r := range results {
		fmt.Fprintf(&b, "| %s | %d | %d | %d | %d |\n", r.name, r.restarts, r.acknowledgedDDL, r.rows, r.failedJobs)
	}
	return b.String() + "\n"
}

// stalls summarizes the DDL stalls for a subset of the kills. If killed is true, it selects the
// kills for which the coordinator was connected to the killed node. If killed is false, it selects
// all other kills.
func (r result) stalls(killed bool) (kills, errors int, spread string) {
	var stalls []int64
	for _, k := range r.kills {
		if k.servers[flusscluster.Coordinator].onKilledNode == killed {
			stalls = append(stalls, k.stall.Milliseconds())
			errors += len(k.errors)
		}
	}

	n := len(stalls)
	if n == 0 {
		return 0, 0, "not measured"
	}

	slices.Sort(stalls)
	return n, errors, fmt.Sprintf("%d / %d / %d", stalls[0], (stalls[(n-1)/2]+stalls[n/2])/2, stalls[n-1])
}

// summarize adds the stalls to the summary table that "make suite NAME=interop" prints.
func summarize(t *testing.T, results []result) {
	for _, settings := range []string{"default", "tuned"} {
		for _, killed := range []bool{false, true} {
			spreads := map[string]string{}
			for _, r := range results {
				_, _, spreads[r.name] = r.stalls(killed)
			}
			if stave, ok := spreads["stave-"+settings]; ok {
				summary.Add(t, fmt.Sprintf("Fluss DDL stall in ms (min / median / max), %s, %s", settings, nodeKind(killed)),
					stave, spreads["zookeeper-"+settings])
			}
		}
	}
}
