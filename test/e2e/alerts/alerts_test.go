// Package alerts evaluates the alerting rules in stave.yml against simulated cluster metrics.
package alerts

import (
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
)

// These constants are the scrape interval, the total simulated time, and the time at which the
// faults start.
const (
	scrape = 15 * time.Second
	fault  = 15 * time.Minute
	length = 30 * time.Minute
)

// point is one sample of a float series.
type point struct {
	chunks.Sample // supplies the methods that are never called on a float series
	at            int64
	v             float64
}

func (p point) T() int64                 { return p.at }
func (p point) ST() int64                { return 0 }
func (p point) F() float64               { return p.v }
func (p point) Type() chunkenc.ValueType { return chunkenc.ValFloat }
func (p point) Copy() chunks.Sample      { return p }

// series identifies one metric of one node in a cluster.
type series struct {
	metric, cluster, node, label string
}

// healthy returns the value that a series has in a healthy cluster whose leader is n1. The duration
// is the time since the start of the simulation. The boolean result is false if the series is not
// scraped.
func healthy(s series, now time.Duration) (float64, bool) {
	sec := now.Seconds()
	switch s.metric {
	case "up":
		return 1, true
	case "stave_raft_leading":
		return map[bool]float64{true: 1}[s.node == "n1"], true
	case "stave_raft_quota_bytes", "stave_catalog_znode_quota_bytes":
		return 100, true
	case "stave_raft_failure_tolerance":
		return 1, s.node == "n1"
	case "stave_raft_members":
		return 3, true
	case "stave_raft_term":
		return 2, true
	case "stave_tls_certificate_end_timestamp_seconds":
		return 30 * 86400, true
	case "stave_backup_newest_timestamp_seconds":
		return sec, true
	case "stave_backup_interval_seconds":
		return 3600, true
	case "stave_raft_commit_index", "stave_raft_applied_index":
		return 1000 * sec, true
	case "stave_raft_append_duration_seconds_bucket", "stave_server_requests_total":
		return map[bool]float64{true: 100 * sec}[s.label != "BUSY"], true // every fsync takes less than 0.1 s
	}
	return 0, true
}

// allSeries returns every series that the alerts query.
func allSeries() (out []series) {
	variants := map[string][]string{
		"up": {""}, "stave_raft_leading": {""}, "stave_raft_term": {""}, "stave_raft_commit_index": {""},
		"stave_raft_applied_index": {""},
		"stave_raft_gated":         {""}, "stave_raft_isolated": {""}, "stave_catalog_unassigned": {""},
		"stave_tls_certificate_end_timestamp_seconds": {""},
		"stave_backup_newest_timestamp_seconds":       {""}, "stave_backup_interval_seconds": {""},
		"stave_raft_failure_tolerance": {""}, "stave_raft_members": {""},
		"stave_raft_stalled_followers": {""}, "stave_raft_commit_stalled": {""}, "stave_catalog_invariant_violated": {""},
		"stave_catalog_leaderless_buckets": {""}, "stave_catalog_under_replicated_buckets": {""},
		"stave_catalog_below_min_isr_buckets": {""}, "stave_catalog_expired_servers": {""},
		"stave_catalog_low_disk_servers": {""}, "stave_catalog_full_disk_servers": {""},
		"stave_catalog_violated_placement_goals": {""}, "stave_catalog_at_risk_placement_goals": {""},
		"stave_catalog_pending_rescales": {""}, "stave_catalog_overdue_partitions": {""},
		"stave_raft_quota_bytes": {""}, "stave_raft_quota_used_bytes": {""},
		"stave_catalog_znode_quota_bytes": {""}, "stave_catalog_znode_bytes": {""},
		"stave_raft_append_duration_seconds_bucket": {"0.1", "1", "+Inf"}, "stave_server_requests_total": {"OK", "BUSY"},
	}

	for _, metric := range slices.Sorted(maps.Keys(variants)) {
		for _, cluster := range []string{"c1", "c2"} {
			for _, node := range []string{"n1", "n2", "n3"} {
				for _, label := range variants[metric] {
					out = append(out, series{metric, cluster, node, label})
				}
			}
		}
	}
	return out
}

func (s series) labels() labels.Labels {
	m := map[string]string{"__name__": s.metric, "job": "stave", "instance": s.cluster + "-" + s.node + ":7501"}
	if s.metric != "up" {
		m["cluster_id"], m["node"] = s.cluster, s.node
	}
	if s.label != "" {
		m[map[bool]string{true: "code", false: "le"}[s.metric == "stave_server_requests_total"]] = s.label
	}
	return labels.FromMap(m)
}

