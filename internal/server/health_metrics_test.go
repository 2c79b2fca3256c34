package server_test

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// Like a status, a scrape must allow for the round trips to the members.
func TestVerdict_MetricsAgreeOnSlowNetwork(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		registries := map[string]*prometheus.Registry{}
		s := testserver.Start(t, testserver.Options{Size: 3, Tune: func(c *testserver.Config) {
			registry := prometheus.NewRegistry()
			registries[c.Node.Status().ID] = registry
			c.Registerer = registry
		}})
		for latency := 50 * time.Millisecond; latency <= 600*time.Millisecond; latency += 50 * time.Millisecond {
			s.Net.SetLatency(latency)
			time.Sleep(10 * time.Second)
		}
		defer s.Net.SetLatency(0)

		leader, _ := testserver.LeaderOf(t, s.Nodes)
		leader.Put("writes still succeed")
		status := testkit.Must(leader.Cluster.Status(s.Ctx(), &pb.StatusRequest{QueryMembers: true}))(t)
		served := map[string]bool{}
		for _, f := range status.GetVerdict().GetFindings() {
			served[f.GetCode()] = true
		}

		for _, n := range s.Nodes {
			if scraped := scrapeFindings(t, registries[n.ID]); !maps.Equal(scraped, served) {
				t.Errorf("the metrics of %s have the findings %q, but the status has %q",
					n.ID, slices.Sorted(maps.Keys(scraped)), slices.Sorted(maps.Keys(served)))
			}
		}
	})
}

// scrapeFindings returns the codes that have findings.
func scrapeFindings(t *testing.T, registry *prometheus.Registry) map[string]bool {
	codes := map[string]bool{}
	for _, family := range testkit.Must(registry.Gather())(t) {
		for _, m := range family.GetMetric() {
			if family.GetName() == "stave_health_findings" && m.GetGauge().GetValue() > 0 {
				codes[m.GetLabel()[1].GetValue()] = true // after cluster_id
			}
		}
	}
	return codes
}
