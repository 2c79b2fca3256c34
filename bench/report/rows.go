package report

import (
	"cmp"
	"slices"
	"strings"
)

// row is one line of a table in RESULTS.md.
type row struct {
	label    string
	workload string
	size     int
	metric   string
	// peers names the workload that the peers are measured with, if it is not the same as Stave's.
	peers string
	// listener reports whether the row compares Stave's ZooKeeper listener with ZooKeeper.
	listener bool
	// topology, if not empty, selects that client topology instead of each system's better one.
	topology string
	// floor reports whether the values are divided by the result of the floor workload.
	floor bool
	// readme reports whether the README also has the row.
	readme bool
}

func (r row) isSlow() bool { return strings.HasPrefix(r.workload, Slow) }

// title identifies the row outside its table.
func (r row) title() string {
	if r.isSlow() {
		return r.label + ", slow disk"
	}
	return r.label
}

const million = 1_000_000

// slowRows is the table for the slow disk.
var slowRows = []row{
	{label: "Writes/s, 1 caller", workload: Slow + Write, size: 1, metric: Rate},
	{label: "Writes/s, 16 callers", workload: Slow + Write, size: 16, metric: Rate},
	{label: "Writes/s, 256 callers", workload: Slow + Write, size: 256, metric: Rate, readme: true},
	{label: "Writes/s, 256 separate clients", workload: Slow + WriteClients, size: 256, metric: Rate, readme: true},
	{label: "Writes/s, 1,024 separate clients", workload: Slow + WriteClients, size: 1024, metric: Rate},
	{label: "Write latency, 1 caller, p50, ms", workload: Slow + Write, size: 1, metric: P50},
	{label: "The same as a multiple of the floor", workload: Slow + Write, size: 1, metric: P50, floor: true},
	{label: "Write latency, 16 callers, p50, ms", workload: Slow + Write, size: 16, metric: P50},
	{label: "The same as a multiple of the floor", workload: Slow + Write, size: 16, metric: P50, floor: true},
	{label: "Write latency at 1,000/s, p50, ms", workload: Slow + Latency, size: 1000, metric: P50},
	{label: "Write latency at 1,000/s, p99, ms", workload: Slow + Latency, size: 1000, metric: P99},
	{label: "Partitions created/s during rescales, 256 callers", workload: Slow + Create, size: 256, metric: Rate},
	{label: "Embedded: writes/s, 1 caller", workload: Slow + EmbeddedWrite, size: 1, metric: Rate},
	{label: "Embedded: writes/s, 256 callers", workload: Slow + EmbeddedWrite, size: 256, metric: Rate},
	{label: "ZooKeeper client: writes/s, 1 caller", workload: Slow + Write, size: 1, metric: Rate, listener: true},
	{
		label: "ZooKeeper client: writes/s, 256 callers", workload: Slow + Write, size: 256, metric: Rate,
		listener: true,
	},
	{
		label: "ZooKeeper client: writes/s, 256 separate sessions", workload: Slow + WriteClients, size: 256,
		metric: Rate, listener: true,
	},
	{
		label: "ZooKeeper client: writes/s, 1,024 separate sessions", workload: Slow + WriteClients, size: 1024,
		metric: Rate, listener: true,
	},
}

