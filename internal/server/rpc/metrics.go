package rpc

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/internal/base/admission"
)

// metrics contains the transport's Prometheus collectors.
type metrics struct {
	reg            prometheus.Registerer // registers all metrics as one collector (may be a no-op)
	all            *prometheus.Registry  // also contains the metrics of the handlers
	requests       *prometheus.CounterVec
	duration       *prometheus.HistogramVec
	abortedStreams prometheus.Counter
}

func newMetrics(memory *admission.Budget) *metrics {
	all := prometheus.NewRegistry()
	with := promauto.With(all)
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "stave_server_request_memory_bytes", Help: "Memory charged to connections, requests and responses.",
	}, func() float64 { return float64(memory.Used()) })

	with.NewGauge(prometheus.GaugeOpts{
		Name: "stave_server_request_memory_limit_bytes", Help: "Memory that connections, requests and responses may use.",
	}).Set(float64(memory.Capacity()))

	return &metrics{
		all: all,
		requests: with.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_server_requests_total", Help: "Completed calls, by method and code.",
		}, []string{"method", "code"}),
		duration: with.NewHistogramVec(prometheus.HistogramOpts{
			Name: "stave_server_request_duration_seconds", Help: "Duration of unary calls, by method.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2.5, 14),
		}, []string{"method"}),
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

// observe records the outcome and duration of a unary call.
func (m *metrics) observe(method string, err error, took time.Duration) {
	m.count(method, err)
	m.duration.WithLabelValues(label(method)).Observe(took.Seconds())
}

// count increments the request counter for the call's method and status code.
func (m *metrics) count(method string, err error) {
	m.requests.WithLabelValues(label(method), codeLabel(err)).Inc()
}

func label(method string) string {
	return strings.TrimPrefix(strings.TrimPrefix(method, "/"), "stave.v1.")
}

// codeLabel returns "OK", the name of a Stave error code, or a gRPC code with the prefix "RPC_".
func codeLabel(err error) string {
	st := status.Convert(err)
	if st.Code() == codes.OK {
		return "OK"
	}
	var rpc *api.RPCError
	if e := api.ErrorFromStatus(st); !errors.As(e, &rpc) {
		return api.CodeOf(e).String()
	}
	return "RPC_" + strings.ToUpper(st.Code().String())
}
