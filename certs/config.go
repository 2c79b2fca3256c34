package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
)

// base returns the part that all configurations share.
func (m *material) base() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		RootCAs:    m.roots, ClientCAs: m.roots,
		Certificates: []tls.Certificate{m.cert},
		// Also for a peer that trusts other authorities: its error then names the certificate
		// instead of a missing one.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &m.cert, nil },
		// Each connection is verified again, and no session tickets are sent, which nobody would
		// use.
		SessionTicketsDisabled: true,
	}
}

// Server returns the configuration of an API or HTTP port. Each connection uses the latest
// certificate, and auth says whether callers need one. protocols are the ALPN protocols.
func (c *Credentials) Server(auth tls.ClientAuthType, protocols ...string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: protocols,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			t := c.loaded.Load().base()
			t.ClientAuth, t.NextProtos = auth, protocols
			return t, nil
		},
	}
}

// Client returns the configuration of one connection to an API or HTTP port.
func (c *Credentials) Client() *tls.Config { return c.loaded.Load().base() }

// Caller returns the common name of a connection's verified certificate; empty if it has no
// certificate.
func Caller(s tls.ConnectionState) string {
	if len(s.VerifiedChains) == 0 {
		return ""
	}
	return s.VerifiedChains[0][0].Subject.CommonName
}

// CallerNodes returns the node IDs in a connection's verified certificate, or nil for a client. The
// nodes are not necessarily members of the cluster.
func CallerNodes(s tls.ConnectionState) []string {
	if len(s.VerifiedChains) == 0 {
		return nil
	}
	nodes, _ := nodesOf(s.VerifiedChains[0][0]) //nolint:errcheck // a malformed certificate names no node
	return nodes
}

// errNoNode refuses a certificate that is not for a node, on a connection between nodes.
var errNoNode = errors.New("the certificate is not one of a node: it has no URI " + uriScheme + "://" + uriHost + "/ID")

// AcceptPeer performs the server side of the handshake on a connection between nodes. It returns
// the node ids in the peer's certificate.
func (c *Credentials) AcceptPeer(ctx context.Context, conn net.Conn) (*tls.Conn, []string, error) {
	t := c.loaded.Load().base()
	t.DynamicRecordSizingDisabled = true
	t.ClientAuth, t.VerifyConnection = tls.RequireAndVerifyClientCert, verifyNode
	return c.shakeHands(ctx, tls.Server(conn, t))
}

// DialPeer performs the client side of that handshake. The peer may have any address.
func (c *Credentials) DialPeer(ctx context.Context, conn net.Conn) (*tls.Conn, []string, error) {
	m := c.loaded.Load()
	t := m.base()
	t.DynamicRecordSizingDisabled = true
	t.InsecureSkipVerify = true // nodes are identified by id, not by address; VerifyConnection does all other checks
	t.VerifyConnection = func(s tls.ConnectionState) error {
		var between [][]byte
		for _, c := range s.PeerCertificates[1:] {
			between = append(between, c.Raw)
		}
		if _, err := m.verify(s.PeerCertificates[0], between, x509.ExtKeyUsageServerAuth); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		return verifyNode(s)
	}
	return c.shakeHands(ctx, tls.Client(conn, t))
}

// verifyNode refuses a certificate that is not for a node.
func verifyNode(s tls.ConnectionState) error {
	nodes, err := nodesOf(s.PeerCertificates[0])
	if err == nil && len(nodes) == 0 {
		return errNoNode
	}
	return err
}

func (c *Credentials) shakeHands(ctx context.Context, conn *tls.Conn) (*tls.Conn, []string, error) {
	if err := conn.HandshakeContext(ctx); err != nil {
		RefusePlain(err)
		return nil, nil, c.Explain(err)
	}
	nodes, err := nodesOf(conn.ConnectionState().PeerCertificates[0])
	if err != nil {
		return nil, nil, fmt.Errorf("peer certificate: %w", err)
	}
	return conn, nodes, nil
}

// Verify returns s with the chains of its peer's certificate to the CAs of c, or without chains if those
// do not trust it as a client. Use it for connections that another configuration has accepted.
func (c *Credentials) Verify(s tls.ConnectionState) tls.ConnectionState {
	s.VerifiedChains = nil
	if len(s.PeerCertificates) > 0 {
		o := x509.VerifyOptions{Roots: c.loaded.Load().roots, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
		for _, cert := range s.PeerCertificates[1:] {
			o.Intermediates.AddCert(cert)
		}
		s.VerifiedChains, _ = s.PeerCertificates[0].Verify(o) //nolint:errcheck // there are no chains then
	}
	return s
}

// Files returns the argument of Open.
func (c *Credentials) Files() Files { return c.files }
