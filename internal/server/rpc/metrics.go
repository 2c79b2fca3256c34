package rpc

import (
	"errors"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/stavedb/stave/internal/base/admission"
)

// metrics contains the transport's Prometheus collectors.
type metrics struct {
	reg            prometheus.Registerer // registers all metrics as one collector (may be a no-op)
	all            *prometheus.Registry  // also contains the metrics of the handlers
	abortedStreams prometheus.Counter
}

func newMetrics(memory *admission.Budget, turnstile *admission.Turnstile) *metrics {
	all := prometheus.NewRegistry()
	with := promauto.With(all)
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "stave_server_request_memory_bytes", Help: "Memory charged to connections, requests and responses.",
	}, func() float64 { return float64(memory.Used()) })

	with.NewGauge(prometheus.GaugeOpts{
		Name: "stave_server_request_memory_limit_bytes", Help: "Memory that connections, requests and responses may use.",
	}).Set(float64(memory.Capacity()))

	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "stave_server_cpu_starved", Help: "1 while the node has work, but gets less than an eighth of a CPU.",
	}, func() float64 {
		if turnstile.IsStarved() {
			return 1
		}
		return 0
	})

	return &metrics{
		all: all,
		abortedStreams: with.NewCounter(prometheus.CounterOpts{
			Name: "stave_server_streams_cut_total",
			Help: "Streams, including watches, closed because the client stopped reading.",
		}),
	}
}

func (m *metrics) register(reg prometheus.Registerer, cluster, node string) error {
	m.reg = prometheus.WrapRegistererWith(prometheus.Labels{"cluster_id": cluster, "node": node}, reg)
	err := m.reg.Register(m.all)
	if errors.As(err, &prometheus.AlreadyRegisteredError{}) {
		return fmt.Errorf("server metrics for node %s are already registered: %w", node, err)
	}
	if err != nil {
		return fmt.Errorf("register metrics: %w", err)
	}
	return nil
}
