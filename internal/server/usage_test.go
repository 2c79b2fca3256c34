package server

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func TestUsage_OnlyOfReadableDatabases(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		ann := s.at(s.nodes[0], "ann")
		s.ok(ann.grant("ann operator"), ann.createDatabase("shop"), ann.createDatabase("secret"),
			ann.grant("bob reader shop"))
		registry, sizes := prometheus.NewRegistry(),
			prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "stave_size"}, []string{"database"})
		registry.MustRegister(sizes)
		sizes.WithLabelValues("shop")
		sizes.WithLabelValues("secret")
		srv := s.serve(Config{Node: s.nodes[0].node, Gatherer: registry}).srv
		for name, want := range map[string]int{"ann": 2, "bob": 1, "eve": 0} {
			status := must(pb.NewClusterClient(s.conn(s.nodes[0], name)).Status(s.ctx(), &pb.StatusRequest{
				QueryMembers: true,
			}))(t)
			if len(status.GetDatabaseUsage()) != want || status.GetUsage().GetUsedBytes() == 0 {
				t.Errorf("%s sees the wrong usage: databases = %v, cluster = %v", name,
					status.GetDatabaseUsage(), status.GetUsage())
			}
			c, page := &call{caller: caller{name: name}}, httptest.NewRecorder()
			ctx := context.WithValue(s.ctx(), callKey{}, c)
			s.ok(srv.authorize(ctx, c, &pb.StatusRequest{}))
			srv.serveMetrics(page, httptest.NewRequestWithContext(ctx, http.MethodGet, "/metrics", nil))
			if strings.Count(page.Body.String(), "database=") != want {
				t.Errorf("metrics scraped by %s have the wrong number of database series: %s", name, page.Body)
			}
		}
	})
}

func TestCaller_IPv6NetworkIsOneAccount(t *testing.T) {
	account := func(remote string) string { return (&caller{remote: remote}).account() }
	if a, b, c := account("[2001:db8::1]:1"), account("[2001:db8::2]:2"), account("[2001:db8:1::1]:1"); a != b || a == c {
		t.Errorf("accounts = %s, %s and %s, want only the first two to be equal", a, b, c)
	}
}