// scraped returns the data that Prometheus would have collected for all clusters. The callback
// modifies the values of cluster c1 from the time of the fault onward.
func scraped(change func(s series, since time.Duration, was float64) (float64, bool)) storage.Queryable {
	var list []storage.Series
	for _, s := range allSeries() {
		var points []chunks.Sample
		stale := false
		for now := time.Duration(0); now <= length; now += scrape {
			v, ok := healthy(s, now)
			if now >= fault && s.cluster == "c1" {
				v, ok = change(s, now-fault, v)
			}
			if !ok && !stale {
				points = append(points, point{at: now.Milliseconds(), v: math.Float64frombits(value.StaleNaN)})
			} else if ok {
				points = append(points, point{at: now.Milliseconds(), v: v})
			}
			stale = !ok
		}
		list = append(list, storage.NewListSeries(s.labels(), points))
	}

	return &storage.MockQueryable{MockQuerier: &storage.MockQuerier{
		SelectMockFunction: func(_ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
			var found []storage.Series
			for _, s := range list {
				if !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches(s.Labels().Get(m.Name)) }) {
					found = append(found, s)
				}
			}
			return &set{list: found}
		},
	}}
}

// set is a storage.SeriesSet backed by a slice.
type set struct {
	list []storage.Series
	at   int
}

func (s *set) Next() bool                        { s.at++; return s.at <= len(s.list) }
func (s *set) At() storage.Series                { return s.list[s.at-1] }
func (s *set) Err() error                        { return nil }
func (s *set) Warnings() annotations.Annotations { return nil }

// fired returns the names of the firing alerts. Each name is followed by the affected cluster.
func fired(t *testing.T, engine *promql.Engine, rules []rulefmt.Rule, q storage.Queryable) []string {
	t.Helper()
	out := map[string]bool{}
	for _, r := range rules {
		since := map[string]time.Duration{}
		for now := 5 * time.Minute; now <= length; now += scrape {
			query, err := engine.NewInstantQuery(t.Context(), q, nil, r.Expr, time.UnixMilli(now.Milliseconds()))
			if err != nil {
				t.Fatalf("%s: %v", r.Alert, err)
			}

			found, err := query.Exec(t.Context()).Vector()
			if err != nil {
				t.Fatalf("%s: %v", r.Alert, err)
			}

			active := map[string]time.Duration{}
			for _, s := range found {
				key := s.Metric.String()
				active[key] = now
				if at, was := since[key]; was {
					active[key] = at
				}
				if now-active[key] >= time.Duration(r.For) {
					cluster, _, _ := strings.Cut(s.Metric.Get("instance"), "-")
					out[r.Alert+" "+s.Metric.Get("cluster_id")+cluster] = true
				}
			}

			since = active
			query.Close()
		}
	}
	return slices.Sorted(maps.Keys(out))
}

