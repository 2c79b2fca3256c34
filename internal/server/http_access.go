package server

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/admission"
)

// The authenticated method is HTTP middleware. It authenticates and admits a request, and stores
// the resulting call in the request context. If TLS is on, it rejects requests that have neither a
// certificate nor a token. It also rejects requests that exceed the memory budget.
func (s *Server) authenticated(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := &call{
			caller: newCaller(r.TLS, r.Header.Get(tokenHeader), r.RemoteAddr), request: r, method: r.Method + " " + r.URL.Path,
		}
		if err := s.authorize(r.Context(), c, nil); err != nil {
			s.audit(c, nil, err)
			w.Header().Set("WWW-Authenticate", "Bearer")
			httpError(r.Context(), nil, nil, w, r, s.status(err))
			return
		}
		if err := s.admit(c, socketOf(r.Context()), nil, streamBytes+int64(len(r.RequestURI))+headerSize(r.Header),
			admission.Normal); err != nil {
			w.Header().Set("Connection", "close")
			httpError(r.Context(), nil, nil, w, r, s.status(err))
			return
		}
		defer c.memory.Release()
		w.Header().Del("Connection")
		timeout := bodyTimeout
		if r.Body == http.NoBody {
			timeout = 0
		}
		setReadTimeout(w, timeout)
		h.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), callKey{}, c)))
	})
}

// requireOperator is HTTP middleware that rejects callers that lack the Operator role.
func (s *Server) requireOperator(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := callOf(r.Context())
		perms := callerPermissions(r.Context())
		if perms == undetermined {
			writeError(w, http.StatusServiceUnavailable, errUndetermined)
			return
		}
		if !perms.Allows(catalog.Operator, catalog.AllDatabases) {
			err := requirement{role: catalog.Operator}.denied(&c.caller, catalog.AllDatabases)
			s.audit(c, nil, err)
			writeError(w, http.StatusForbidden, err)
			return
		}
		c.operatorOnly = true
		s.audit(c, nil, nil)
		h.ServeHTTP(w, r)
	})
}

// serveMetrics serves /metrics. Any authenticated caller can scrape this endpoint, so the response
// omits the series for any database that the caller may not read.
func (s *Server) serveMetrics(w http.ResponseWriter, r *http.Request) {
	perms := callerPermissions(r.Context())
	hidden := func(l *dto.LabelPair) bool {
		return l.GetName() == "database" && !perms.Allows(catalog.Reader, l.GetValue())
	}
	promhttp.HandlerFor(prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := s.cfg.Gatherer.Gather()
		for _, f := range families {
			if strings.HasPrefix(f.GetName(), "stave_") { // the registry may belong to the embedding application
				f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool {
					return slices.ContainsFunc(m.GetLabel(), hidden)
				})
			}
		}
		return slices.DeleteFunc(families, func(f *dto.MetricFamily) bool { return len(f.GetMetric()) == 0 }), err
	}), promhttp.HandlerOpts{}).ServeHTTP(w, r)
}
