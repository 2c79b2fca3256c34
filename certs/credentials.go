package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Names of the files in a directory of certificates.
const (
	CAFile   = "ca.crt"
	CertFile = "tls.crt"
	KeyFile  = "tls.key"
)

// endsSoon is how long before its end Problem reports a certificate.
const endsSoon = 14 * 24 * time.Hour

// Files are the paths of a certificate, its key and the trusted authorities. A client that uses a
// token needs only CA.
type Files struct{ CA, Cert, Key string }

// InDir returns the files of a directory of certificates.
func InDir(dir string) Files {
	return Files{CA: filepath.Join(dir, CAFile), Cert: filepath.Join(dir, CertFile), Key: filepath.Join(dir, KeyFile)}
}

// Credentials are a certificate, its key and the trusted authorities, read from files. Refresh
// reads them again. All methods may be called concurrently.
type Credentials struct {
	files   Files
	loaded  atomic.Pointer[material]
	reading sync.Mutex            // one Refresh at a time
	unread  atomic.Pointer[error] // why the current files cannot be used; nil if they can
}

// material is the content of the files from one read.
type material struct {
	pem   [3][]byte // as in Files
	cert  tls.Certificate
	roots *x509.CertPool
	nodes []string
	// from and to are the time in which the certificate and the authority that signed it are valid.
	from, to time.Time
}

// Open reads credentials. The error names the file that cannot be used, and why. An expired
// certificate is no error, since its file may be replaced: see Problem.
func Open(f Files) (*Credentials, error) {
	c := &Credentials{files: f}
	m, err := read(f)
	if err != nil {
		return nil, err
	}
	c.loaded.Store(m)
	return c, nil
}

// Refresh reads the files again and reports whether they have changed. If they cannot be used, for
// example because they are half written, the credentials stay unchanged. A valid certificate is
// never replaced by one that has expired or is not valid yet.
func (c *Credentials) Refresh() (changed bool, err error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	old := c.loaded.Load()
	m, err := read(c.files)
	if err == nil && !m.valid() && old.valid() {
		err = fmt.Errorf("certificates: %s is only valid from %s to %s", c.files.Cert, date(m.from), date(m.to))
	}
	if err != nil {
		c.unread.Store(&err)
		return false, err
	}
	c.unread.Store(nil)
	if slices.EqualFunc(m.pem[:], old.pem[:], bytes.Equal) {
		return false, nil
	}
	c.loaded.Store(m)
	return true, nil
}

// Valid reports whether the certificate and its CA are within their validity periods.
func (c *Credentials) Valid() bool { return c.loaded.Load().valid() }

func (m *material) valid() bool {
	now := time.Now()
	return !now.Before(m.from) && !now.After(m.to)
}

// Name returns the certificate's common name.
func (c *Credentials) Name() string { return c.loaded.Load().cert.Leaf.Subject.CommonName }

// Nodes returns the ids of the nodes that the certificate is for; none if it is for a client.
func (c *Credentials) Nodes() []string { return c.loaded.Load().nodes }

// Ends returns when the certificate, or the authority that signed it, expires.
func (c *Credentials) Ends() time.Time { return c.loaded.Load().to }

// String returns the name of the certificate for errors.
func (c *Credentials) String() string {
	return fmt.Sprintf("certificate %s of %q", c.files.Cert, c.Name())
}

// Problem returns instructions if the files need attention, else an empty string. addresses are the
// HOST:PORT by which clients reach the node with this certificate.
func (c *Credentials) Problem(addresses ...string) string {
	m, now := c.loaded.Load(), time.Now()
	var out []string
	switch {
	case now.After(m.to):
		out = append(out, fmt.Sprintf("certificate %s has ended on %s, and nobody accepts it any more: replace the file", c.files.Cert, date(m.to)))
	case now.Before(m.from):
		out = append(out, fmt.Sprintf("certificate %s is valid from %s on, and it is %s here: is the clock wrong?", c.files.Cert, date(m.from), date(now)))
	case m.to.Sub(now) < endsSoon:
		out = append(out, fmt.Sprintf("certificate %s ends on %s: replace the file, it is read without a restart", c.files.Cert, date(m.to)))
	}
	for _, a := range addresses {
		if host, _, err := net.SplitHostPort(a); err == nil && m.cert.Leaf.VerifyHostname(host) != nil {
			out = append(out, fmt.Sprintf("certificate %s does not name %s, so that clients refuse it there: make a certificate that names it", c.files.Cert, a))
		}
	}
	if err := c.unread.Load(); err != nil {
		out = append(out, fmt.Sprintf("the files are not what is in use: %s", *err))
	}
	return strings.Join(out, "; ")
}

