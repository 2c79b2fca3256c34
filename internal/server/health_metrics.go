package server

import (
	"context"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/singleflight"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/protocol/health"
)

// scrapeTimeout limits the wait of a scrape for other nodes. It is below the default timeout of Prometheus, so that
// a slow network does not make this node look down.
const scrapeTimeout = 8 * time.Second

var (
	findingsDesc = prometheus.NewDesc("stave_health_findings",
		"Number of findings in this node's verdict on the cluster.", []string{"code", "severity"}, nil)
	majorityDesc = prometheus.NewDesc("stave_health_majority",
		"1 if this node reaches the leader and a majority of the voters, so that its findings are current.", nil, nil)
)

// verdictCollector exports the verdict that Cluster.Status serves. It works only during a scrape.
type verdictCollector struct {
	server *Server
	// queries lets concurrent scrapes share their calls to the other members.
	queries singleflight.Group
}

// findingKind is the labels of one series.
type findingKind struct {
	code     string
	severity pb.Severity
}

// Describe implements prometheus.Collector.
func (*verdictCollector) Describe(out chan<- *prometheus.Desc) {
	out <- findingsDesc
	out <- majorityDesc
}

// Collect implements prometheus.Collector.
func (c *verdictCollector) Collect(out chan<- prometheus.Metric) {
	result, err, _ := c.queries.Do("", func() (any, error) { return c.queryStatus() })
	if err != nil || c.server.isClosing() { // the other members only look unreachable
		return
	}
	status := result.(*pb.StatusResponse)

	majority := 0.0
	if status.GetMajority() {
		majority = 1
	}
	out <- prometheus.MustNewConstMetric(majorityDesc, prometheus.GaugeValue, majority)

	for kind, count := range countFindings(status.GetVerdict()) {
		severity := strings.ToLower(strings.TrimPrefix(kind.severity.String(), "SEVERITY_"))
		out <- prometheus.MustNewConstMetric(findingsDesc, prometheus.GaugeValue, count, kind.code, severity)
	}
}

// queryStatus has all permissions, because a scrape reveals only codes and counts.
func (c *verdictCollector) queryStatus() (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(c.server.closing, scrapeTimeout)
	defer cancel()

	call := &Call{}
	call.authorized.Store(&authorization{principal: allowAll})
	handlers := &service{Server: c.server}
	return handlers.Status(WithCall(ctx, call), &pb.StatusRequest{QueryMembers: true})
}

// countFindings has a zero for each absent code, so that a rule can tell for how long a finding has existed.
func countFindings(verdict *pb.Verdict) map[findingKind]float64 {
	counts := map[findingKind]float64{}
	for code := range healthcode.Table {
		counts[findingKind{code: code, severity: health.SeverityOf(code)}] = 0
	}
	for _, f := range verdict.GetFindings() {
		counts[findingKind{code: f.GetCode(), severity: f.GetSeverity()}]++
	}
	return counts
}
