package stave

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net"
	"time"

	"github.com/stavedb/stave/internal/configerr"
	"github.com/stavedb/stave/internal/zookeeper"
)

// ZooKeeperConfig configures the listener that lets ZooKeeper clients use the cluster. These
// clients can only access znodes, which are separate from tables and keys. See
// docs/guides/zookeeper.md.
type ZooKeeperConfig struct {
	// Addr is the host:port address to listen on. If Addr and Listener are not set, the listener is
	// disabled.
	Addr string
	// Listener is used instead of Addr. The node closes it, even if Start fails.
	Listener net.Listener
	// Plaintext makes the ZooKeeper port accept unencrypted connections, even from other machines
	// and even if Config.TLS is set. Anyone who can connect can then read and change the znodes,
	// subject to the znodes' ACLs. Plaintext does not affect the other ports.
	//
	// If Plaintext is false, the port has the same TLS requirements as the other ports. If
	// Config.TLS is set, a client then needs a certificate from the cluster's CA.
	Plaintext bool
	// MinSessionTimeout and MaxSessionTimeout limit the session timeout that a client can negotiate. Both must
	// be between 1 s and 30 min. The defaults are 1 s and 10 min.
	MinSessionTimeout, MaxSessionTimeout time.Duration
	// ContainerRetention is how long a container znode is kept after its last child was deleted.
	// Only the current leader's value is used, so set the same value on all nodes. The default is
	// 24 h.
	ContainerRetention time.Duration
}

func (c *ZooKeeperConfig) port() port { return port{"ZooKeeper.", &c.Addr, new(string), &c.Listener} }

func (c *Config) validateZooKeeper() error {
	var errs []error
	fail := func(format string, args ...any) { errs = append(errs, configerr.Errorf(format, args...)) }
	z := &c.ZooKeeper
	if _, _, err := net.SplitHostPort(z.Addr); err != nil && z.Addr != "" && z.Listener == nil {
		fail("%s is %q, want host:port", field("ZooKeeper.Addr"), z.Addr)
	}
	if z.Plaintext && z.Addr == "" && z.Listener == nil {
		fail("%s has no effect without %s", field("ZooKeeper.Plaintext"), field("ZooKeeper.Addr"))
	}
	if z.port().exposed() && !z.Plaintext && c.TLS == nil && !c.Insecure && c.seams.Network == nil {
		fail("%s %s is reachable from other machines, but TLS is not configured: set %s, or %s on a trusted network",
			field("ZooKeeper.Addr"), z.Addr, field("TLS"), field("ZooKeeper.Plaintext"))
	}
	shortest, longest := z.sessionTimeouts()
	if shortest < zookeeper.MinTimeout || shortest > zookeeper.MaxTimeout {
		fail("%s is %s, want %s to %s", field("ZooKeeper.MinSessionTimeout"), shortest, zookeeper.MinTimeout,
			zookeeper.MaxTimeout)
	} else if longest < shortest || longest > zookeeper.MaxTimeout {
		fail("%s is %s, want %s to %s", field("ZooKeeper.MaxSessionTimeout"), longest, shortest, zookeeper.MaxTimeout)
	}
	return errors.Join(errs...)
}

func (c *ZooKeeperConfig) sessionTimeouts() (shortest, longest time.Duration) {
	shortest = cmp.Or(c.MinSessionTimeout, time.Second)
	return shortest, cmp.Or(c.MaxSessionTimeout, max(shortest, 10*time.Minute))
}

// startZooKeeper starts serving the ZooKeeper port, if there is one. The API server must exist already.
func (s *Server) startZooKeeper() (err error) {
	z := s.cfg.ZooKeeper
	if z.Listener == nil {
		return nil
	}
	cfg := zookeeper.Config{
		Node: s.node, Limits: s.api.Limits(), AwaitRestore: s.cfg.AwaitRestore, Logger: s.cfg.Logger, Registerer: s.metrics,
	}
	cfg.MinTimeout, cfg.MaxTimeout = z.sessionTimeouts()
	if s.cfg.TLS != nil && !z.Plaintext {
		cfg.TLS = s.cfg.TLS.Server(tls.RequireAndVerifyClientCert)
	}
	s.zookeeper, err = zookeeper.Start(z.Listener, cfg, func(err error) { s.listenerFailed("ZooKeeper", err) })
	if err == nil {
		s.cfg.Logger.Info("serving ZooKeeper clients", "node", s.cfg.ID, "addr", z.Addr, "tls", cfg.TLS != nil)
	}
	return err
}

// ZooKeeperAddr returns the address of the ZooKeeper port, or "" if there is none.
func (s *Server) ZooKeeperAddr() string { return s.cfg.ZooKeeper.Addr }
