package raftnode

import (
	"cmp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/sizing"
)

// maxMeasuredTables limits the number of time series.
const maxMeasuredTables = 1000

// measuredTable is a table of which at least one bucket has a known size.
type measuredTable struct {
	*catalog.Table
	sizing.Totals
}

// tableMetric is a metric that the leader exports for each measuredTable.
type tableMetric struct {
	name, help string
	value      func(measuredTable) int64
}

var tableMetrics = []tableMetric{
	{
		"stave_table_size_bytes", "Total of the known bucket sizes of a table, for one replica.",
		func(t measuredTable) int64 { return t.KnownBytes },
	},
	{
		"stave_table_unknown_size_buckets", "Number of a table's buckets whose size is unknown.",
		func(t measuredTable) int64 { return t.UnknownBuckets },
	},
	{
		"stave_table_largest_bucket_bytes", "Largest known bucket size of a table.",
		func(t measuredTable) int64 { return t.LargestBytes },
	},
	{
		"stave_table_buckets", "Bucket count of a table, or of its new partitions.",
		func(t measuredTable) int64 { return int64(t.Buckets) },
	},
	{
		"stave_table_target_bucket_bytes", "Target bucket size of a table, or 0 if it has none.",
		func(t measuredTable) int64 {
			target, _ := t.SizeTarget()
			return target.Bytes
		},
	},
}

func (c *collector) tableDesc(m tableMetric) *prometheus.Desc {
	// The database label hides a series from scrapers that may not read it.
	return prometheus.NewDesc(m.name, m.help, []string{"database", "table"}, prometheus.Labels{"node": c.cfg.ID})
}

func (c *collector) collectTables(ch chan<- prometheus.Metric) {
	tables := c.measureTables()
	for _, m := range tableMetrics {
		desc := c.tableDesc(m)
		for _, t := range tables {
			ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(m.value(t)), t.Database(), t.Path)
		}
	}
}

// measureTables returns the largest tables, or none unless this node is the leader.
func (c *collector) measureTables() (tables []measuredTable) {
	l := c.role.currentLeadership()
	if l == nil {
		return nil
	}
	st := c.fsm.State()
	view := l.sizes.View(st)
	if view.IsEmpty() {
		return nil
	}

	for t := range st.Tables("") {
		if totals := view.Totals(t); totals.KnownBuckets > 0 {
			tables = append(tables, measuredTable{Table: t, Totals: totals})
		}
	}
	slices.SortStableFunc(tables, func(a, b measuredTable) int { return cmp.Compare(b.KnownBytes, a.KnownBytes) })
	return tables[:min(len(tables), maxMeasuredTables)]
}
