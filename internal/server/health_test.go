package server_test

import (
	"strings"
	"testing"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func TestHealth(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		h := healthpb.NewHealthClient(s.Conn)
		for _, name := range []string{"", "stave.v1.Catalog"} {
			if r := testkit.Must(h.Check(s.Ctx(),
				&healthpb.HealthCheckRequest{Service: name}))(t); r.GetStatus() != healthpb.HealthCheckResponse_SERVING {
				t.Errorf("%q: %v", name, r)
			}
		}

		if _, err := h.Check(s.Ctx(), &healthpb.HealthCheckRequest{Service: "x"}); err == nil {
			t.Error("the health check for an unknown service succeeded, want an error")
		}

		w := testkit.Must(h.Watch(s.Ctx(), &healthpb.HealthCheckRequest{}))(t)
		if r := testkit.Must(w.Recv())(t); r.GetStatus() != healthpb.HealthCheckResponse_SERVING {
			t.Errorf("unexpected health watch response: %v", r)
		}
	})
}

func TestReady_ExpiredCertificate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		n := s.Nodes[0]
		renew := func(d time.Duration) {
			testkit.Must(certs.Issue{Dir: s.CA.Dir, ValidFor: d, Overwrite: true}.Node("n1", nil))(t)
			testkit.Must(n.Node.TLS().Refresh())(t)
		}

		renew(2 * time.Second)
		time.Sleep(3 * time.Second)
		if _, err := n.Srv.Handlers.Ready(s.Ctx()); err == nil || !strings.Contains(err.Error(), "CERTIFICATE") {
			t.Errorf("Ready() = %v, want a CERTIFICATE error", err)
		}

		renew(time.Hour)
		testkit.Must(n.Srv.Handlers.Ready(s.Ctx()))(t)
	})
}
