package server

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// databaseUsage returns the usage of the largest databases. It considers only databases that the
// caller may read.
func databaseUsage(ctx context.Context, st *state.State) (out []*pb.Usage) {
	perms := callerPermissions(ctx)
	for _, d := range st.LargestDatabases(func(name string) bool { return perms.Allows(catalog.Reader, name) }) {
		out = append(out, &pb.Usage{Database: d.Name, UsedBytes: uint64(d.Used), QuotaBytes: uint64(d.Quota)})
	}
	return out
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
