package raftnode

import (
	"fmt"
	"math"
	"runtime"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/internal/consensus"
)

// collector implements prometheus.Collector for a node.
type collector struct{ n *Node }

// appends measures the appends to the log.
type appends struct {
	duration, entries prometheus.Histogram
}

func newAppends(node string) appends {
	labels := prometheus.Labels{"node": node}
	return appends{
		duration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "stave_raft_append_duration_seconds", Help: "Durations of appends to the log, sync included.",
			ConstLabels: labels, Buckets: prometheus.ExponentialBuckets(0.0001, 2.5, 13),
		}),
		entries: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "stave_raft_append_entries", Help: "Entries that shared one append, and with it one sync.",
			ConstLabels: labels, Buckets: prometheus.ExponentialBuckets(1, 2, 11),
		}),
	}
}

func (a appends) observe(entries int, took time.Duration) {
	a.duration.Observe(took.Seconds())
	a.entries.Observe(float64(entries))
}

// metricValue is the value of one metric.
type metricValue struct {
	name, help string
	value      float64 // NaN: the metric is not exported now
}

func (c collector) figures() []metricValue {
	n, s, counts := c.n, c.n.Status(), c.n.fsm.State().Counts()
	flag := func(b bool) float64 {
		if b {
			return 1
		}
		return 0
	}
	conditions := map[string]float64{}
	for _, h := range s.Health {
		conditions[h.Code]++
	}
	offset, ends := math.NaN(), math.NaN()
	if l := n.leading(); l != nil {
		offset = l.clock.ahead().Seconds()
	}
	if n.cfg.TLS != nil {
		ends = float64(n.cfg.TLS.Expiry().Unix())
	}
	return []metricValue{
		{"stave_raft_term", "Current raft term.", float64(s.Term)},
		{"stave_raft_commit_index", "Highest raft index known to be committed.", float64(s.CommitIndex)},
		{"stave_raft_last_index", "Highest raft index in the log.", float64(s.LastIndex)},
		{"stave_raft_applied_index", "Highest raft index the state contains.", float64(s.AppliedIndex)},
		{"stave_raft_leading", "1 while this node leads and serves.", flag(s.Role == "leader")},
		{"stave_raft_gated", "1 while this node cannot lead because its disk takes no writes.", flag(n.replica.Status().Held)},
		{"stave_raft_diverged", "1 while this node is fenced because its state differs from the majority's.", flag(n.diverged.Load() != nil)},
		{"stave_raft_isolated", "1 while this node learns nothing of new writes: it was removed, is fenced, or has heard of no leader for several election timeouts.", flag(n.Isolated() != nil)},
		{"stave_raft_stalled_followers", "Followers of this leader that lack entries and make no progress.", conditions[consensus.FollowerStalled]},
		{"stave_raft_commit_stalled", "1 while this node leads but cannot commit its entries.", conditions[consensus.CommitStalled]},
		{"stave_raft_clock_offset_seconds", "How far the wall clock of this node is ahead of the median of the voters while it leads.", offset},
		{"stave_raft_proposals_in_flight_bytes", "Bytes of commands taken and not yet answered.", float64(n.inFlight.Used())},
		{installedMetric, "Snapshots taken over from a leader since start.", float64(s.SnapshotsInstalled)},
		{"stave_raft_quota_bytes", "Quota of the cluster; commands that would exceed it fail with NO_SPACE.", float64(n.fsm.State().Quota())},
		{"stave_raft_quota_used_bytes", "Size of the state that counts toward the quota.", float64(n.fsm.State().Usage().Data)},
		{"stave_catalog_client_bytes", "Size of client records and their stored results.", float64(n.fsm.State().Usage().Clients)},
		{"stave_tls_certificate_end_timestamp_seconds", "When the certificate of this node, or its authority, ends.", ends},
		{"stave_catalog_revision", "Revision of the state.", float64(s.Revision)},
		{"stave_catalog_tables", "Tables in the state.", float64(counts.Tables)},
		{"stave_catalog_partitions", "Partitions in the state.", float64(counts.Partitions)},
		{"stave_catalog_databases", "Databases in the state.", float64(counts.Databases)},
		{"stave_catalog_servers", "Registered tablet servers.", float64(counts.Servers)},
		{"stave_catalog_keys", "Keys of the generic group.", float64(counts.Keys)},
		{"stave_catalog_clients", "Registered clients.", float64(counts.Clients)},
		{"stave_catalog_unassigned", "Tables and partitions without a placement.", float64(counts.Unassigned)},
	}
}

const installedMetric = "stave_raft_snapshots_installed_total"

// registerMetrics registers the node's metrics with Config.Registerer.
func (n *Node) registerMetrics() error {
	if n.cfg.Registerer == nil {
		return nil
	}
	reg := prometheus.WrapRegistererWith(prometheus.Labels{"cluster_id": n.replica.ClusterID()}, n.cfg.Registerer)
	if err := reg.Register(collector{n}); err != nil {
		return fmt.Errorf("register metrics of node %s: %w", n.cfg.ID, err)
	}
	n.unregister = func() { reg.Unregister(collector{n}) }
	return nil
}

func (c collector) desc(f metricValue) *prometheus.Desc {
	return prometheus.NewDesc(f.name, f.help, nil, prometheus.Labels{"node": c.n.cfg.ID})
}

func (c collector) databaseDesc() *prometheus.Desc {
	return prometheus.NewDesc("stave_catalog_database_bytes", "Size of each of the 100 largest databases.", []string{"database"}, prometheus.Labels{"node": c.n.cfg.ID})
}

// build returns stave_build_info, which is always 1: its labels describe the program.
func (c collector) build() prometheus.Metric {
	b := ReadBuild()
	return prometheus.MustNewConstMetric(prometheus.NewDesc("stave_build_info", "The program's version, the commit it was built from and its time, and Go's version.", nil,
		prometheus.Labels{"node": c.n.cfg.ID, "version": b.Version, "commit": b.Commit, "date": b.Date, "go": runtime.Version()}), prometheus.GaugeValue, 1)
}

// Describe implements prometheus.Collector.
func (c collector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.build().Desc()
	ch <- c.databaseDesc()
	for _, f := range c.figures() {
		ch <- c.desc(f)
	}
	c.n.appends.duration.Describe(ch)
	c.n.appends.entries.Describe(ch)
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	ch <- c.build()
	desc := c.databaseDesc()
	for _, d := range c.n.fsm.State().LargestDatabases(nil) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(d.Used), d.Name)
	}
	for _, f := range c.figures() {
		kind := prometheus.GaugeValue
		if f.name == installedMetric {
			kind = prometheus.CounterValue
		}
		if !math.IsNaN(f.value) {
			ch <- prometheus.MustNewConstMetric(c.desc(f), kind, f.value)
		}
	}
	c.n.appends.duration.Collect(ch)
	c.n.appends.entries.Collect(ch)
}
