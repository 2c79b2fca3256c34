package fleet

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/bench/cluster"
)

// event is what happens to the cluster during a run.
type event string

const (
	noEvent event = ""
	crash   event = "crash"   // the leader is killed, and stays down
	pause   event = "pause"   // the leader is stopped for pauseLength
	restart event = "restart" // all nodes shut down and start again
)

const pauseLength = 2 * time.Second

// holding is something that every client keeps open.
type holding string

const (
	holdWatch   holding = "watch"   // on a key that all clients watch
	holdSession holding = "session" // or an etcd lease
	holdLock    holding = "lock"    // a session that holds or waits for the same lock as all others
	holdRouter  holding = "router"  // all routers need the same new partition every partitionPeriod
	holdTablet  holding = "tablet"  // a tablet server with its lease and feed
)

func (h holding) needsStave() bool { return h != holdWatch && h != holdSession }

// Special values of scenario.rate.
const (
	idle       = 0
	closedLoop = -1
)

// scenario describes one run. Each client writes its own key, one write at a time.
type scenario struct {
	name    string
	clients int
	holds   []holding
	// rate is the number of writes per second that all clients together offer, idle or closedLoop.
	rate int
	// sweep, if not empty, replaces rate with several rates. Each lasts for the scenario's duration.
	sweep []int
	// deadline is the time after which a write counts as failed.
	deadline time.Duration
	duration time.Duration
	event    event

	// quietWatches is the number of watches that one more client has on keys that nobody writes.
	quietWatches int
	// largeBytes, if not zero, is the size of the watched value. It then changes every second, and the run
	// counts the values that the clients receive.
	largeBytes int
	// hogs is the number of busy processes that compete for each CPU of the nodes. With them, the nodes
	// are the bottleneck and the clients are not, as in a fleet of many machines.
	hogs int
	// systems is the default selection. If it is nil, the scenario runs on all systems that support it.
	systems []cluster.Kind
}

var (
	allSystems   = []cluster.Kind{cluster.Stave, cluster.Listener, cluster.Etcd, cluster.ZooKeeper}
	znodeSystems = []cluster.Kind{cluster.Listener, cluster.ZooKeeper}
	// An etcd client connects to every node, so ten thousand of them exceed common limits on open files.
	oneConnectionSystems = []cluster.Kind{cluster.Stave, cluster.Listener, cluster.ZooKeeper}
)

func scenarios() []scenario {
	faulty := func(name string, clients int, e event, holds ...holding) scenario {
		return scenario{
			name: name, clients: clients, holds: holds, event: e,
			rate: 1000, deadline: 2 * time.Second, duration: 30 * time.Second,
		}
	}
	saturated := func(name string, clients, quietWatches int) scenario {
		return scenario{
			name: name, clients: clients, quietWatches: quietWatches,
			rate: closedLoop, deadline: 5 * time.Second, duration: 12 * time.Second,
		}
	}
	large := func(name string, clients int) scenario {
		return scenario{
			name: name, clients: clients, holds: []holding{holdWatch},
			largeBytes: 900_000, duration: 15 * time.Second, systems: znodeSystems,
		}
	}

	starved := faulty("starved", 1000, pause, holdWatch)
	starved.rate = 250
	starved.hogs = 12

	// The nodes get about a fifth of a CPU, or a tenth.
	saturatedFleet := func(name string, hogs int, holds ...holding) scenario {
		s := faulty(name, 2000, pause, holds...)
		s.rate = 500
		s.duration = 50 * time.Second
		s.hogs = hogs
		s.systems = []cluster.Kind{cluster.Stave, cluster.Listener}
		return s
	}

	largest := faulty("crash-10000", 10_000, crash, holdWatch)
	largest.duration = 40 * time.Second
	largest.systems = oneConnectionSystems

	hurried := saturated("loop-deadline", 4096, 0)
	hurried.deadline = 250 * time.Millisecond

	return []scenario{
		faulty("restart", 2000, restart),
		faulty("pause", 4000, pause, holdSession),
		faulty("crash", 4000, crash, holdWatch),
		starved,
		saturatedFleet("fifth", 26),
		saturatedFleet("fifth-sessions", 26, holdSession),
		saturatedFleet("fifth-watches", 26, holdWatch),
		saturatedFleet("tenth", 64),
		saturatedFleet("tenth-sessions", 64, holdSession),
		saturatedFleet("tenth-watches", 64, holdWatch),
		largest,
		faulty("lock", 1000, crash, holdLock),
		faulty("routers", 2000, crash, holdRouter),
		faulty("tablets", 200, crash, holdTablet),
		saturated("loop-64", 64, 0),
		saturated("watches-5000", 64, 5000),
		saturated("watches-15000", 64, 15_000),
		{name: "idle", clients: 1000, holds: []holding{holdWatch}, duration: 20 * time.Second},
		saturated("loop-256", 256, 0),
		saturated("loop-4096", 4096, 0),
		hurried,
		large("large-300", 300),
		large("large-1000", 1000),
		{
			name: "sweep", clients: 4000, sweep: []int{500, 1000, 2000, 3000, 4000, 6000, 8000, 12_000, 16_000},
			deadline: 2 * time.Second, duration: 6 * time.Second,
		},
	}
}

// supports reports whether the scenario can run on a system.
func (s scenario) supports(system cluster.Kind) bool {
	return system == cluster.Stave || !slices.ContainsFunc(s.holds, holding.needsStave)
}

// eventAt returns the time from the start of the load until the event.
func (s scenario) eventAt() time.Duration { return min(5*time.Second, s.duration/3) }

func (s scenario) String() string {
	parts := []string{fmt.Sprintf("%d clients", s.clients)}
	for _, h := range s.holds {
		parts = append(parts, fmt.Sprintf("a %s each", h))
	}

	switch {
	case len(s.sweep) > 0:
		parts = append(parts, fmt.Sprintf("%d to %d writes/s", s.sweep[0], s.sweep[len(s.sweep)-1]))
	case s.rate == closedLoop:
		parts = append(parts, "closed loop")
	case s.rate != idle:
		parts = append(parts, fmt.Sprintf("%d writes/s", s.rate))
	}

	if s.deadline > 0 {
		parts = append(parts, fmt.Sprint("deadline ", s.deadline))
	}
	if s.quietWatches > 0 {
		parts = append(parts, fmt.Sprintf("%d unrelated watches", s.quietWatches))
	}
	if s.largeBytes > 0 {
		parts = append(parts, fmt.Sprintf("a value of %d bytes changes every second", s.largeBytes))
	}
	if s.hogs > 0 {
		parts = append(parts, fmt.Sprintf("%d busy processes per CPU", s.hogs))
	}
	if s.event != noEvent {
		parts = append(parts, fmt.Sprintf("%s after %s", s.event, s.eventAt()))
	}
	return strings.Join(parts, ", ")
}