// Each alert fires for its own condition and only for the affected cluster.
func TestAlerts(t *testing.T) {
	p := parser.NewParser(parser.Options{})
	groups, errs := rulefmt.ParseFile("../../../deploy/monitoring/stave.yml", false, model.UTF8Validation, p,
		slog.New(slog.DiscardHandler))
	if len(errs) > 0 {
		t.Fatal(errs)
	}

	rules := groups.Groups[0].Rules
	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 1e6, Timeout: time.Minute, Parser: p})
	only := func(metric string, f func(s series, since time.Duration, was float64) float64) func(series, time.Duration, float64) (float64, bool) {
		return func(s series, since time.Duration, was float64) (float64, bool) {
			if s.metric == metric {
				was = f(s, since, was)
			}
			return was, true
		}
	}

	down := func(nodes string) func(series, time.Duration, float64) (float64, bool) {
		return func(s series, _ time.Duration, was float64) (float64, bool) {
			switch {
			case !strings.Contains(nodes, s.node):
				return was, true
			case s.metric == "up":
				return 0, true
			}
			return 0, false
		}
	}

	two := func(series, time.Duration, float64) float64 { return 2 }
	shown := map[string]bool{}
	for _, tt := range []struct {
		name   string
		change func(s series, since time.Duration, was float64) (float64, bool)
		want   string
	}{
		{"healthy", func(_ series, _ time.Duration, was float64) (float64, bool) { return was, true }, ""},
		{"every node is down", down("n1 n2 n3"), "StaveNoLeader c1, StaveNodeDown c1"},
		{"a follower is down", down("n3"), "StaveNodeDown c1"},
		{"a majority is down", func(s series, since time.Duration, was float64) (float64, bool) {
			if s.node == "n1" && s.metric == "stave_raft_leading" {
				return 0, true
			}
			if s.node == "n1" && s.metric == "stave_raft_isolated" {
				return 1, true
			}
			return down("n2 n3")(s, since, was)
		}, "StaveNoLeader c1, StaveNodeCannotServe c1, StaveNodeDown c1"},
		{"leadership moves", only("stave_raft_leading", func(s series, since time.Duration, _ float64) float64 {
			return map[bool]float64{true: 1}[s.node == "n2" && since > 0]
		}), ""},
		{"a follower is partitioned", only("stave_raft_isolated", func(s series, _ time.Duration, _ float64) float64 {
			return map[bool]float64{true: 1}[s.node == "n3"]
		}), "StaveNodeCannotServe c1"},
		{"a disk rejects writes", only("stave_raft_gated", func(s series, _ time.Duration, _ float64) float64 {
			return map[bool]float64{true: 1}[s.node == "n3"]
		}), "StaveNodeCannotServe c1"},
		{"one election per minute", only("stave_raft_term", func(_ series, since time.Duration, was float64) float64 {
			return was + math.Floor(since.Minutes())
		}), "StaveFrequentElections c1"},
		{"a node applies nothing", only("stave_raft_applied_index", func(s series, since time.Duration, was float64) float64 {
			if s.node == "n3" {
				return was - 1000*since.Seconds()
			}
			return was
		}), "StaveNodeLagging c1"},
		{
			"half of the syncs are slow",
			only("stave_raft_append_duration_seconds_bucket", func(s series, since time.Duration, was float64) float64 {
				if s.label == "0.1" {
					return was - 50*since.Seconds()
				}
				return was
			}), "StaveSlowDisk c1",
		},
		{
			"a certificate expires tomorrow",
			only("stave_tls_certificate_end_timestamp_seconds", func(series, time.Duration, float64) float64 {
				return 86400
			}), "StaveCertificateExpiring c1",
		},
		{
			"backups are overdue", only("stave_backup_newest_timestamp_seconds",
				func(_ series, _ time.Duration, was float64) float64 { return was - 8000 }), "StaveBackupOverdue c1",
		},
		{
			"a replaced member never becomes a voter",
			only("stave_raft_failure_tolerance", func(series, time.Duration, float64) float64 { return 0 }),
			"StaveNoRedundancy c1",
		},
		{
			"a follower makes no progress",
			only("stave_raft_stalled_followers", func(series, time.Duration, float64) float64 { return 1 }),
			"StaveFollowerStalled c1",
		},
		{
			"the leader cannot commit",
			only("stave_raft_commit_stalled", func(series, time.Duration, float64) float64 { return 1 }),
			"StaveCommitStalled c1",
		},
		{
			"an invariant is violated",
			only("stave_catalog_invariant_violated", func(series, time.Duration, float64) float64 { return 1 }),
			"StaveInvariantViolated c1",
		},
		{
			"the quota is nearly used up",
			only("stave_raft_quota_used_bytes", func(series, time.Duration, float64) float64 { return 85 }), "StaveQuotaLow c1",
		},
		{
			"the znode quota is nearly used up",
			only("stave_catalog_znode_bytes", func(series, time.Duration, float64) float64 { return 85 }),
			"StaveZnodeQuotaLow c1",
		},
		{
			"tables without replicas",
			only("stave_catalog_unassigned", func(series, time.Duration, float64) float64 { return 3 }),
			"StavePlacementPending c1",
		},
		{"leaderless buckets", only("stave_catalog_leaderless_buckets", two), "StaveBucketsLeaderless c1"},
		{"under-replicated buckets", only("stave_catalog_under_replicated_buckets", two), "StaveBucketsUnderReplicated c1"},
		{"buckets below the minimum ISR", only("stave_catalog_below_min_isr_buckets", two), "StaveBucketsBelowMinISR c1"},
		{"pending rescales", only("stave_catalog_pending_rescales", two), "StaveRescalePending c1"},
		{"overdue partitions", only("stave_catalog_overdue_partitions", two), "StavePartitionsUntiered c1"},
		{"expired tablet servers", only("stave_catalog_expired_servers", two), "StaveTabletServerExpired c1"},
		{"low disks", only("stave_catalog_low_disk_servers", two), "StaveTabletDiskLow c1"},
		{"full disks", only("stave_catalog_full_disk_servers", two), "StaveTabletDiskFull c1"},
		{"violated placement goals", only("stave_catalog_violated_placement_goals", two), ""},
		{"placement at risk", only("stave_catalog_at_risk_placement_goals", two), "StavePlacementAtRisk c1"},
		{
			"a tablet server restarts",
			only("stave_catalog_under_replicated_buckets", func(_ series, since time.Duration, _ float64) float64 {
				return map[bool]float64{true: 50}[since < 3*time.Minute]
			}), "",
		},
		{
			"a follower has an outdated count",
			only("stave_catalog_leaderless_buckets", func(s series, _ time.Duration, _ float64) float64 {
				return map[bool]float64{true: 2}[s.node == "n3"]
			}), "",
		},
		{"writes are rejected", only("stave_server_requests_total", func(s series, since time.Duration, was float64) float64 {
			if s.label == "BUSY" {
				return since.Seconds()
			}
			return was
		}), "StaveRejectingWrites c1"},
	} {
		got := fired(t, engine, rules, scraped(tt.change))
		if text := strings.Join(got, ", "); text != tt.want {
			t.Errorf("%s: fired alerts = %q, want %q", tt.name, text, tt.want)
		}
		for _, a := range got {
			name, _, _ := strings.Cut(a, " ")
			shown[name] = true
		}
	}

	for _, r := range rules {
		if !shown[r.Alert] {
			t.Errorf("no test case fires %s", r.Alert)
		}
	}
}
