package simulation

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/memnet"
)

// Config configures a simulation.
type Config struct {
	// Seed determines the cluster size, settings and workload, and the faults and their timing.
	Seed uint64
	// Dir is the parent of all machine directories. The simulation is much faster if Dir is on an
	// in-memory file system.
	Dir string
	// Off lists the kinds of faults to exclude. See faults for the names.
	Off []string
	// Only, if not empty, excludes all other kinds.
	Only []string
	// StandardKnobs lists the name prefixes of the knobs that are not shrunk.
	StandardKnobs []string
	// LogLevel is the minimum level of the node log messages to record.
	LogLevel slog.Level
}

// world is the simulated environment: machines, network and event log. The random source and the
// machines' fields are used only by the goroutine that injects faults. mu protects the fields that
// other goroutines read.
type world struct {
	cfg       Config
	rand      *rand.Rand
	net       *memnet.Network
	dns       *cluster.DNS
	started   time.Time
	calls     *calls
	clients   *clients
	tablets   *tabletServers
	inspector *inspector

	users         atomic.Uint64 // the number of scenarios started
	isBurstCostly atomic.Bool   // see burstCost

	// Settings derived from the seed.
	nodes            int
	threshold        uint64
	snapshotInterval time.Duration
	latency          time.Duration // latency of every link
	writeLatency     time.Duration // duration of a disk write

	background sync.WaitGroup // goroutines that open or close processes
	stacks     []byte         // goroutine dump from the first error, if any
	stacksOnce sync.Once

	mu         sync.Mutex
	machines   []*machine // all machines, including retired ones
	founders   map[string]string
	cuts       map[direction]bool
	frozen     map[string]bool
	events     []cluster.Event
	counts     map[string]int
	operations map[string]int // how often each operation of the scenarios had its expected outcome
	lastIP     netip.Addr
}

// direction is one direction of the link between two hosts.
type direction struct{ from, to string }

func newWorld(cfg Config) (*world, error) {
	r := rand.New(rand.NewPCG(cfg.Seed, 3))
	w := &world{
		cfg:          cfg,
		rand:         r,
		net:          memnet.New(),
		started:      time.Now(),
		nodes:        3,
		threshold:    1 << 16,
		founders:     map[string]string{},
		latency:      time.Duration(200+r.IntN(2000)) * time.Microsecond,
		writeLatency: time.Duration(100+r.IntN(8000)) * time.Microsecond,
		cuts:         map[direction]bool{},
		frozen:       map[string]bool{},
		counts:       map[string]int{},
		operations:   map[string]int{},
		lastIP:       firstIP,
	}

	w.dns = cluster.NewDNS(w.count)
	if r.IntN(3) == 0 {
		w.nodes = 5
	}
	if r.IntN(4) > 0 { // in the remaining runs, no log is ever compacted
		w.threshold = uint64(8 + r.IntN(40))
	}

	w.snapshotInterval = time.Duration(50+r.IntN(600)) * time.Millisecond
	w.calls = &calls{History: history.New(w.started), world: w}
	w.tablets = &tabletServers{world: w}
	w.inspector = newInspector(w)

	var err error
	w.clients, err = newClients(w)
	return w, err
}

func (w *world) count(effect string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts[effect]++
}

func (w *world) countOperation(name string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.operations[name]++
}

func (w *world) now() time.Duration { return time.Since(w.started) }

func (w *world) record(kind, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts[kind]++
	w.events = append(w.events, cluster.Event{At: w.now(), Kind: kind, Text: fmt.Sprintf(format, args...)})
}

// members returns the machines that are members or are being added.
func (w *world) members() []*machine {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool { return m.retired })
}

func (w *world) isRetired(m *machine) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return m.retired
}

func (w *world) all() []*machine {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.machines)
}

// addresses returns the current addresses of the members, for configuring new machines.
func (w *world) addresses() map[string]string {
	out := map[string]string{}
	for _, m := range w.members() {
		out[m.id] = m.addr
	}
	return out
}

// running returns the processes that accept calls, including those on retired machines. A paused
// process accepts calls but does not respond.
func (w *world) running() []*process {
	w.mu.Lock()
	defer w.mu.Unlock()
	var out []*process
	for _, m := range w.machines {
		if m.process().openNode() != nil && !m.stranger {
			out = append(out, m.process())
		}
	}
	return out
}

