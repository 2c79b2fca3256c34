package raftnode

import (
	"fmt"
	"time"

	"github.com/stavedb/stave/certs"
)

// TLS returns the certificates of Config.TLS; nil: connections are not protected.
func (n *Node) TLS() *certs.Credentials { return n.cfg.TLS }

// protects returns an error if other machines can reach a listen address, and neither certificates nor
// Insecure are set.
func (c Config) protects(addr string) error {
	if c.TLS != nil || c.Insecure || certs.Loopback(addr) {
		return nil
	}
	return fmt.Errorf("%s is reached from other machines, and there are no certificates: anyone who connects could destroy the cluster; "+
		"set TLS, or Insecure in a trusted network", addr)
}

const (
	// certificateInterval is how often the certificate files are checked for changes.
	certificateInterval = 5 * time.Second
	// certificateReminder is how often a certificate that needs attention is logged again.
	certificateReminder = 24 * time.Hour
)

// refreshCertificates reads changed certificate files while the node runs.
func (n *Node) refreshCertificates() {
	var logged time.Time
	for ok := true; ok; ok = n.replica.Sleep(certificateInterval) {
		if changed, _ := n.cfg.TLS.Refresh(); changed { // Problem returns the error
			n.log.Info("certificates replaced", "name", n.cfg.TLS.Name(), "end", n.cfg.TLS.Expiry())
			logged = time.Time{}
		}
		if p := n.cfg.TLS.Problem(); p != "" && time.Since(logged) >= certificateReminder {
			logged = time.Now()
			n.log.Warn("certificates need attention", "problem", p)
		}
	}
}
