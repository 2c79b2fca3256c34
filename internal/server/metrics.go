package server

import (
	"reflect"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// metrics contains the server's Prometheus collectors.
type metrics struct {
	requests   *prometheus.CounterVec
	duration   *prometheus.HistogramVec
	watches    prometheus.Gauge
	events     prometheus.Counter
	rejections *prometheus.CounterVec

	// methods maps a method label to its *methodMetrics. A method has no series until it is used.
	methods sync.Map
	// items has the unary method of each command and point read, by the type of its request.
	items map[reflect.Type]itemMethod
}

type itemMethod struct {
	label   string
	metrics func() *methodMetrics
}

// methodMetrics holds the series of one method, because a lookup by label takes about as long as an embedded read.
type methodMetrics struct {
	byCode    *prometheus.CounterVec
	succeeded prometheus.Counter
	duration  prometheus.Observer
}

func newMetrics(reg prometheus.Registerer) *metrics {
	with := promauto.With(reg)
	m := &metrics{
		requests: with.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_server_requests_total", Help: "Completed requests, including those in batches, by method and code.",
		}, []string{"method", "code"}),
		duration: with.NewHistogramVec(prometheus.HistogramOpts{
			Name: "stave_server_request_duration_seconds", Help: "Duration of requests, including those in batches, by method.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2.5, 14),
		}, []string{"method"}),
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
	m.items = m.itemMethods()
	return m
}

// itemMethods derives metrics.items from the services, so that a new command or read needs no entry.
func (m *metrics) itemMethods() map[reflect.Type]itemMethod {
	items := map[reflect.Type]itemMethod{}
	for _, service := range Services {
		handlers := reflect.TypeOf(service.HandlerType).Elem()
		for _, method := range service.Methods {
			handler, _ := handlers.MethodByName(method.MethodName)
			request := handler.Type.In(1) // after the context
			label := methodLabel(service.ServiceName + "/" + method.MethodName)
			items[request] = itemMethod{label, sync.OnceValue(func() *methodMetrics { return m.method(label) })}
		}
	}
	return items
}

// labelOf returns the method label for a request of a call. If no request could be decoded, it is the call's own.
func (m *metrics) labelOf(req any, call *Call) string {
	if item, ok := m.items[reflect.TypeOf(req)]; ok {
		return item.label
	}
	return methodLabel(call.Method)
}

// methodOf returns the series for the label that labelOf returns.
func (m *metrics) methodOf(req any, call *Call) *methodMetrics {
	if item, ok := m.items[reflect.TypeOf(req)]; ok {
		return item.metrics()
	}
	return m.method(methodLabel(call.Method))
}

// method returns the series for a method label, which must not be chosen by a client.
func (m *metrics) method(label string) *methodMetrics {
	if known, ok := m.methods.Load(label); ok {
		return known.(*methodMetrics)
	}

	series := &methodMetrics{
		byCode:    m.requests.MustCurryWith(prometheus.Labels{"method": label}),
		succeeded: m.requests.WithLabelValues(label, codeOK),
		duration:  m.duration.WithLabelValues(label),
	}
	m.methods.Store(label, series)
	return series
}

func (m *methodMetrics) observe(code string, took time.Duration) {
	m.duration.Observe(took.Seconds())
	if code == codeOK {
		m.succeeded.Inc()
	} else {
		m.byCode.WithLabelValues(code).Inc()
	}
}

// Rejected returns a function that counts a rejection caused by the named limit.
func (s *Server) Rejected(limit string) func() {
	return s.metrics.rejections.WithLabelValues(limit).Inc
}
