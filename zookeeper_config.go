package stave

import (
	"cmp"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/certs"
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
	// Advertise is a host:port at which every ZooKeeper client can reach this node. If all members have
	// one, the cluster publishes them in /zookeeper/config, and Curator clients use them instead of their
	// connect string. Before 5.6, they then drop its chroot. There is no default. It cannot be set if the node has two ZooKeeper ports.
	Advertise string
	// Plaintext makes the ZooKeeper port accept unencrypted connections, even from other machines
	// and even if Config.TLS is set. Anyone who can connect can then read and change the znodes,
	// subject to the znodes' ACLs. Plaintext does not affect the other ports.
	//
	// If Plaintext is false, the port uses TLS if there are credentials.
	Plaintext bool
	// TLSAddr and TLSListener are like Addr and Listener, for a second port that always uses TLS. With
	// both ports, clients can move to TLS one at a time.
	TLSAddr     string
	TLSListener net.Listener
	// TLS holds the credentials of both ports, as returned by certs.OpenServer. The default is
	// Config.TLS. If the credentials have a CA, every TLS client needs a certificate from it. The ports
	// accept TLS 1.2 and 1.3, and the files are reloaded when they change.
	TLS *certs.Credentials
	// AllowAnonymous lets TLS have no CA although RequireAuth is not set. Anyone who can connect can then read and
	// change the znodes, subject to their ACLs.
	AllowAnonymous bool
	// JAASFile is the path of a ZooKeeper server's JAAS file. The users in its Server section can
	// authenticate with SASL DIGEST-MD5. The file is reloaded when it changes. The mechanism is obsolete,
	// and should be used with TLS.
	JAASFile string
	// RequireAuth closes the connections of clients that have not authenticated with SASL, with a
	// certificate or as a superuser.
	RequireAuth bool
	// Superusers lists the identities to which ACLs do not apply, as "sasl:USER", "x509:SUBJECT" or
	// "digest:USER:HASH". HASH is the base64 form of the SHA-1 hash of "USER:PASSWORD".
	Superusers []string
	// FourLetterWords enables commands that reveal sessions or paths to anyone who can connect: "cons",
	// "dump", "wchc" and "wchp", or "*" for all four. ZooKeeper's other commands may be listed, which has no
	// effect: those that Stave supports are always enabled.
	FourLetterWords []string
	// MinSessionTimeout and MaxSessionTimeout limit the session timeout that a client can negotiate. Both must
	// be between 1 s and 30 min. The defaults are 1 s and 10 min.
	MinSessionTimeout, MaxSessionTimeout time.Duration
	// ContainerRetention is how long a container znode is kept after its last child was deleted.
	// Only the current leader's value is used, so set the same value on all nodes. The default is
	// 24 h.
	ContainerRetention time.Duration
}

func (c *ZooKeeperConfig) ports() []port {
	return []port{
		{"ZooKeeper.", &c.Addr, new(string), &c.Listener}, {"ZooKeeper.TLS", &c.TLSAddr, new(string), &c.TLSListener},
	}
}

// wantsTLS reports whether a port uses TLS if there are credentials.
func (c *ZooKeeperConfig) wantsTLS() bool {
	firstPortWantsTLS := c.Addr != "" && !c.Plaintext
	return firstPortWantsTLS || c.TLSAddr != ""
}

// isEnabled reports whether there is a ZooKeeper port. It expects defaults to have been applied.
func (c *ZooKeeperConfig) isEnabled() bool { return c.Addr != "" || c.TLSAddr != "" }

// verifiesZooKeeperClients reports whether a ZooKeeper client can have an x509 identity.
func (c *Config) verifiesZooKeeperClients() bool {
	credentials := cmp.Or(c.ZooKeeper.TLS, c.TLS)
	return credentials != nil && credentials.Files().CA != "" && c.ZooKeeper.wantsTLS()
}

// validateZooKeeper expects defaults to have been applied, so that each open listener has an address.
func (c *Config) validateZooKeeper() error {
	var errs problems
	z := &c.ZooKeeper
	for _, p := range z.ports() {
		if *p.addr == "" || *p.listener != nil {
			continue
		}
		if _, _, err := net.SplitHostPort(*p.addr); err != nil {
			errs.addf("%s is %q, want host:port", field(p.name+"Addr"), *p.addr)
		}
	}

	z.checkUnusedSettings(&errs)
	c.checkZooKeeperPorts(&errs)
	c.checkZooKeeperAuth(&errs)
	if _, err := zookeeper.ParseWords(z.FourLetterWords); err != nil {
		errs.addf("%s %w", field("ZooKeeper.FourLetterWords"), err)
	}
	if _, err := z.readInitialUsers(); err != nil {
		errs.addf("%s %w", field("ZooKeeper.JAASFile"), err)
	}
	z.checkSessionTimeouts(&errs)
	return errors.Join(errs...)
}

func (c *ZooKeeperConfig) checkUnusedSettings(errs *problems) {
	disabled := !c.isEnabled()
	settings := []struct {
		name, needs field
		unused      bool
	}{
		{"Plaintext", "Addr", c.Plaintext && c.Addr == ""},
		{"TLS", "TLSAddr", c.TLS != nil && !c.wantsTLS()},
		{"AllowAnonymous", "TLS", c.AllowAnonymous && c.TLS == nil},
		{"Advertise", "Addr", c.Advertise != "" && disabled},
		{"JAASFile", "Addr", c.JAASFile != "" && disabled},
		{"RequireAuth", "Addr", c.RequireAuth && disabled},
		{"Superusers", "Addr", len(c.Superusers) > 0 && disabled},
		{"FourLetterWords", "Addr", len(c.FourLetterWords) > 0 && disabled},
		{"MinSessionTimeout", "Addr", c.MinSessionTimeout != 0 && disabled},
		{"MaxSessionTimeout", "Addr", c.MaxSessionTimeout != 0 && disabled},
	}

	for _, setting := range settings {
		if setting.unused {
			errs.addf("%s has no effect without %s", "ZooKeeper."+setting.name, "ZooKeeper."+setting.needs)
		}
	}
}