// leader returns the machine whose node is the leader, or nil if there is no leader. If several
// nodes claim leadership, it picks the node with the highest term.
func (w *world) leader() *machine {
	var out *machine
	var term uint64
	for _, m := range w.members() {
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
func (w *world) pickVictim() *machine {
	if l := w.leader(); l != nil && w.rand.IntN(3) > 0 {
		return l
	}
	return pick(w.rand, w.members())
}

// others returns all members except m.
func (w *world) others(m *machine) []*machine {
	return slices.DeleteFunc(w.members(), func(o *machine) bool { return o == m })
}

func pick[T any](r *rand.Rand, all []T) T { return all[r.IntN(len(all))] }

// applyLinks updates the links between two machines to match w.cuts and w.frozen. The caller must
// hold w.mu.
func (w *world) applyLinks(a, b string) {
	frozen := w.frozen[a] || w.frozen[b]
	ab := frozen || w.cuts[direction{from: a, to: b}]
	ba := frozen || w.cuts[direction{from: b, to: a}]
	if !ab || !ba {
		w.net.Heal(a, b)
	}
	if ab {
		w.net.Cut(a, b)
	}
	if ba {
		w.net.Cut(b, a)
	}
}

// cut blocks the link from one machine to another, or unblocks it if the on argument is false.
func (w *world) cut(from, to *machine, on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cuts[direction{from: from.name, to: to.name}] = on
	w.applyLinks(from.name, to.name)
}

func (w *world) isolate(m *machine) {
	for _, o := range w.all() {
		if o != m {
			w.cut(m, o, true)
			w.cut(o, m, true)
		}
	}
	w.record("isolate", "isolate %s", m.name)
}

// partition cuts the links between a group of machines and all others.
func (w *world) partition(group []*machine) {
	var in, out []string
	for _, a := range w.all() {
		if !slices.Contains(group, a) {
			out = append(out, a.name)
			continue
		}
		in = append(in, a.name)
		for _, b := range w.all() {
			if !slices.Contains(group, b) {
				w.cut(a, b, true)
				w.cut(b, a, true)
			}
		}
	}
	w.record("partition", "partition %s | %s", strings.Join(in, " "), strings.Join(out, " "))
}

func (w *world) freeze(m *machine, on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.frozen[m.name] = on
	w.applyLinks(m.name, cluster.ClientHost)
	for _, o := range w.machines {
		if o != m {
			w.applyLinks(m.name, o.name)
		}
	}
}

// cutResponses blocks or unblocks the links from all machines to the clients.
func (w *world) cutResponses(on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.machines {
		w.cuts[direction{from: m.name, to: cluster.ClientHost}] = on
		w.applyLinks(m.name, cluster.ClientHost)
	}
}

// connect clears all network and DNS faults.
func (w *world) connect() {
	w.dns.Heal()
	w.mu.Lock()
	defer w.mu.Unlock()

	w.cuts = map[direction]bool{}
	w.frozen = map[string]bool{}
	for _, a := range w.machines {
		w.net.Heal(a.name, cluster.ClientHost)
		w.net.Throttle(a.name, cluster.ClientHost, 0)
		w.net.Throttle(cluster.ClientHost, a.name, 0)
		for _, b := range w.machines {
			if a != b {
				w.net.Heal(a.name, b.name)
				w.net.Delay(a.name, b.name, w.latency)
				w.net.Throttle(a.name, b.name, 0)
				w.net.Loss(a.name, b.name, 0, 0)
			}
		}
	}
}

// heal clears all faults and, like a process supervisor, restarts the members that are stopped or
// have exited.
func (w *world) heal() error {
	w.connect()
	w.isBurstCostly.Store(false)
	w.record("heal", "heal")
	for _, m := range w.members() {
		m.fsync.Store(0)
		if m.process() != nil {
			m.process().applyDelay.Store(0)
			if err := m.process().disk.Set(cluster.DiskHealthy); err != nil {
				return err
			}
			if err := m.process().exitErr(); err != nil {
				w.record("ended", "%s exited: %v", m.name, err)
				if err := w.kill(m); err != nil {
					return err
				}
			}
		}
		w.start(m)
	}
	return nil
}

// Events returns all events in order.
func (w *world) Events() []cluster.Event {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.events)
}

// initialCluster returns the Peers setting for a new machine. This is normally the
// original list of nodes, as on all other machines. If none of the original nodes is left, or if
// the cluster grew from a single node, the method returns the current members instead.
func (w *world) initialCluster() map[string]string {
	for _, m := range w.members() {
		if len(w.founders) > 1 && w.founders[m.id] == m.addr {
			return w.founders
		}
	}
	return w.addresses()
}

// move gives a stopped machine a new name and a new IP address.
func (w *world) move(m *machine) {
	w.mu.Lock()
	defer w.mu.Unlock()
	m.moves++
	m.movedFrom = m.addr
	m.addr = fmt.Sprintf("%s.%d:7001", m.name, m.moves)
	w.assignIP(m)
	w.counts["address"]++
	w.events = append(w.events, cluster.Event{At: w.now(), Kind: "address", Text: m.name + " moved to " + m.addr})
}
