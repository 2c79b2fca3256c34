package report

// routingRows is the table of the workloads that only Stave supports.
var routingRows = []row{
	{label: "`Route`: rows/s, one goroutine", workload: Route, metric: Rate},
	{label: "`Route`: rows/s per core", workload: Route, metric: PerCore},
	{label: "`Route` during rescales: rows/s, one goroutine", workload: RouteRescale, metric: Rate},
	{label: "`Route` during rescales: rows/s per core", workload: RouteRescale, metric: PerCore},
	{label: "`Do` with an empty callback: rows/s per core", workload: RouteDo, metric: PerCore},
	{label: "`DoAll` of 10,000 rows with an empty callback: rows/s per core", workload: RouteDoAll, metric: PerCore},
	{label: "Midnight rush: time until the last write, ms", workload: Rush, size: 1000, metric: Millis},
	{label: "Midnight rush: server CPU time per router, µs", workload: Rush, size: 1000, metric: ServerCPU},
	{label: "Midnight rush: client CPU time per router, µs", workload: Rush, size: 1000, metric: ClientCPU},
	{label: "Midnight rush: calls to Stave", workload: Rush, size: 1000, metric: Calls},
	{label: "Midnight rush: commands", workload: Rush, size: 1000, metric: Commands},
	{label: "Midnight rush: log entries", workload: Rush, size: 1000, metric: Entries},
	{label: "Midnight rush: retries at tablet servers", workload: Rush, size: 1000, metric: Retries},
}

func (r *Results) routingTable() [][]string {
	out := [][]string{{"", "Fast disk", "Slow disk"}}
	for _, row := range routingRows {
		cells := []string{row.label}
		hasData := false
		for _, workload := range []string{row.workload, Slow + row.workload} {
			s, ok := r.best(workload, row.size, stave, row.metric)
			hasData = hasData || ok
			cells = append(cells, s.formatWithRange()+r.mark(s))
		}
		if hasData {
			out = append(out, cells)
		}
	}
	return out
}
