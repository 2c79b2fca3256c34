package tlscreds

import (
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
)

// NodeKeyOf returns a fingerprint of a certificate's key and node IDs, or "" if it identifies no node.
func NodeKeyOf(c *x509.Certificate) string {
	nodes, _ := NodesOf(c) // a malformed certificate has no node IDs
	if len(nodes) == 0 {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(slices.Concat(c.RawSubjectPublicKeyInfo, []byte(strings.Join(nodes, " ")))))
}

// NodeKey returns NodeKeyOf the current certificate.
func (c *Credentials) NodeKey() string { return NodeKeyOf(c.loaded.Load().cert.Leaf) }

// SetRevocations sets the function that reports whether a NodeKey is revoked. A peer with such a key fails every
// handshake and Verify, and Refresh closes its connections.
func (c *Credentials) SetRevocations(isRevoked func(key string) bool) { c.isRevoked.Store(&isRevoked) }

// CheckRevocation returns an error if the first certificate of a chain has a revoked key. The chain may be empty.
func (c *Credentials) CheckRevocation(chain []*x509.Certificate) error {
	isRevoked := c.isRevoked.Load()
	if isRevoked == nil || len(chain) == 0 {
		return nil
	}
	if key := NodeKeyOf(chain[0]); key == "" || !(*isRevoked)(key) {
		return nil
	}
	return fmt.Errorf("the key of %q was revoked after the node was removed; "+
		"issue a certificate with a new key, as 'stave cert node' does", chain[0].Subject.CommonName)
}
