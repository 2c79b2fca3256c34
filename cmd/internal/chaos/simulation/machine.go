package simulation

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/raftnode"
)

// machine is a simulated machine with the settings of its node. A replaced node gets a new machine, and the old
// machine may later restart with its old directory.
type machine struct {
	*world.Machine
	sim *Simulation

	id        string // node ID
	addr      string // the advertised Raft address, which contains a DNS name
	movedFrom string // the address before the last change
	ip        string
	moves     int // number of address changes
	initial   map[string]string
	cert      *certs.Credentials
	tune      func(*stave.Config) // if set, it changes the settings of each process
	catchUp   *catchUp            // nil unless it is a guest

	isStranger bool         // it belongs to no cluster or to another one, so the workloads ignore it
	mayReturn  atomic.Bool  // it was replaced, and still has its directory
	applyDelay atomic.Int64 // additional nanoseconds per command
}

// currentAddr is for the operator, whose goroutine does not move machines.
func (m *machine) currentAddr(string) string {
	m.sim.mu.Lock()
	defer m.sim.mu.Unlock()
	return m.addr
}

// process is one run of a node.
type process struct {
	*world.Process
	machine *machine
}

// process returns the machine's current process, or nil if it is stopped.
func (m *machine) process() *process {
	if p := m.Process(); p != nil {
		return &process{Process: p, machine: m}
	}
	return nil
}

// openNode returns the node if the process has opened it, and nil otherwise. The process may be nil.
func (p *process) openNode() *raftnode.Node {
	if p == nil || p.Server() == nil {
		return nil
	}
	return p.Server().Node()
}

// exitErr returns the error that made the process fail to open or exit on its own. It returns nil
// if neither has happened, or if the process is nil.
func (p *process) exitErr() error {
	if p == nil {
		return nil
	}
	return p.Failure()
}

// startMember starts a machine with an empty directory, whose node is a founder or is about to be added.
func (s *Simulation) startMember(id string, initial map[string]string) *machine {
	m := s.addMachine(&machine{id: id, initial: maps.Clone(initial)})
	s.start(m)
	s.cluster.SetMember(m.Name, true)
	return m
}

// addMachine gives a machine a name, a directory, an address and a certificate.
func (s *Simulation) addMachine(m *machine) *machine {
	s.mu.Lock()
	defer s.mu.Unlock()

	name := m.id
	for n := 2; slices.Contains(s.cluster.Spares(), name); n++ {
		name = fmt.Sprintf("%s-%d", m.id, n)
	}

	s.cluster.AddNode(name, func(host *world.Machine) cluster.NodeSetup {
		m.sim = s
		m.Machine = host
		m.addr = raftAddr(name)
		s.assignIP(m)

		var err error
		m.cert, err = s.clients.issueNodeCert(m)
		s.must(err)
		return m
	})
	return m
}

// SetUp implements cluster.NodeSetup.
func (m *machine) SetUp(cfg *stave.Config) cluster.Observer {
	// The configuration always lists the same nodes, at their current addresses.
	current := m.sim.addresses()
	current[m.id] = m.addr
	cfg.Peers = maps.Clone(m.initial)
	for id, addr := range current {
		if _, isListed := cfg.Peers[id]; isListed {
			cfg.Peers[id] = addr
		}
	}

	cfg.ID = m.id
	cfg.RaftAddr = m.ip + cluster.RaftPort
	cfg.AdvertiseRaft = m.addr
	cfg.MovedFrom = m.movedFrom
	cfg.APIAddr = m.ip + apiPort
	cfg.AdvertiseAPI = m.Name + apiPort
	cfg.HTTPAddr = m.ip + httpPort
	cfg.AdvertiseHTTP = m.Name + httpPort
	cfg.ZooKeeper.Addr = m.ip + zooKeeperPort
	cfg.TLS = m.cert
	if m.tune != nil {
		m.tune(cfg)
	}

	if m.isStranger {
		cfg.ZooKeeper = stave.ZooKeeperConfig{} // the protocol has no cluster ID that its clients could check
		return nil
	}
	return applyObserver{sim: m.sim, machine: m}
}

func raftAddr(name string) string { return name + ".raft.test" + cluster.RaftPort }

var firstIP = netip.MustParseAddr("10.0.0.0")

// assignIP gives a stopped machine an unused IP address, and points its names to that address. The
// caller must hold s.mu.
func (s *Simulation) assignIP(m *machine) {
	s.lastIP = s.lastIP.Next()
	m.ip = s.lastIP.String()
	s.cluster.SetAddress(m.Name, strings.TrimSuffix(m.addr, cluster.RaftPort), m.ip)
}

func (s *Simulation) start(m *machine)      { s.must(s.cluster.Start(m.Name)) }
func (s *Simulation) kill(m *machine)       { s.must(s.cluster.Kill(m.Name)) }
func (s *Simulation) isolate(m *machine)    { s.must(s.cluster.Isolate(m.Name, false)) }
func (s *Simulation) cut(from, to *machine) { s.must(s.cluster.Cut(from.Name, to.Name)) }
func (s *Simulation) stop(m *machine)       { s.must(s.cluster.Stop(context.Background(), m.Name)) }