func date(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 MST") }

func read(f Files) (*material, error) {
	m := &material{roots: x509.NewCertPool()}
	for i, path := range []string{f.CA, f.Cert, f.Key} {
		if i > 0 && f.Cert == "" && f.Key == "" {
			continue
		}
		var err error
		if m.pem[i], err = os.ReadFile(path); err != nil {
			return nil, fmt.Errorf("certificates: %w", err)
		}
	}
	if !m.roots.AppendCertsFromPEM(m.pem[0]) {
		return nil, fmt.Errorf("certificates: %s holds no certificate in PEM", f.CA)
	}
	if m.pem[1] == nil { // without a certificate, nothing can expire
		m.cert.Leaf, m.to = &x509.Certificate{}, time.Date(9999, 12, 31, 0, 0, 0, 0, time.UTC)
		return m, nil
	}
	var err error
	if m.cert, err = tls.X509KeyPair(m.pem[1], m.pem[2]); err != nil {
		return nil, fmt.Errorf("certificates: %s with %s: %w", f.Cert, f.Key, err)
	}
	leaf := m.cert.Leaf
	if leaf.Subject.CommonName == "" {
		return nil, fmt.Errorf("certificates: %s has no common name, which says whose it is", f.Cert)
	}
	if m.nodes, err = nodesOf(leaf); err != nil {
		return nil, fmt.Errorf("certificates: %s: %w", f.Cert, err)
	}
	usages := []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if len(m.nodes) > 0 {
		usages = append(usages, x509.ExtKeyUsageServerAuth)
	}
	m.from, m.to = leaf.NotBefore, leaf.NotAfter
	for _, usage := range usages {
		chains, err := m.verify(leaf, m.cert.Certificate[1:], usage)
		if invalid := (x509.CertificateInvalidError{}); errors.As(err, &invalid) && invalid.Reason == x509.Expired {
			m.limitValidity(invalid.Cert)
			continue // Problem reports it
		}
		if err != nil {
			return nil, fmt.Errorf("certificates: %s does not fit %s: %w", f.Cert, f.CA, err)
		}
		for _, signer := range chains[0][1:] {
			m.limitValidity(signer)
		}
	}
	return m, nil
}

// limitValidity narrows the validity period to that of a certificate in the chain.
func (m *material) limitValidity(c *x509.Certificate) {
	if c.NotBefore.After(m.from) {
		m.from = c.NotBefore
	}
	if c.NotAfter.Before(m.to) {
		m.to = c.NotAfter
	}
}

// verify checks a certificate against the trusted authorities.
func (m *material) verify(leaf *x509.Certificate, between [][]byte, usage x509.ExtKeyUsage) ([][]*x509.Certificate, error) {
	o := x509.VerifyOptions{Roots: m.roots, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usage}}
	for _, der := range between {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		o.Intermediates.AddCert(c)
	}
	return leaf.Verify(o)
}

// Scheme and host of the URI that names a node in a certificate.
const (
	uriScheme = "stave"
	uriHost   = "node"
)

// nodesOf returns the ids of the nodes that a certificate is for.
func nodesOf(c *x509.Certificate) ([]string, error) {
	var out []string
	for _, u := range c.URIs {
		if u.Scheme != uriScheme {
			continue
		}
		id := strings.TrimPrefix(u.Path, "/")
		if u.Host != uriHost || !validName.MatchString(id) {
			return nil, fmt.Errorf("URI %q is not %s://%s/ID", u, uriScheme, uriHost)
		}
		out = append(out, id)
	}
	return out, nil
}
