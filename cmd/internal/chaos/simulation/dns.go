package simulation

import (
	"context"
	"net/netip"
	"strings"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// host returns the DNS name that the machine advertises.
func (m *machine) host() string { return strings.TrimSuffix(m.addr, ":7001") }

// apiHost returns the name of the machine's ports for clients. Unlike host, it never changes.
func (m *machine) apiHost() string { return m.name + "." + clusterHost }

// ipOf resolves a name from apiHost.
func (w *world) ipOf(apiHost string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.findMachine(strings.TrimSuffix(apiHost, "."+clusterHost)).ip
}

// assignIP gives a stopped machine an unused IP address, and points its name to that address. The
// caller must hold w.mu.
func (w *world) assignIP(m *machine) {
	w.lastIP = w.lastIP.Next()
	m.ip = w.lastIP.String()
	w.dns.Register(m.host(), m.ip)
	w.dns.Register(m.apiHost(), m.ip)
}

var firstIP = netip.MustParseAddr("10.0.0.0")

// brokenDNS returns a fault that affects all lookups. Half of the time, it also kills a member,
// because nodes with established connections do not depend on DNS.
func brokenDNS(mode cluster.DNSMode) func(context.Context, *simulation) error {
	return func(_ context.Context, s *simulation) error {
		s.world.dns.SetMode(mode)
		s.world.record("dns", "dns %s", mode)
		if s.world.rand.IntN(2) == 0 {
			return nil
		}
		return s.world.kill(s.world.pickVictim())
	}
}

// wrongDNS makes a member's name resolve in turn to another machine and to a dead address. It resets
// the member's connections, so that the other nodes use those addresses.
func wrongDNS(_ context.Context, s *simulation) error {
	m := s.world.pickVictim()
	other := pick(s.world.rand, s.world.all())
	if other == m {
		other = pick(s.world.rand, s.world.others(m))
	}
	s.world.dns.Misdirect(m.host(), other.host())
	s.world.record("dns", "dns changing %s to %s", m.name, other.name)
	s.resetConnections(m)
	return nil
}

// newIP restarts some members with the same names at new IP addresses, like rescheduled pods. The
// other nodes can find them only through DNS.
func newIP(_ context.Context, s *simulation) error {
	moved := s.pickSome(s.world.members())
	if len(moved) == 0 {
		moved = s.world.members()
	}

	for _, m := range moved {
		if err := s.world.kill(m); err != nil {
			return err
		}
		s.world.mu.Lock()
		s.world.assignIP(m)
		s.world.mu.Unlock()
		s.world.record("dns-move", "%s moved to %s", m.host(), m.ip)
	}

	for _, m := range moved {
		s.world.start(m)
	}
	return nil
}
