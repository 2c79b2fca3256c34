package fleet

import (
	"fmt"
	"io"
	"strings"
	"time"
)

// The load has recovered in the first second that completes recoveredShare of the offered writes, provided that
// the next recoveryWindow seconds and the rest of the run do so too.
const (
	recoveryWindow = 3
	recoveredShare = 0.95
)

// usage is a sample of the resources that the processes have used.
type usage struct {
	at                 time.Time
	nodeCPU, clientCPU time.Duration
	resident           []int64 // the bytes of each running node
}

// result has the measurements of one offered rate.
type result struct {
	offered int
	event   event
	// back is the time from the start of the load until the end of the event.
	back      time.Duration
	perSecond []int64

	failed, handovers int64
	lost              int
	dialsPerClient    float64
	// elections is the growth of the term, or -1 if no node reported its term.
	elections int64

	// nodeLoad and clientLoad are the numbers of CPUs that were busy during the second half.
	nodeLoad, clientLoad float64
	resident             []int64
}

func (r *result) setUsage(before, after usage) {
	elapsed := after.at.Sub(before.at).Seconds()
	r.nodeLoad = (after.nodeCPU - before.nodeCPU).Seconds() / elapsed
	r.clientLoad = (after.clientCPU - before.clientCPU).Seconds() / elapsed
	r.resident = after.resident
}

// rate returns the calls per second that completed during the second half.
func (r *result) rate() float64 { return mean(r.perSecond[len(r.perSecond)/2:]) }

func mean(counts []int64) float64 {
	var sum int64
	for _, n := range counts {
		sum += n
	}
	return float64(sum) / float64(len(counts))
}

// recovery returns the time from the end of the event until the load has recovered.
func (r *result) recovery() (took time.Duration, recovered bool) {
	enough := recoveredShare * float64(r.offered)
	for second := int(r.back.Seconds()); second+recoveryWindow <= len(r.perSecond); second++ {
		rest := r.perSecond[second:]
		if min(float64(rest[0]), mean(rest[:recoveryWindow]), mean(rest)) >= enough {
			return max(0, time.Duration(second)*time.Second-r.back), true
		}
	}
	return 0, false
}

func (r *result) print(w io.Writer) {
	facts := []string{fmt.Sprintf("%.0f/s", r.rate())}
	if r.offered > 0 {
		facts[0] += fmt.Sprintf(" of %d/s", r.offered)
	}
	if r.offered > 0 && r.event != noEvent {
		facts = append(facts, r.describeRecovery())
	}

	facts = append(facts,
		fmt.Sprintf("%d failed", r.failed),
		fmt.Sprintf("%d sessions lost", r.lost),
		fmt.Sprintf("%.2f dials per client", r.dialsPerClient),
	)
	if r.elections >= 0 {
		facts = append(facts, fmt.Sprintf("%d elections", r.elections))
	} else {
		facts = append(facts, "elections unknown")
	}
	if r.handovers > 0 {
		facts = append(facts, fmt.Sprintf("%d lock handovers", r.handovers))
	}

	var mebibytes []int64
	for _, b := range r.resident {
		mebibytes = append(mebibytes, b>>20)
	}
	_, _ = fmt.Fprintf(w, "    per second: %v\n    %s\n    CPU: nodes %.1f %%, clients %.1f %%; MiB per node: %v\n",
		r.perSecond, strings.Join(facts, ", "), 100*r.nodeLoad, 100*r.clientLoad, mebibytes)
}

func (r *result) describeRecovery() string {
	took, recovered := r.recovery()
	if !recovered {
		return "NOT RECOVERED"
	}
	return fmt.Sprintf("recovered %.0f s after the nodes were back at %.0f s", took.Seconds(), r.back.Seconds())
}
