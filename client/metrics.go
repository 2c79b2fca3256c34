package client

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics contains the client's counters. The counters are maintained even if no registerer is
// configured.
type metrics struct {
	attempts         prometheus.Counter
	retries          *prometheus.CounterVec
	batched, batches *prometheus.CounterVec
	lookups          *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer, clientName string) (*metrics, error) {
	m := &metrics{
		attempts: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "stave_client_attempts_total", Help: "Total number of call attempts, including first attempts.",
		}),
		retries: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_client_retries_total", Help: "Total number of call retries, by reason.",
		}, []string{"reason"}),
		batched: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_client_batched_total", Help: "Total number of commands and reads sent in batches, including retries.",
		}, []string{"kind"}),
		batches: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_client_batches_total", Help: "Total number of batches of commands and reads sent.",
		}, []string{"kind"}),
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
		registerShared(reg, &m.attempts),
		registerShared(reg, &m.retries),
		registerShared(reg, &m.batched),
		registerShared(reg, &m.batches),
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

var retryReasons = [...]string{
	verdictRetry:              "busy",
	verdictRetryElsewhere:     "elsewhere",
	verdictAmbiguous:          "unclear",
	verdictAmbiguousElsewhere: "broken",
	verdictExpired:            "session",
	verdictRestored:           "restored",
}

func (m *metrics) countRetry(s verdict) { m.retries.WithLabelValues(retryReasons[s]).Inc() }
