package stave

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// metricLabels lists the label names of a node's metrics.
var metricLabels = []string{
	"bound", "client_name", "cluster_id", "code", "commit", "database", "date", "go", "kind", "method", "node", "phase",
	"reason", "result", "severity", "table", "type", "version",
}

// exportMetrics adds a node's metrics to the application's registry, and returns a function that removes them.
func exportMetrics(host prometheus.Registerer, own *prometheus.Registry) (remove func(), err error) {
	err = host.Register(own)
	if err == nil {
		return func() { host.Unregister(own) }, nil
	}

	taken := slices.DeleteFunc(slices.Clone(metricLabels), func(label string) bool { return acceptsLabel(host, label) })
	if len(taken) == 0 {
		return nil, fmt.Errorf("register metrics with Config.Registerer: %w", err)
	}

	renamed := &relabeler{taken: taken}
	renamed.source.Store(own)
	if err := host.Register(renamed); err != nil {
		return nil, fmt.Errorf("register metrics with Config.Registerer: %w", err)
	}
	return func() { renamed.source.Store(nil) }, nil
}

// acceptsLabel reports whether a registry accepts metrics with a label. One that adds a label of that name does not.
func acceptsLabel(host prometheus.Registerer, label string) bool {
	probe := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "stave_label_probe_" + label}, []string{label})
	err := host.Register(probe)
	if err != nil {
		_, isConcurrentProbe := err.(prometheus.AlreadyRegisteredError) //nolint:errorlint // it is never wrapped
		return isConcurrentProbe
	}
	host.Unregister(probe)
	return true
}

// relabeler collects the metrics of a registry, and adds the prefix "stave_" to some label names.
type relabeler struct {
	taken []string
	// source is nil after the node has stopped, because a collector without descriptors cannot be unregistered.
	source atomic.Pointer[prometheus.Registry]
}

// Describe implements prometheus.Collector. It sends nothing, because a descriptor cannot be inspected or changed.
func (*relabeler) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (r *relabeler) Collect(out chan<- prometheus.Metric) {
	source := r.source.Load()
	if source == nil {
		return
	}

	families, err := source.Gather()
	if err != nil {
		out <- prometheus.NewInvalidMetric(prometheus.NewInvalidDesc(err), err)
	}
	for _, family := range families {
		desc := prometheus.NewDesc(family.GetName(), family.GetHelp(), nil, nil)
		for _, m := range family.GetMetric() {
			out <- gatheredMetric{desc: desc, value: m, labels: r.rename(m.GetLabel())}
		}
	}
}

func (r *relabeler) rename(labels []*dto.LabelPair) []*dto.LabelPair {
	labels = slices.Clone(labels) // they belong to the original metric
	for i, label := range labels {
		if slices.Contains(r.taken, label.GetName()) {
			labels[i] = &dto.LabelPair{Name: new("stave_" + label.GetName()), Value: label.Value}
		}
	}
	slices.SortFunc(labels, func(a, b *dto.LabelPair) int { return strings.Compare(a.GetName(), b.GetName()) })
	return labels
}

// gatheredMetric is a prometheus.Metric with a value that has been gathered, and with other labels.
type gatheredMetric struct {
	desc   *prometheus.Desc
	value  *dto.Metric
	labels []*dto.LabelPair
}

// Desc implements prometheus.Metric.
func (m gatheredMetric) Desc() *prometheus.Desc { return m.desc }

// Write implements prometheus.Metric.
func (m gatheredMetric) Write(out *dto.Metric) error {
	out.Label = m.labels
	out.Counter = m.value.GetCounter()
	out.Gauge = m.value.GetGauge()
	out.Histogram = m.value.GetHistogram()
	out.Summary = m.value.GetSummary()
	out.Untyped = m.value.GetUntyped()
	return nil
}
