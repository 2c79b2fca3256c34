package replog

import (
	"crypto/tls"
	"slices"
	"sync"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/tlscreds"
)

// nodeCertificates identifies the nodes that call a Transport. Verifying a certificate costs more than a fetch, so it
// remembers each node's until the credentials distrust it.
type nodeCertificates struct {
	credentials *tlscreds.Credentials
	verified    sync.Map // from the certificate's bytes to a verifiedNodes
}

type verifiedNodes struct {
	ids []string
	// stop ends the watch for distrust.
	stop func()
}

func newNodeCertificates(credentials *certs.Credentials) *nodeCertificates {
	return &nodeCertificates{credentials: (*tlscreds.Credentials)(credentials)}
}

// includes reports whether the peer of a connection, which may lack TLS, is a node for which isMember returns true.
func (c *nodeCertificates) includes(s *tls.ConnectionState, isMember func(node string) bool) bool {
	hasCertificate := s != nil && len(s.PeerCertificates) > 0
	if !hasCertificate || c.credentials.CheckRevocation(s.PeerCertificates) != nil {
		return false
	}
	return slices.ContainsFunc(c.nodesOf(*s), isMember)
}

func (c *nodeCertificates) nodesOf(s tls.ConnectionState) []string {
	key := string(s.PeerCertificates[0].Raw)
	if known, ok := c.verified.Load(key); ok {
		return known.(verifiedNodes).ids
	}

	s = c.credentials.Verify(s)
	ids := certs.CallerNodes(s)
	if len(ids) == 0 {
		return nil
	}

	nodes := verifiedNodes{ids: ids, stop: c.credentials.AfterDistrust(s, func() { c.verified.Delete(key) })}
	if _, wasKnown := c.verified.LoadOrStore(key, nodes); wasKnown {
		nodes.stop()
	}
	return ids
}

func (c *nodeCertificates) clear() {
	for key, nodes := range c.verified.Range {
		nodes.(verifiedNodes).stop()
		c.verified.Delete(key)
	}
}
