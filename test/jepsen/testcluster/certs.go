package testcluster

import (
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/stavedb/stave/certs"
)

// issue makes the certificates of all hosts of a cluster with TLS.
func (c Config) issue(nodes []string) error {
	if !c.TLS {
		return nil
	}
	i := c.authority()
	err := i.CA()
	for _, id := range nodes {
		if err == nil {
			_, err = i.Node(id, []string{id})
		}
	}
	if err == nil {
		_, err = i.Client(ClientHost)
	}
	return err
}

func (c Config) authority() certs.Issue {
	return certs.Issue{Dir: filepath.Join(c.Dir, "certs"), ValidFor: 10 * 365 * 24 * time.Hour}
}

// Principal returns the directory with the certificate of a client, and makes the
// certificate if it does not exist. The cluster must have TLS.
func (c *Cluster) Principal(name string) (string, error) {
	dir, err := c.cfg.authority().Client(name)
	if errors.Is(err, fs.ErrExist) {
		return c.cfg.certsDir(name), nil
	}
	return dir, err
}

// CertsDir returns the directory of a host's certificate; empty without TLS.
func (c *Cluster) CertsDir(host string) string { return c.cfg.certsDir(host) }

func (c Config) certsDir(host string) string {
	if !c.TLS {
		return ""
	}
	return filepath.Join(c.Dir, "certs", host)
}

// credentials returns the certificate of a host; nil without TLS.
func (c Config) credentials(host string) (*certs.Credentials, error) {
	if !c.TLS {
		return nil, nil
	}
	return certs.Open(certs.InDir(c.certsDir(host)))
}
