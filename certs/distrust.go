package certs

import (
	"crypto/tls"
	"crypto/x509"
	"time"
)

// TLS verifies a certificate only in the handshake. Without the checks in this file, the holder of a stolen
// key could outlast its expiration, and even the replacement of the CA, by keeping a connection open.

// openPeer is the peer of an open connection.
type openPeer struct {
	chain     []*x509.Certificate // the leaf comes first
	connected time.Time
	// outlivesExpiry is set if only the removal of the CA closes the connection.
	outlivesExpiry bool
	disconnect     func()

	verifiedWith *material // protected by Credentials.refreshMu
}

// AfterDistrust arranges for f to be called once the verified certificate of a connection's peer has expired,
// or its CA has been removed. It has no effect if s has no verified certificate. Call stop when the connection
// is closed.
//
// Refresh calls f, which must not block. A node calls Refresh every five seconds, and closes the connections
// to its own ports in this way.
func (c *Credentials) AfterDistrust(s tls.ConnectionState, f func()) (stop func()) {
	if len(s.VerifiedChains) == 0 {
		return func() {}
	}
	return c.track(&openPeer{chain: s.VerifiedChains[0], disconnect: f})
}

func (c *Credentials) track(p *openPeer) (stop func()) {
	p.connected = time.Now()
	c.peers.Store(p, nil)
	return func() { c.peers.Delete(p) }
}

// disconnectDistrusted disconnects the peers that are no longer trusted. The caller must hold refreshMu.
func (c *Credentials) disconnectDistrusted() {
	m := c.loaded.Load()
	for key := range c.peers.Range {
		p := key.(*openPeer) // the only type in the map
		expired := !p.outlivesExpiry && p.hasExpired()
		if expired || !p.verifyIssuer(m) {
			c.peers.Delete(p)
			p.disconnect()
		}
	}
}

func (p *openPeer) hasExpired() bool {
	now := time.Now()
	for _, cert := range p.chain {
		if now.After(cert.NotAfter) {
			return true
		}
	}
	return false
}

// verifyIssuer reports whether the CAs in m would have accepted the peer when it connected.
func (p *openPeer) verifyIssuer(m *material) bool {
	if p.verifiedWith == m {
		return true
	}

	options := x509.VerifyOptions{
		Roots: m.roots, Intermediates: x509.NewCertPool(), CurrentTime: p.connected,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}, // the handshake has checked the usage
	}
	for _, cert := range p.chain[1:] {
		options.Intermediates.AddCert(cert)
	}
	if _, err := p.chain[0].Verify(options); err != nil {
		return false
	}

	p.verifiedWith = m
	return true
}
