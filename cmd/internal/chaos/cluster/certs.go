package cluster

import (
	"errors"
	"io/fs"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/stavedb/stave/certs"
)

// issue creates the certificates of all hosts if the cluster uses TLS. The nodes must be in the
// order of Cluster.hosts, which determines their addresses in the netns backend.
func (c Config) issue(nodes []string) error {
	if !c.TLS {
		return nil
	}

	issuer := c.issuer()
	if err := issuer.CA(); err != nil {
		return err
	}

	for n, id := range nodes {
		if _, err := issuer.Node(id, []string{id, hostName(id), namespaceIP(n).String()}); err != nil {
			return err
		}
	}

	_, err := issuer.Client(ClientHost)
	return err
}

func (c Config) issuer() certs.Issue {
	return certs.Issue{Dir: filepath.Join(c.Dir, "certs"), ValidFor: 10 * 365 * 24 * time.Hour}
}

// Principal returns the certificate directory of the named client, and creates the certificate if
// necessary. The cluster must use TLS.
func (c *Cluster) Principal(name string) (string, error) {
	dir, err := c.cfg.issuer().Client(name)
	if errors.Is(err, fs.ErrExist) {
		return c.cfg.certsDir(name), nil
	}
	return dir, err
}

// CertsDir returns the certificate directory of a host, or "" if TLS is off.
func (c *Cluster) CertsDir(host string) string { return c.cfg.certsDir(host) }

// operators returns the initial operators of the cluster.
func (c Config) operators() []string {
	if !c.TLS {
		return nil
	}
	return []string{ClientHost}
}

func (c Config) certsDir(host string) string {
	if !c.TLS {
		return ""
	}
	return filepath.Join(c.Dir, "certs", host)
}

// credentials returns the TLS credentials of a host, or nil if TLS is off.
func (c Config) credentials(host string) (*certs.Credentials, error) {
	if !c.TLS {
		return nil, nil
	}
	return certs.Open(certs.InDir(c.certsDir(host)))
}

// peerIP returns the IP address of a node or the archive in the sim and netns backends.
func (c Config) peerIP(host string) string {
	return namespaceIP(slices.Index(append(c.NodeIDs(), ArchiveHost), host)).String()
}

// namespaceIP returns the address of the host with the given index in the netns backend. The
// addresses are in a range that is reserved for documentation, and exist only in the namespaces.
func namespaceIP(index int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(index + 1)}) }