// connect clears all faults, but starts no machine.
func (s *Simulation) connect() { s.must(s.cluster.Heal()) }

// restart kills the machines at the same instant, and starts them again.
func (s *Simulation) restart(all []*machine) {
	s.must(s.cluster.Kill(names(all)...))
	s.must(s.cluster.Start(names(all)...))
}

// partition cuts the links between a group of machines and all others.
func (s *Simulation) partition(group []*machine) {
	rest := slices.DeleteFunc(s.all(), func(m *machine) bool { return slices.Contains(group, m) })
	s.must(s.cluster.Partition(names(group), names(rest)))
}

// stopRetired stops all machines that are not members.
func (s *Simulation) stopRetired() {
	for _, m := range s.all() {
		if s.isRetired(m) {
			s.stop(m)
		}
	}
}

func names(machines []*machine) (all []string) {
	for _, m := range machines {
		all = append(all, m.Name)
	}
	return all
}

// all returns the cluster's machines, including those that are not members.
func (s *Simulation) all() (all []*machine) {
	for _, host := range s.cluster.Spares() {
		all = append(all, s.cluster.SetupOf(host).(*machine))
	}
	return all
}

// named returns the machines with the given names.
func (s *Simulation) named(hosts []string) []*machine {
	return slices.DeleteFunc(s.all(), func(m *machine) bool { return !slices.Contains(hosts, m.Name) })
}

// members returns the machines that are members or are being added.
func (s *Simulation) members() []*machine { return s.named(s.cluster.Members()) }

func (s *Simulation) isRetired(m *machine) bool { return !slices.Contains(s.cluster.Members(), m.Name) }

// others returns all members except m.
func (s *Simulation) others(m *machine) []*machine {
	return slices.DeleteFunc(s.members(), func(o *machine) bool { return o == m })
}

// addresses returns the current addresses of the members, for configuring new machines.
func (s *Simulation) addresses() map[string]string {
	out := map[string]string{}
	for _, m := range s.members() {
		out[m.id] = m.addr
	}
	return out
}

// initialCluster returns the Peers setting for a new machine. This is normally the
// original list of nodes, as on all other machines. If none of the original nodes is left, or if
// the cluster grew from a single node, the method returns the current members instead.
func (s *Simulation) initialCluster() map[string]string {
	for _, m := range s.members() {
		if len(s.founders) > 1 && s.founders[m.id] == m.addr {
			return s.founders
		}
	}
	return s.addresses()
}

// running returns the processes that have opened their node, including those on retired machines. A paused
// process accepts calls but does not respond.
func (s *Simulation) running() []*process {
	var out []*process
	for _, m := range s.all() {
		if p := m.process(); p.openNode() != nil && !m.isStranger {
			out = append(out, p)
		}
	}
	return out
}

// leader returns the machine whose node is the leader, or nil if there is no leader. If several
// nodes claim leadership, it picks the node with the highest term.
func (s *Simulation) leader() *machine {
	var out *machine
	var term uint64
	for _, m := range s.members() {
		if n := m.process().openNode(); n != nil {
			if st := n.Status(); st.Role == "leader" && st.Term >= term {
				out = m
				term = st.Term
			}
		}
	}
	return out
}

// pickVictim returns the leader two times out of three, and a random member otherwise.
func (s *Simulation) pickVictim() *machine {
	if l := s.leader(); l != nil && s.rand.IntN(3) > 0 {
		return l
	}
	return pick(s.rand, s.members())
}

// pickSome returns a random subset of the given machines. The subset may be empty.
func (s *Simulation) pickSome(all []*machine) []*machine {
	return slices.DeleteFunc(slices.Clone(all), func(*machine) bool { return s.rand.IntN(2) == 0 })
}

// reachesLeader reports whether the leader has handled a message of the node on machine m. Only then has it
// recorded the node's start: a heartbeat can arrive before that.
func reachesLeader(ctx context.Context, m *machine) bool {
	n := m.process().openNode()
	if n == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := n.Read(ctx, raftnode.Linearizable)
	return err == nil
}

// knowsLeader reports whether the node on machine m knows of a leader.
func knowsLeader(m *machine) bool {
	n := m.process().openNode()
	return n != nil && n.Status().Leader != ""
}

// describe describes the state of every machine.
func (s *Simulation) describe() string {
	var lines []string
	for _, m := range s.all() {
		switch n := m.process().openNode(); {
		case m.process() == nil:
			lines = append(lines, m.Name+" is down")
		case n == nil:
			lines = append(lines, fmt.Sprintf("%s is not open: %v", m.Name, m.process().exitErr()))
		default:
			membership := "member"
			if s.isRetired(m) {
				membership = "replaced"
			}

			st := n.Status()
			var members []string
			for _, v := range st.Members {
				members = append(members, v.ID+"@"+v.RaftAddr+" "+v.Suffrage)
			}
			lines = append(lines,
				fmt.Sprintf("%s (%s) at %s: %s in term %d, leader %q, log to %d, committed %d, applied %d, %v, members %v, %v",
					m.Name, membership, m.addr, st.Role, st.Term, st.Leader,
					st.LastIndex, st.CommitIndex, st.AppliedIndex, n.Err(), members, st.Health))
		}
	}
	return strings.Join(lines, "; ")
}
