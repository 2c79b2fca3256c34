package client

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/client/internal/call"
)

// metrics contains the client's counters. The counters are maintained even if no registerer is
// configured.
type metrics struct {
	calls   call.Metrics
	lookups *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer, clientName string) (*metrics, error) {
	calls := call.Metrics{
		Attempts: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "stave_client_attempts_total", Help: "Total number of call attempts, including first attempts.",
		}),
		Retries: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_client_retries_total", Help: "Total number of call retries, by reason.",
		}, []string{"reason"}),
		Batched: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_client_batched_total", Help: "Total number of commands and reads sent in batches, including retries.",
		}, []string{"kind"}),
		Batches: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_client_batches_total", Help: "Total number of batches of commands and reads sent.",
		}, []string{"kind"}),
	}
	m := &metrics{
		calls: calls,
		lookups: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_client_layout_lookups_total",
			Help: "Total number of layout cache misses and of the reads that they caused.",
		}, []string{"result"}),
	}
	if reg == nil {
		return m, nil
	}

	reg = prometheus.WrapRegistererWith(prometheus.Labels{"client_name": clientName}, reg)
	return m, errors.Join(
		registerShared(reg, &m.calls.Attempts),
		registerShared(reg, &m.calls.Retries),
		registerShared(reg, &m.calls.Batched),
		registerShared(reg, &m.calls.Batches),
		registerShared(reg, &m.lookups),
	)
}

// registerShared registers a collector. If another client has already registered the same collector, it
// uses the existing one.
func registerShared[C prometheus.Collector](reg prometheus.Registerer, c *C) error {
	err := reg.Register(*c)
	var there prometheus.AlreadyRegisteredError
	if errors.As(err, &there) {
		if old, ok := there.ExistingCollector.(C); ok {
			*c = old
			return nil
		}
	}
	return err
}
