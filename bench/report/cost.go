package report

import (
	"fmt"
	"slices"
)

// bareOverhead is the goal for the servers' CPU time per write, relative to that of the bare group.
const bareOverhead = 1.5

// costTable compares the writes of one caller with those of the bare group.
func (r *Results) costTable() [][]string {
	out := [][]string{append(r.header(), "Bare Raft", "Stave / bare", "Goal")}
	for _, workload := range []string{Write, Slow + Write} {
		for _, row := range []row{
			{label: "Writes/s", workload: workload, metric: Rate},
			{label: "Server CPU time per write, µs", workload: workload, metric: ServerCPU},
			{label: "Thread wakeups per write", workload: workload, metric: Wakeups},
		} {
			cells := []string{row.title()}
			var series []Series
			for _, system := range []string{stave, etcd, zooKeeper, bare} {
				fastest, _ := r.best(workload, 1, system, Rate)
				s := r.find(fastest.Key, row.metric)
				series = append(series, s)
				cells = append(cells, s.formatWithRange()+r.mark(s))
			}
			if slices.ContainsFunc(series, Series.isMeasured) {
				ratio, goal := compareWithBare(series[0], series[3])
				out = append(out, append(cells, ratio, goal))
			}
		}
	}
	return out
}

func compareWithBare(own, limit Series) (ratio, goal string) {
	if !own.isMeasured() || !limit.isMeasured() {
		return "", ""
	}
	times := own.Median() / limit.Median()
	v := goalMet
	if times > bareOverhead {
		v = goalMissed
	}
	if own.Metric == ServerCPU {
		goal = fmt.Sprintf("≤ %g: %s", bareOverhead, v)
	}
	return formatValue(times), goal
}
