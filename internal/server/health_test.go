package server

import (
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/certs"
)

func TestReady_ExpiredCertificate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		n := s.nodes[0]
		renew := func(d time.Duration) {
			must(certs.Issue{Dir: s.ca.Dir, ValidFor: d, Overwrite: true}.Node("n1", nil))(t)
			must(n.node.TLS().Refresh())(t)
		}
		renew(2 * time.Second)
		time.Sleep(3 * time.Second)
		if _, err := n.srv.Ready(s.ctx()); err == nil || !strings.Contains(err.Error(), "CERTIFICATE") {
			t.Errorf("Ready() = %v, want a CERTIFICATE error", err)
		}
		renew(time.Hour)
		must(n.srv.Ready(s.ctx()))(t)
	})
}