func (c *Config) checkZooKeeperPorts(errs *problems) {
	z := &c.ZooKeeper
	hasCredentials := z.TLS != nil || c.TLS != nil
	plaintextAllowed := z.Plaintext || c.trustsNetwork()
	if isExposed(z.Addr) && !hasCredentials && !plaintextAllowed {
		errs.addf("%s %s is reachable from other machines, but TLS is not configured: set %s, or %s on a trusted network",
			field("ZooKeeper.Addr"), z.Addr, field("TLS"), field("ZooKeeper.Plaintext"))
	}

	hasTwoPorts := z.Addr != "" && z.TLSAddr != ""
	if z.Advertise != "" && !validClientAddr(z.Advertise) {
		errs.addf("%s is %q, want a host name or IP address that clients can reach, and a port",
			field("ZooKeeper.Advertise"), z.Advertise)
	} else if z.Advertise != "" && hasTwoPorts {
		errs.addf("%s cannot be set with both %s and %s, because it would send the clients of one port to the other",
			field("ZooKeeper.Advertise"), field("ZooKeeper.Addr"), field("ZooKeeper.TLSAddr"))
	}

	if z.TLSAddr != "" && !hasCredentials {
		errs.addf("%s requires %s or %s", field("ZooKeeper.TLSAddr"), field("ZooKeeper.TLS"), field("TLS"))
	}
}

func (c *Config) checkZooKeeperAuth(errs *problems) {
	z := &c.ZooKeeper
	usable := map[string]bool{
		znode.SchemeDigest: true,
		znode.SchemeSASL:   z.JAASFile != "",
		znode.SchemeX509:   c.verifiesZooKeeperClients(),
	}

	canAuthenticate := usable[znode.SchemeSASL] || usable[znode.SchemeX509]
	if z.RequireAuth && z.isEnabled() && !canAuthenticate {
		errs.addf("%s requires %s, or TLS with a CA for clients", field("ZooKeeper.RequireAuth"), field("ZooKeeper.JAASFile"))
	}

	acceptsAnyone := z.TLS != nil && z.wantsTLS() && !usable[znode.SchemeX509] && !z.RequireAuth
	isIntended := z.AllowAnonymous || z.Plaintext || c.Insecure
	isProtected := c.TLS != nil || isExposed(z.Addr) || isExposed(z.TLSAddr)
	if acceptsAnyone && isProtected && !isIntended {
		errs.addf("with %s alone, anyone who can connect can use the znodes: set %s, %s with SASL users, or %s",
			field("ZooKeeper.TLS"), field("ZooKeeper.TLS.Files().CA"), field("ZooKeeper.RequireAuth"),
			field("ZooKeeper.AllowAnonymous"))
	}

	for i, id := range z.superusers() {
		switch {
		case !isValidSuperuser(id):
			// The entry is not quoted, because it may contain a password by mistake.
			errs.addf("entry %d of %s is invalid, want sasl:USER, x509:SUBJECT or digest:USER:BASE64(SHA1(USER:PASSWORD))",
				i+1, field("ZooKeeper.Superusers"))
		case !usable[id.Scheme]:
			errs.addf("%s has %s:%s, but no client can authenticate with that scheme on this node",
				field("ZooKeeper.Superusers"), id.Scheme, id.ID)
		}
	}
}

func isValidSuperuser(id znode.Identity) bool {
	if id.ID == "" || !id.Valid() {
		return false
	}
	if id.Scheme != znode.SchemeDigest {
		return id.Scheme == znode.SchemeSASL || id.Scheme == znode.SchemeX509
	}

	_, hash, _ := strings.Cut(id.ID, ":")
	sum, err := base64.StdEncoding.DecodeString(hash)
	return err == nil && len(sum) == sha1.Size
}

func (c *ZooKeeperConfig) checkSessionTimeouts(errs *problems) {
	shortest, longest := c.sessionTimeouts()
	switch {
	case shortest < zookeeper.MinTimeout || shortest > zookeeper.MaxTimeout:
		errs.addf("%s is %s, want %s to %s", field("ZooKeeper.MinSessionTimeout"), shortest, zookeeper.MinTimeout,
			zookeeper.MaxTimeout)
	case longest < shortest || longest > zookeeper.MaxTimeout:
		errs.addf("%s is %s, want %s to %s", field("ZooKeeper.MaxSessionTimeout"), longest, shortest, zookeeper.MaxTimeout)
	}
}

func validClientAddr(addr string) bool {
	host, port, _ := net.SplitHostPort(addr) // the host and port are then empty
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return false
	}
	if ip := net.ParseIP(host); ip != nil {
		return !ip.IsUnspecified()
	}
	return host != "" && strings.Trim(strings.ToLower(host), "abcdefghijklmnopqrstuvwxyz0123456789-_.") == ""
}

func (c *ZooKeeperConfig) sessionTimeouts() (shortest, longest time.Duration) {
	shortest = cmp.Or(c.MinSessionTimeout, time.Second)
	return shortest, cmp.Or(c.MaxSessionTimeout, max(shortest, 10*time.Minute))
}

func (c *ZooKeeperConfig) superusers() (ids []znode.Identity) {
	for _, entry := range c.Superusers {
		scheme, id, _ := strings.Cut(entry, ":")
		ids = append(ids, znode.Identity{Scheme: scheme, ID: id})
	}
	return ids
}
