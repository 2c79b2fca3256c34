package stave

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/zookeeper"
	"github.com/stavedb/stave/raftnode"
)

// settingList collects the settings that must be equal on all members: those that decide who may do what, and
// those whose effect would otherwise depend on which member does a job. A node omits the settings of a port or
// job that it does not have. docs/reference/health.md lists them.
type settingList struct {
	names    configerr.Names
	settings []raftnode.Setting
}

func (l *settingList) add(f field, value any) {
	l.settings = append(l.settings, raftnode.Setting{Key: string(f), Name: l.names.Of(f), Value: fmt.Sprint(value)})
}

// addHidden adds a set that is secret, visible only to operators, or too long for a message.
func (l *settingList) addHidden(f field, set []string) {
	value := fmt.Sprintf("%q", slices.Compact(slices.Sorted(slices.Values(set))))
	l.settings = append(l.settings, raftnode.Setting{Key: string(f), Name: l.names.Of(f), Value: value, Hidden: true})
}

// sharedSettings returns the current values of the settings that the members compare.
func (s *Server) sharedSettings() []raftnode.Setting {
	c := &s.cfg
	l := &settingList{names: c.fieldNames}
	l.add("AuditLog", describeSet(c.AuditLog != nil))
	l.add("MaxRequestsPerSecond", c.MaxRequestsPerSecond)
	l.add("DisableLeaderBalancing", c.DisableLeaderBalancing)
	l.add("AutoFinalize", c.AutoFinalize)
	l.add("ZooKeeper.ContainerRetention", cmp.Or(c.ZooKeeper.ContainerRetention, raftnode.DefaultContainerRetention))

	if c.TLS != nil {
		l.addHidden("TLS.Files().CA", authoritiesOf(c.TLS))
	} else {
		s.addPlaintextSettings(l)
	}
	if c.Backup.Dir != "" || c.Backup.Store != nil {
		backup := c.Backup.withDefaults()
		l.add("Backup.Interval", backup.Interval)
		if backup.Retention < 0 {
			l.add("Backup.Retention", "unlimited")
		} else {
			l.add("Backup.Retention", backup.Retention)
		}
	}
	if users := s.zooKeeperUsers.Load(); users != nil {
		c.addZooKeeperSettings(l, *users)
	}
	return l.settings
}

// addPlaintextSettings adds the settings that have an effect only without TLS.
func (s *Server) addPlaintextSettings(l *settingList) {
	l.add("Insecure", s.cfg.Insecure)

	hasHandler := s.hasHandler.Load()
	if hasHandler {
		const option = "WithoutAuthentication"
		value := describeSet(s.hasAnonymousHandler.Load())
		l.settings = append(l.settings, raftnode.Setting{Key: option, Name: "the handler option " + option, Value: value})
	}
	if hasHandler || s.cfg.HTTPAddr != "" {
		var hosts []string
		for _, host := range s.cfg.HTTPHosts {
			hosts = append(hosts, strings.ToLower(host))
		}
		l.addHidden("HTTPHosts", hosts)
	}
}

// addZooKeeperSettings adds the settings of a node that has a ZooKeeper port.
func (c *Config) addZooKeeperSettings(l *settingList, passwords map[string]string) {
	z := &c.ZooKeeper
	l.add("ZooKeeper.RequireAuth", z.RequireAuth)
	l.addHidden("ZooKeeper.Superusers", z.Superusers)

	var users []string
	for name, password := range passwords {
		users = append(users, fmt.Sprintf("%q=%q", name, password))
	}
	l.addHidden("ZooKeeper.JAASFile", users)

	words, _ := zookeeper.ParseWords(z.FourLetterWords) // Validate has checked them
	l.addHidden("ZooKeeper.FourLetterWords", words)

	shortest, longest := z.sessionTimeouts()
	l.add("ZooKeeper.MinSessionTimeout", shortest)
	l.add("ZooKeeper.MaxSessionTimeout", longest)

	credentials := cmp.Or(z.TLS, c.TLS)
	hasTLSPort := credentials != nil && z.wantsTLS()
	hasPlaintextPort := z.Addr != "" && (credentials == nil || z.Plaintext)
	if hasPlaintextPort {
		l.add("ZooKeeper.Plaintext", "a port without TLS")
		l.add("ZooKeeper.TLSAddr", describeSet(hasTLSPort))
	} else {
		l.add("ZooKeeper.Plaintext", "only TLS")
	}
	if !hasTLSPort {
		return
	}

	authorities := authoritiesOf(credentials)
	if c.TLS != nil && slices.Equal(authorities, authoritiesOf(c.TLS)) {
		authorities = []string{"those of the cluster"} // they are compared as a setting of their own
	}
	l.addHidden("ZooKeeper.TLS.Files().CA", authorities)
}

func authoritiesOf(c *certs.Credentials) []string { return (*tlscreds.Credentials)(c).Authorities() }

func describeSet(isSet bool) string {
	if isSet {
		return "set"
	}
	return "not set"
}