// fastRows is the table for the machine's own disk.
var fastRows = []row{
	{label: "Writes/s, 1 caller", workload: Write, size: 1, metric: Rate, readme: true},
	{label: "Writes/s, 16 callers", workload: Write, size: 16, metric: Rate},
	{label: "Writes/s, 256 callers", workload: Write, size: 256, metric: Rate},
	{label: "Writes/s, 1,024 callers", workload: Write, size: 1024, metric: Rate},
	{label: "Writes/s, 256 separate clients", workload: WriteClients, size: 256, metric: Rate},
	{label: "Writes/s, 1,024 separate clients", workload: WriteClients, size: 1024, metric: Rate},
	{label: "Writes/s, 16 callers, one RPC each", workload: WriteRPC, peers: Write, size: 16, metric: Rate},
	{label: "Writes/s, 1,024 callers, one RPC each", workload: WriteRPC, peers: Write, size: 1024, metric: Rate},
	{label: "Linearizable reads/s, 1 caller", workload: Read, size: 1, metric: Rate},
	{label: "Linearizable reads/s, 256 callers", workload: Read, size: 256, metric: Rate},
	{label: "Linearizable reads/s, 256 callers, one RPC each", workload: ReadRPC, peers: Read, size: 256, metric: Rate},
	{label: "Stale reads/s, 256 callers", workload: StaleRead, size: 256, metric: Rate},
	{label: "Partitions created/s during rescales, 256 callers", workload: Create, size: 256, metric: Rate},
	{label: "Watch deliveries/s, 100 clients", workload: WatchClients, size: 100, metric: Rate},
	{label: "Watch deliveries/s, 1,000 clients", workload: WatchClients, size: 1000, metric: Rate},
	{label: "Watch deliveries/s, 1,000 watches of one client", workload: WatchShared, size: 1000, metric: Rate},
	{label: "Write latency, 1 caller, p50, ms", workload: Write, size: 1, metric: P50},
	{label: "The same as a multiple of the floor", workload: Write, size: 1, metric: P50, floor: true},
	{label: "Write latency at 1,000/s, p50, ms", workload: Latency, size: 1000, metric: P50, readme: true},
	{label: "Write latency at 1,000/s, p99, ms", workload: Latency, size: 1000, metric: P99},
	{
		label: "Write latency during snapshots of a million partitions, p99.9, ms", workload: Million, size: million,
		metric: P999,
	},
	{label: "Time without writes after `kill -9` of the leader, ms", workload: Kill, metric: Millis, readme: true},
	{label: "Time without writes when the leader is silent, ms", workload: Silent, metric: Millis, readme: true},
	{label: "Rescale of 100 partitions, ms", workload: Rescale, size: 100, metric: Millis},
	{label: "Rescale of 1,000 partitions, ms", workload: Rescale, size: 1000, metric: Millis},
	{label: "Rescale of 10,000 partitions, ms", workload: Rescale, size: 10_000, metric: Millis},
	{
		label: "Rescale of 10,000 partitions, peers' limits raised, ms", workload: Rescale, peers: RescaleRaised,
		size: 10_000, metric: Millis,
	},
	{
		label: "Rescale of 100,000 partitions, peers' limits raised, ms", workload: Rescale, peers: RescaleRaised,
		size: 100_000, metric: Millis,
	},
	{label: "Memory of an idle node, MB", workload: Idle, metric: Resident},
	{
		label: "Memory after loading a million partitions, MB", workload: Million, size: million, metric: Resident,
		readme: true,
	},
	{label: "Peak memory with a million partitions, MB", workload: Million, size: million, metric: Peak},
	{
		label: "Memory after a restart with a million partitions, MB", workload: Million, size: million,
		metric: Restarted,
	},
	{label: "Restart of all nodes with a million partitions, ms", workload: Million, size: million, metric: Restart},
	{label: "Embedded: writes/s, 1 caller", workload: EmbeddedWrite, size: 1, metric: Rate},
	{label: "Embedded: writes/s, 256 callers", workload: EmbeddedWrite, size: 256, metric: Rate},
	{
		label: "Embedded: linearizable reads/s, 256 callers", workload: EmbeddedRead, size: 256, metric: Rate,
		readme: true,
	},
	{label: "ZooKeeper client: writes/s, 1 caller", workload: Write, size: 1, metric: Rate, listener: true},
	{
		label: "ZooKeeper client: writes/s, 1 caller on a follower", workload: Write, size: 1, metric: Rate,
		listener: true, topology: Spread,
	},
	{label: "ZooKeeper client: writes/s, 256 callers", workload: Write, size: 256, metric: Rate, listener: true},
	{label: "ZooKeeper client: writes/s, 1,024 callers", workload: Write, size: 1024, metric: Rate, listener: true},
	{
		label: "ZooKeeper client: writes/s, 256 separate sessions", workload: WriteClients, size: 256, metric: Rate,
		listener: true,
	},
	{
		label: "ZooKeeper client: writes/s, 1,024 separate sessions", workload: WriteClients, size: 1024, metric: Rate,
		listener: true,
	},
	{
		label: "ZooKeeper client: creates/s, 1,024 separate sessions", workload: ZnodeCreate, size: 1024, metric: Rate,
		listener: true,
	},
	{
		label: "ZooKeeper client: deletes/s, 1,024 separate sessions", workload: ZnodeDelete, size: 1024, metric: Rate,
		listener: true,
	},
	{label: "ZooKeeper client: sync and get/s, 1 caller", workload: Read, size: 1, metric: Rate, listener: true},
	{label: "ZooKeeper client: sync and get/s, 256 callers", workload: Read, size: 256, metric: Rate, listener: true},
	{label: "ZooKeeper client: gets/s, 256 callers", workload: StaleRead, size: 256, metric: Rate, listener: true},
}

