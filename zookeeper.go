package stave

import (
	"cmp"
	"crypto/tls"
	"maps"
	"net"
	"slices"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/zookeeper"
	"github.com/stavedb/stave/raftnode"
)

// zooKeeperTLS returns the TLS configuration of the ZooKeeper ports. Unlike the other ports, they accept
// TLS 1.2, because Java clients before ZooKeeper 3.9 offer nothing newer by default.
func zooKeeperTLS(c *certs.Credentials) *tls.Config {
	config := c.Server(tls.RequireAndVerifyClientCert)
	if c.Files().CA == "" {
		config = c.Server(tls.NoClientCert)
	}

	latest := config.GetConfigForClient
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		t, err := latest(hello)
		if err != nil {
			return nil, err
		}

		t.MinVersion = tls.VersionTLS12
		t.CipherSuites = []uint16{
			tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
			tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
			tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
		}
		return t, nil
	}
	return config
}

// zooKeeperPorts returns the ports in the order of ZooKeeperConfig.ports. A disabled port has no listener.
func (c *Config) zooKeeperPorts() []zookeeper.Port {
	z := &c.ZooKeeper
	var secure *tls.Config
	if credentials := cmp.Or(z.TLS, c.TLS); credentials != nil {
		secure = zooKeeperTLS(credentials)
	}
	ports := []zookeeper.Port{{Listener: z.Listener, TLS: secure}, {Listener: z.TLSListener, TLS: secure}}
	if z.Plaintext {
		ports[0].TLS = nil
	}
	return ports
}

// respondToProbes handles the connections to the ZooKeeper ports until the node has opened.
func (s *Server) respondToProbes() {
	slots := make(chan struct{}, 64)
	for i, p := range s.cfg.zooKeeperPorts() {
		if p.Listener == nil {
			continue
		}
		respond := func(c net.Conn) {
			select {
			case slots <- struct{}{}:
				s.tasks.Go(func() {
					zookeeper.RespondEarly(c, p.TLS)
					<-slots
				})
			default:
				closeConn(c)
			}
		}

		configured := s.cfg.ZooKeeper.ports()[i]
		*configured.listener = rejectUntil(s.opened, p.Listener, &s.tasks, respond)
	}
}

// startZooKeeper starts serving the ZooKeeper ports, if there are any. The API server must exist already.
func (s *Server) startZooKeeper() (err error) {
	z := &s.cfg.ZooKeeper
	ports := slices.DeleteFunc(s.cfg.zooKeeperPorts(), func(p zookeeper.Port) bool { return p.Listener == nil })
	if len(ports) == 0 {
		return nil
	}

	cfg := zookeeper.Config{
		Node: s.node, Limits: s.api.Limits(), Logger: s.cfg.Logger, Registerer: s.metrics,
		RequireAuth: z.RequireAuth, Superusers: z.superusers(), Audit: s.api.Handlers().AuditZooKeeper,
		Observe: s.api.Handlers().ObserveZooKeeper,
	}
	cfg.Words, err = zookeeper.ParseWords(z.FourLetterWords)
	if err != nil {
		return err
	}

	cfg.MinTimeout, cfg.MaxTimeout = z.sessionTimeouts()
	cfg.Users, err = z.readInitialUsers()
	if err != nil {
		return err
	}

	s.publishZooKeeperPorts(cfg.Users)
	started, err := zookeeper.Start(ports, cfg, func(err error) { s.listenerFailed("ZooKeeper", err) })
	if err != nil {
		return err
	}
	s.zookeeper.Store(started)

	for _, p := range ports {
		s.cfg.Logger.Info("serving ZooKeeper clients", "node", s.cfg.ID, "addr", p.Addr().String(), "tls", p.TLS != nil)
	}

	if z.JAASFile != "" || z.TLS != nil {
		s.tasks.Go(func() { s.reloadZooKeeper(cfg.Users) })
	}
	return nil
}

// publishZooKeeperPorts lets the status API list the ports, and what they can authenticate. It also lets the
// members compare their users.
func (s *Server) publishZooKeeperPorts(users map[string]string) {
	var ports raftnode.ZooKeeperPorts
	for _, p := range s.cfg.ZooKeeper.ports() {
		if *p.addr != "" {
			ports.Addrs = append(ports.Addrs, *p.addr)
		}
	}

	if s.cfg.verifiesZooKeeperClients() {
		ports.Identities = append(ports.Identities, znode.SchemeX509)
	}
	for _, user := range slices.Sorted(maps.Keys(users)) {
		ports.Identities = append(ports.Identities, znode.SchemeSASL+":"+user)
	}
	s.node.Monitor().SetZooKeeperPorts(ports)
	s.zooKeeperUsers.Store(&users)
}

// ZooKeeperAddr returns the address of the ZooKeeper port, or "" if there is none.
func (s *Server) ZooKeeperAddr() string { return s.cfg.ZooKeeper.Addr }

// ZooKeeperTLSAddr returns the address of the second ZooKeeper port, or "" if there is none.
func (s *Server) ZooKeeperTLSAddr() string { return s.cfg.ZooKeeper.TLSAddr }
