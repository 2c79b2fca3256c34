package cluster

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"
)

// DNSMode is a fault that affects every lookup.
type DNSMode string

// DNS modes.
const (
	DNSSlow    DNSMode = "slow"    // a lookup takes slowLookup
	DNSFailing DNSMode = "failing" // a lookup fails at once, as with SERVFAIL
)

// slowLookup is the delay that one silent name server causes with the defaults of resolv.conf.
const slowLookup = 5 * time.Second

// deadIP is an address that never responds.
var deadIP = namespaceIP(252).String()

// DNS is a zone with injectable faults. It is safe for concurrent use.
type DNS struct {
	count func(effect string)

	mu      sync.Mutex
	records map[string]string   // the IP address of each name
	mode    DNSMode             // empty if lookups work
	wrong   map[string][]string // the addresses that a misdirected name resolves to in turn
	healed  chan struct{}       // closed by the next call to Heal
}

// NewDNS returns an empty zone. For each lookup that a fault affects, it calls count with
// "dns-slow", "dns-failing" or "dns-changing".
func NewDNS(count func(effect string)) *DNS {
	return &DNS{count: count, records: map[string]string{}, wrong: map[string][]string{}, healed: make(chan struct{})}
}

// Register sets the IP address of a name.
func (d *DNS) Register(name, ip string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.records[name] = ip
}

// SetMode applies a fault to all later lookups.
func (d *DNS) SetMode(m DNSMode) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mode = m
}

// Misdirect makes the lookups of a name alternate between the address of another name and a dead
// address.
func (d *DNS) Misdirect(name, other string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.wrong[name] = []string{d.records[other], deadIP}
}

// Heal clears all faults and completes the slow lookups that are in flight.
func (d *DNS) Heal() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mode = ""
	clear(d.wrong)
	close(d.healed)
	d.healed = make(chan struct{})
}

func (d *DNS) isFaulty() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mode != "" || len(d.wrong) > 0
}

func (d *DNS) isMisdirected(name string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.wrong[name] != nil
}

// LookupHost resolves a name. A slow lookup returns the address that the name had at the call.
func (d *DNS) LookupHost(ctx context.Context, name string) ([]string, error) {
	addrs, err := d.lookupWithoutFaults(ctx, name)
	d.mu.Lock()
	mode := d.mode
	healed := d.healed
	wrong := d.wrong[name]
	if wrong != nil {
		d.wrong[name] = slices.Concat(wrong[1:], wrong[:1])
	}
	d.mu.Unlock()

	switch mode {
	case DNSFailing:
		d.count("dns-failing")
		return nil, &net.DNSError{Name: name, Err: "server misbehaving", IsTemporary: true}
	case DNSSlow:
		d.count("dns-slow")
		select {
		case <-time.After(slowLookup):
		case <-healed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}

	if wrong != nil {
		d.count("dns-changing")
		return []string{wrong[0]}, nil
	}
	return addrs, err
}

func (d *DNS) lookupWithoutFaults(_ context.Context, name string) ([]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if ip, ok := d.records[name]; ok {
		return []string{ip}, nil
	}
	return nil, &net.DNSError{Name: name, Err: "no such host", IsNotFound: true}
}

// RaftPort is the port of every Raft address in the sim and netns backends.
const RaftPort = ":7001"

// hostName returns the DNS name of a node. A bare ID such as n1 could be in the machine's /etc/hosts.
func hostName(id string) string { return id + ".stave.test" }

// advertisedRaft returns the Raft address that a host advertises in a backend with DNS. The archive
// has no name, because it is exempt from faults.
func advertisedRaft(host, ip string) string {
	if host == ArchiveHost {
		return ip + RaftPort
	}
	return hostName(host) + RaftPort
}

// BreakDNS applies a fault to the lookups of all nodes.
func (c *Cluster) BreakDNS(m DNSMode) error {
	if err := c.Supports(DNSFaults); err != nil {
		return err
	}
	c.dns.SetMode(m)
	c.Record("dns", "dns %s", m)
	return nil
}

// Misdirect makes the name of a node resolve in turn to another node and to a dead address.
func (c *Cluster) Misdirect(id string) error {
	if err := c.Supports(DNSFaults); err != nil {
		return err
	}
	others := slices.DeleteFunc(c.Nodes(), func(other string) bool { return other == id })
	if c.dnsName(id) == "" || len(others) == 0 {
		return fmt.Errorf("misdirect %s: want one of at least two nodes, and the nodes are %v", id, c.Nodes())
	}

	next := max(0, slices.Index(c.Nodes(), id)) % len(others)
	c.dns.Misdirect(c.dnsName(id), c.dnsName(others[next]))
	c.Record("dns", "dns changing %s", id)
	return nil
}

func (c *Cluster) dnsName(id string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dnsNames[id]
}