// line is a row with its data.
type line struct {
	row
	// A missing series is the zero value.
	stave     Series
	etcd      Series
	zooKeeper Series
	// lead is Stave's advantage over the better peer, or 0 if there is nothing to compare.
	lead float64
}

// cells returns the series in the order of the columns.
func (l line) cells() []Series { return []Series{l.stave, l.etcd, l.zooKeeper} }

// lines returns the rows that have data for Stave.
func (r *Results) lines(rows []row) []line {
	var out []line
	for _, row := range rows {
		l := r.line(row)
		if l.stave.Metric != "" {
			out = append(out, l)
		}
	}
	return out
}

func (r *Results) line(row row) line {
	peerWorkload := cmp.Or(row.peers, row.workload)
	l := line{row: row}
	if row.listener { // both systems have the same clients
		l.stave = r.cell(row, row.workload, listener)
		l.zooKeeper = r.cell(row, peerWorkload, zooKeeper)
	} else {
		l.stave = r.cell(row, row.workload, stave)
		l.etcd = r.peerCell(row, peerWorkload, etcd)
		l.zooKeeper = r.peerCell(row, peerWorkload, zooKeeper)
	}

	for _, peer := range []Series{l.etcd, l.zooKeeper} {
		if !l.stave.isMeasured() || !peer.isMeasured() {
			continue
		}
		lead := advantage(row.metric, l.stave.Median(), peer.Median())
		if l.lead == 0 || lead < l.lead {
			l.lead = lead
		}
	}
	return l
}

// peerCell is like cell, but for a peer in its best configuration: callers that write may share clients, or
// have one each.
func (r *Results) peerCell(row row, workload, peer string) Series {
	shared := r.cell(row, workload, peer)
	if strings.TrimPrefix(workload, Slow) != Write {
		return shared
	}

	separate := r.cell(row, strings.TrimSuffix(workload, Write)+WriteClients, peer)
	isBetter := !shared.isMeasured() || advantage(row.metric, separate.Median(), shared.Median()) > 1
	if separate.isMeasured() && isBetter {
		return separate
	}
	return shared
}

// cell returns the series that a row shows for one system.
func (r *Results) cell(row row, workload, system string) Series {
	s, _ := r.best(workload, row.size, system, row.metric)
	if row.topology != "" {
		s = r.find(Key{Workload: workload, Size: row.size, System: system, Topology: row.topology}, row.metric)
	}
	if !row.floor {
		return s
	}

	floorWorkload := Floor
	if row.isSlow() {
		floorWorkload = Slow + Floor
	}
	floor := r.median(Key{Workload: floorWorkload, System: NoSystem}, P50)
	if floor == 0 {
		return Series{}
	}

	s.Values = slices.Clone(s.Values)
	for i := range s.Values {
		s.Values[i] /= floor
	}
	return s
}

func (s Series) isMeasured() bool { return s.Median() > 0 && s.Rejected == "" }
