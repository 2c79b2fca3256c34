package raftnode

import (
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/certs"
)

// TLS returns Config.TLS, which is nil if TLS is disabled.
func (n *Node) TLS() *certs.Credentials { return n.cfg.TLS }

// checkSecure returns an error if a listen address is reachable from other machines and neither TLS
// nor Insecure is set.
func (c Config) checkSecure(addr string) error {
	if c.TLS != nil || c.Insecure || certs.Loopback(addr) {
		return nil
	}
	return fmt.Errorf("%s is reachable from other machines, but no certificates are configured, "+
		"so anyone who connects could destroy the cluster; "+
		"set TLS, or set Insecure on a trusted network", addr)
}

// operatorHealth reports the initial operators that the cluster was not created with, because the first
// leader had another list or TLS was off. The first change to the permissions makes the setting obsolete.
func (h *healthMonitor) operatorHealth(st *state.State) (out []HealthIssue) {
	if st.Incarnation().IsZero() || !st.HasInitialAccess() {
		return nil
	}

	for _, name := range h.cfg.InitialOperators {
		if _, ok := st.Principal(name); ok {
			continue
		}
		out = append(out, HealthIssue{Code: "INITIAL_OPERATOR", Message: fmt.Sprintf(
			"%s is configured as an initial operator, but the cluster was created without it; remove the setting, "+
				"or run 'stave access grant %[1]s operator' as an operator or with a node's certificate", name)})
	}
	return out
}

const (
	// certificateInterval is how often the certificate files are checked for changes.
	certificateInterval = 5 * time.Second
	// certificateReminder is how often a certificate warning is repeated in the log.
	certificateReminder = 24 * time.Hour
)

// refreshCertificates reloads the certificate files whenever they change, until the node stops.
func (n *Node) refreshCertificates() {
	var logged time.Time
	for {
		if changed, _ := n.cfg.TLS.Refresh(); changed { // any error is reported by TLS.Problem
			n.log.Info("certificates reloaded", "name", n.cfg.TLS.Name(), "end", n.cfg.TLS.Expiry())
			logged = time.Time{}
		}
		if p := n.cfg.TLS.Problem(); p != "" && time.Since(logged) >= certificateReminder {
			logged = time.Now()
			n.log.Warn("certificates need attention", "problem", p)
		}

		if !n.replica.Sleep(certificateInterval) {
			return
		}
	}
}
