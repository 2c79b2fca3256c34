package certs

import (
	"crypto/tls"
	"path/filepath"
	"time"

	"github.com/stavedb/stave/internal/base/tlscreds"
)

// File names in a certificate directory.
const (
	CAFile   = "ca.crt"
	CertFile = "tls.crt"
	KeyFile  = "tls.key"
)

// Files contains the paths of a CA bundle, a certificate and its private key. A client that
// authenticates with a token only needs to set the CA field.
type Files struct{ CA, Cert, Key string }

// InDir returns the standard file paths in a certificate directory.
func InDir(dir string) Files {
	return Files{CA: filepath.Join(dir, CAFile), Cert: filepath.Join(dir, CertFile), Key: filepath.Join(dir, KeyFile)}
}

// Credentials contains a certificate, its private key and the trusted CAs. They are loaded from
// files and can be reloaded with Refresh. Credentials is safe for concurrent use.
type Credentials tlscreds.Credentials

func (c *Credentials) inner() *tlscreds.Credentials { return (*tlscreds.Credentials)(c) }

// Open loads credentials from files. If a file is unusable, the error includes its path and the
// reason. An expired certificate is not an error, because the file can be replaced later.
// [Credentials.Problem] reports the expiration instead. Relative paths are resolved once, by Open.
func Open(f Files) (*Credentials, error) {
	c, err := tlscreds.Open(tlscreds.Files(f))
	return (*Credentials)(c), err
}

// OpenServer is like Open, for a port whose certificate is independent of the cluster's CA. The
// certificate can have any issuer and subject. Files.CA holds the CAs of the port's clients, and may be
// empty if they have no certificates. Use the result only for stave.ZooKeeperConfig.TLS.
func OpenServer(f Files) (*Credentials, error) {
	c, err := tlscreds.OpenServer(tlscreds.Files(f))
	return (*Credentials)(c), err
}

// Refresh reloads the files and reports whether they changed. If they are unusable, for example
// because they are partially written, Refresh returns an error and keeps the current credentials. A
// valid certificate is never replaced by one that has expired or is not yet valid. A node refreshes
// the credentials in its configuration by itself.
func (c *Credentials) Refresh() (changed bool, err error) { return c.inner().Refresh() }

// Problem describes any issue with the certificate files that needs an operator's attention, or
// returns "" if there is none. The arguments are the host:port addresses at which clients reach the
// server. The description mentions each address for which the certificate is not valid.
func (c *Credentials) Problem(addresses ...string) string { return c.inner().Problem(addresses...) }

// Expiry returns the earliest expiration time in the certificate's chain.
func (c *Credentials) Expiry() time.Time { return c.inner().Expiry() }

// Files returns the absolute paths of the files.
func (c *Credentials) Files() Files { return Files(c.inner().Files()) }

// Server returns the TLS configuration for a listener. Each new connection uses the most recently
// loaded certificate. The auth argument is the client certificate policy, and the remaining
// arguments are the ALPN protocols.
func (c *Credentials) Server(auth tls.ClientAuthType, protocols ...string) *tls.Config {
	return c.inner().Server(auth, protocols...)
}

// Client returns the TLS configuration for one connection. It does not pick up certificates that
// are loaded later.
func (c *Credentials) Client() *tls.Config { return c.inner().Client() }

// Caller returns the common name in a connection's verified client certificate, or "" if there is
// none.
func Caller(s tls.ConnectionState) string {
	if len(s.VerifiedChains) == 0 {
		return ""
	}
	return s.VerifiedChains[0][0].Subject.CommonName
}

// CallerNodes returns the node IDs in the peer's verified certificate. It returns nil if the peer
// did not present a node certificate. The nodes are not necessarily members of the cluster.
func CallerNodes(s tls.ConnectionState) []string {
	if len(s.VerifiedChains) == 0 {
		return nil
	}
	nodes, _ := tlscreds.NodesOf(s.VerifiedChains[0][0]) // a malformed certificate has no node IDs
	return nodes
}
