package server_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func TestUsage_OnlyOfReadableDatabases(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		s.OK(ann.CreateDatabase("shop"), ann.CreateDatabase("secret"),
			ann.Grant("bob reader shop"))
		registry := prometheus.NewRegistry()
		sizes := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "stave_size"}, []string{"database"})
		registry.MustRegister(sizes)
		sizes.WithLabelValues("shop")
		sizes.WithLabelValues("secret")
		n := s.Serve(server.Config{Node: s.Nodes[0].Node, Gatherer: registry})
		for name, want := range map[string]int{"ann": 2, "bob": 1, "eve": 0} {
			status := testkit.Must(pb.NewClusterClient(s.Conn(s.Nodes[0], name)).Status(s.Ctx(), &pb.StatusRequest{
				QueryMembers: true,
			}))(t)
			if len(status.GetDatabaseUsage()) != want || status.GetUsage().GetUsedBytes() == 0 {
				t.Errorf("%s sees the wrong usage: databases = %v, cluster = %v", name,
					status.GetDatabaseUsage(), status.GetUsage())
			}
			if code, page := s.Get(n, name, "", "/metrics"); code != http.StatusOK || strings.Count(page, "database=") != want {
				t.Errorf("metrics scraped by %s have the wrong number of database series: %s", name, page)
			}
		}
	})
}
