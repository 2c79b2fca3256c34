package server

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// metrics contains the server's Prometheus collectors.
type metrics struct {
	commands   prometheus.Counter
	reads      prometheus.Counter
	rounds     prometheus.Counter
	watches    prometheus.Gauge
	events     prometheus.Counter
	rejections *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	with := promauto.With(reg)
	return &metrics{
		commands: with.NewCounter(prometheus.CounterOpts{
			Name: "stave_server_stream_commands_total", Help: "Commands received on command streams or in process.",
		}),
		reads: with.NewCounter(prometheus.CounterOpts{
			Name: "stave_server_stream_reads_total", Help: "Reads received on read streams or in process.",
		}),
		rounds: with.NewCounter(prometheus.CounterOpts{
			Name: "stave_server_stream_read_batches_total", Help: "Batches of reads served on read streams.",
		}),
		watches: with.NewGauge(prometheus.GaugeOpts{
			Name: "stave_server_watches", Help: "Number of open watches.",
		}),
		events: with.NewCounter(prometheus.CounterOpts{
			Name: "stave_server_watch_events_total", Help: "Events sent to watches.",
		}),
		rejections: with.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_server_refused_total", Help: "Connections and messages rejected for exceeding a limit, by limit name.",
		}, []string{"bound"}),
	}
}

// Rejected returns a function that counts a rejection caused by the named limit.
func (s *Server) Rejected(limit string) func() {
	return s.metrics.rejections.WithLabelValues(limit).Inc
}
