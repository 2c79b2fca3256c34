package server_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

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
