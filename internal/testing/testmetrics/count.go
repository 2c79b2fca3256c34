// Package testmetrics reads Prometheus metrics in tests.
package testmetrics

import (
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// Count returns the sum of a counter, or the number of samples in a histogram, over the series that have all the given
// labels. A label is written as "name=value".
func Count(t testing.TB, metrics prometheus.Gatherer, name string, labels ...string) int {
	t.Helper()
	count := 0
	for _, family := range testkit.Must(metrics.Gather())(t) {
		if family.GetName() != name {
			continue
		}
		for _, m := range family.GetMetric() {
			if hasLabels(m, labels) {
				count += int(m.GetCounter().GetValue()) + int(m.GetHistogram().GetSampleCount())
			}
		}
	}
	return count
}

func hasLabels(m *dto.Metric, labels []string) bool {
	matches := 0
	for _, l := range m.GetLabel() {
		if slices.Contains(labels, l.GetName()+"="+l.GetValue()) {
			matches++
		}
	}
	return matches == len(labels)
}
