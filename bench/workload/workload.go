// Package workload defines the workloads of the comparison and runs them. RESULTS.md describes the
// method.
package workload

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/internal/base/platform"
)

// Scale sets the durations and sizes of the workloads.
type Scale struct {
	// Warmup precedes each measurement.
	Warmup time.Duration
	// Window is the duration of a measurement.
	Window time.Duration
	// ClusterWarmup is how long a new cluster is exercised before its first measurement.
	ClusterWarmup time.Duration
	// JVMWarmup replaces ClusterWarmup for ZooKeeper, whose hot paths must be compiled first.
	JVMWarmup time.Duration
	// Settle is how long servers are idle before their memory is measured.
	Settle time.Duration
	// Callers, if not empty, replaces the sizes of all workloads that have callers or watches.
	Callers []int
	// Rate is the number of writes per second in the latency and snapshot measurements.
	Rate int
	// Znodes is the number of znodes that each session creates and deletes.
	Znodes int
	// RescaleSizes lists the partition counts of the tables to rescale, in increasing order.
	RescaleSizes []int
	// Partitions is the number of partitions in the million workload.
	Partitions int
	// SnapshotEvery is the number of writes between two snapshots in the million workload.
	SnapshotEvery int
}

// Full returns the scale of the published results.
func Full() Scale {
	return Scale{
		Warmup: 300 * time.Millisecond, Window: time.Second,
		ClusterWarmup: 3 * time.Second, JVMWarmup: 40 * time.Second, Settle: 15 * time.Second,
		Rate: 1000, Znodes: 25, RescaleSizes: []int{100, 1_000, 10_000, 100_000},
		Partitions: 1_000_000, SnapshotEvery: 10_000,
	}
}

// Smoke returns a minimal scale that only checks that the workloads run.
func Smoke() Scale {
	return Scale{
		Warmup: 100 * time.Millisecond, Window: 300 * time.Millisecond,
		ClusterWarmup: 200 * time.Millisecond, JVMWarmup: time.Second, Settle: 200 * time.Millisecond,
		Callers: []int{8}, Rate: 200, Znodes: 5, RescaleSizes: []int{100, 5_000},
		Partitions: 5_000, SnapshotEvery: 200,
	}
}

// stage orders the workloads. All repetitions of one stage finish before the next stage starts.
type stage int

const (
	// These two stages share one warm cluster per system. Workloads that grow the state run last,
	// because they grow it by a different amount on each system.
	steady stage = iota
	growing
	// Workloads in this stage start their own clusters, while no other cluster is running.
	alone
)

// Workload is one benchmark.
type Workload struct {
	// Name selects the workload on the command line.
	Name    string
	Summary string
	stage   stage
	systems []cluster.Kind
	// sizes lists the numbers of callers or watches to measure, if the workload has any.
	sizes []int
	// topologies reports whether the peers are measured with each of the client topologies.
	topologies bool
	// inProcess reports whether the servers are linked into this binary, and thus have no baseline.
	inProcess bool
	// once reports whether run performs all repetitions itself.
	once bool
	run  func(ctx context.Context, t *trial) error
}

var (
	everySystem = cluster.Kinds
	stores      = []cluster.Kind{cluster.Stave, cluster.Etcd, cluster.ZooKeeper, cluster.Listener}
	servers     = []cluster.Kind{cluster.Stave, cluster.Etcd, cluster.ZooKeeper}
	embeddable  = []cluster.Kind{cluster.Stave, cluster.Etcd}
	peers       = []cluster.Kind{cluster.Etcd, cluster.ZooKeeper}
	zooKeepers  = []cluster.Kind{cluster.ZooKeeper, cluster.Listener}
	onlyStave   = []cluster.Kind{cluster.Stave}
	noSystem    = []cluster.Kind{report.NoSystem}
)

// listenerSizes are the default sizes at which the ZooKeeper listener is measured.
var listenerSizes = []int{1, 256, 1024}

// All lists the workloads in the order in which they run.
// The caller must delay the syncs of those whose names start with report.Slow.
var All = slices.Concat(fast, []Workload{
	slow(report.Floor), slow(report.Write, 1, 16, 256), slow(report.WriteClients, 256, 1024),
	slow(report.Latency), slow(report.Create, 256), slow(report.EmbeddedWrite, 1, 256),
	slow(report.RouteRescale), slow(report.Rush, 1000),
})

// slow returns the variant of a workload for the slow disk.
func slow(name string, sizes ...int) Workload {
	w := fast[slices.IndexFunc(fast, func(w Workload) bool { return w.Name == name })]
	w.Name = report.Slow + name
	w.Summary = name + " on the slow disk"
	w.sizes = sizes
	return w
}

var fast = []Workload{
	{Name: report.Floor, Summary: "one fdatasync and two loopback round trips", systems: noSystem, run: measureFloor},
	{
		Name: report.Write, Summary: "durable writes with the default client", systems: everySystem,
		sizes: []int{1, 16, 256, 1024}, topologies: true, run: measureWrites,
	},
	{
		Name: report.WriteClients, Summary: "durable writes, each caller with its own client", systems: stores,
		sizes: []int{256, 1024}, topologies: true, run: measureSeparateClients,
	},
	{
		Name: report.WriteRPC, Summary: "durable writes, one RPC each", systems: onlyStave,
		sizes: []int{1, 16, 256, 1024}, run: calls(put, true),
	},
	{
		Name: report.Read, Summary: "linearizable reads with the default client", systems: stores,
		sizes: []int{1, 256}, topologies: true, run: calls(get, false),
	},
	{
		Name: report.ReadRPC, Summary: "linearizable reads, one RPC each", systems: onlyStave,
		sizes: []int{256}, run: calls(get, true),
	},
	{
		Name: report.StaleRead, Summary: "reads from a server's local state", systems: stores,
		sizes: []int{256}, topologies: true, run: calls(getStale, false),
	},
	{Name: report.Latency, Summary: "write latency at a fixed rate", systems: servers, run: measureLatency},
	{
		Name: report.WatchClients, Summary: "watch deliveries to clients with one watch each", systems: servers,
		sizes: []int{100, 1000}, run: fanOut(false),
	},
	{
		Name: report.WatchShared, Summary: "watch deliveries to one client with many watches", systems: servers,
		sizes: []int{1000}, run: fanOut(true),
	},
	{
		Name: report.ZnodeCreate, Summary: "znode creation, each caller with its own session", systems: zooKeepers,
		sizes: []int{1024}, run: measureZnodes,
	},
	{
		Name: report.ZnodeDelete, Summary: "znode deletion, each caller with its own session", systems: zooKeepers,
		sizes: []int{1024}, run: measureZnodes,
	},
	{
		Name: report.Create, Summary: "partition creation during rescales", stage: growing, systems: servers,
		sizes: []int{256}, topologies: true, run: createDuringRescales,
	},
	{
		Name: report.Kill, Summary: "time without writes after kill -9 of the leader", stage: alone,
		systems: servers, once: true, run: killLeader,
	},
	{
		Name: report.Silent, Summary: "time without writes when the leader's packets are dropped", stage: alone,
		systems: servers, once: true, run: silenceLeader,
	},
	{
		Name: report.EmbeddedWrite, Summary: "durable writes in process", stage: alone, systems: embeddable,
		sizes: []int{1, 256}, inProcess: true, run: embedded(put),
	},
	{
		Name: report.EmbeddedRead, Summary: "linearizable reads in process", stage: alone, systems: embeddable,
		sizes: []int{256}, inProcess: true, run: embedded(get),
	},
	{
		Name: report.Route, Summary: "rows routed with Router.Route", stage: alone, systems: onlyStave,
		once: true, run: route(viaRoute, false),
	},
	{
		Name: report.RouteRescale, Summary: "rows routed during rescales", stage: alone, systems: onlyStave,
		once: true, run: route(viaRoute, true),
	},
	{
		Name: report.RouteDo, Summary: "rows routed with Router.Do", stage: alone, systems: onlyStave,
		once: true, run: route(viaDo, false),
	},
	{
		Name: report.RouteDoAll, Summary: "rows routed with Router.DoAll", stage: alone, systems: onlyStave,
		once: true, run: route(viaDoAll(), false),
	},
	{
		Name: report.Rush, Summary: "many routers need the same new partition", stage: alone, systems: onlyStave,
		sizes: []int{1000}, once: true, run: measureRush,
	},
	{Name: report.Idle, Summary: "memory of an empty node", stage: alone, systems: servers, once: true, run: measureIdle},
	{
		Name: report.Rescale, Summary: "atomic rescale with default limits", stage: alone, systems: servers,
		once: true, run: rescale(false),
	},
	{
		Name: report.RescaleRaised, Summary: "atomic rescale with raised limits", stage: alone, systems: peers,
		once: true, run: rescale(true),
	},
	{
		Name: report.Million, Summary: "memory, snapshot latency and restart with a million partitions", stage: alone,
		systems: servers, once: true, run: measureMillion,
	},
}

// These timeouts turn a hanging system into a recorded failure.
const (
	callTimeout  = 20 * time.Second
	trialTimeout = 90 * time.Second
	// onceTimeout applies to each repetition of a workload that performs all repetitions itself.
	onceTimeout = 3 * time.Minute
)

// Runner runs workloads.
type Runner struct {
	Programs cluster.Programs
	// Baseline, if not empty, is the path of a second Stave binary to measure.
	Baseline string
	// Dir is the parent of the data directories. It must be on a real disk.
	Dir       string
	Scale     Scale
	Systems   []cluster.Kind
	Workloads []Workload
	Reps      int
	// ProfileDir, if not empty, receives CPU profiles of Stave and of the load generator.
	ProfileDir string
	// Done is called after each repetition of a measurement. There can be results despite an error.
	Done func(k report.Key, results []report.Series, err error)

	shared map[string]*cluster.Cluster // by report.Key.System
}

// Run runs all workloads. It reports failed measurements to r.Done, and continues with the others.
func (r *Runner) Run(ctx context.Context) error {
	r.shared = map[string]*cluster.Cluster{}
	r.rehearse(ctx)
	r.runStage(ctx, steady)
	r.runStage(ctx, growing)
	var err error
	for _, c := range r.shared {
		err = errors.Join(err, c.Close())
	}
	clear(r.shared)
	r.runStage(ctx, alone)
	return errors.Join(err, context.Cause(ctx))
}

// rehearse runs the workloads of the shared cluster once on ZooKeeper and discards the results, so
// that the JVM has also compiled the paths that the warm-up does not exercise.
func (r *Runner) rehearse(ctx context.Context) {
	for _, w := range r.Workloads {
		for _, k := range r.keys(w) {
			if w.stage != alone && k.System == string(cluster.ZooKeeper) && ctx.Err() == nil {
				t := &trial{Runner: r, key: k, rep: r.Reps}
				_ = t.run(ctx, w) // the measured repetitions report a persistent error
			}
		}
	}
}

// runStage lets the systems take turns at each measurement, in alternating order, so that a drift
// in the machine's speed affects them equally.
func (r *Runner) runStage(ctx context.Context, s stage) {
	for rep := range r.Reps {
		for _, w := range r.Workloads {
			finished := w.once && rep > 0
			if w.stage != s || finished {
				continue
			}

			keys := r.keys(w)
			if rep%2 == 1 {
				slices.Reverse(keys)
			}

			for _, k := range keys {
				if ctx.Err() != nil {
					return
				}
				t := &trial{Runner: r, key: k, rep: rep}
				err := t.run(ctx, w)
				if ctx.Err() == nil { // an interrupted trial is not a measurement
					r.Done(k, t.results, err)
				}
			}
		}
	}
}

// keys returns the measurements of a workload.
func (r *Runner) keys(w Workload) []report.Key {
	sizes := w.sizes
	if sizes == nil {
		sizes = []int{0}
	} else if len(r.Scale.Callers) > 0 {
		sizes = r.Scale.Callers
	}

	var out []report.Key
	for _, size := range sizes {
		for _, system := range w.systems {
			if !r.isMeasured(system, size) {
				continue
			}

			topologies := []string{""}
			if w.topologies && system != cluster.Stave && system != cluster.Bare {
				topologies = []string{report.OnLeader, report.Spread}
			}

			for _, topology := range topologies {
				k := report.Key{Workload: w.Name, Size: size, System: string(system), Topology: topology}
				out = append(out, k)
				if r.Baseline != "" && !w.inProcess && system.IsStave() {
					k.System += report.Baseline
					out = append(out, k)
				}
			}
		}
	}
	return out
}

// isMeasured reports whether this run includes a system at the given size.
func (r *Runner) isMeasured(system cluster.Kind, size int) bool {
	defaultSizes := len(r.Scale.Callers) == 0
	switch {
	case system == report.NoSystem:
		return true
	case !slices.Contains(r.Systems, system):
		return false
	case system == cluster.Bare:
		return size == 1
	case system == cluster.Listener && defaultSizes:
		return slices.Contains(listenerSizes, size)
	}
	return true
}

// resolve returns the kind and the binaries for the system of a report.Key.
func (r *Runner) resolve(system string) (cluster.Kind, cluster.Programs) {
	programs := r.Programs
	kind, baseline := strings.CutSuffix(system, report.Baseline)
	if baseline {
		programs.Stave = r.Baseline
	}
	return cluster.Kind(kind), programs
}

// sharedCluster returns the warm cluster of a system, and starts it on first use.
func (r *Runner) sharedCluster(ctx context.Context, system string) (*cluster.Cluster, error) {
	if c, ok := r.shared[system]; ok {
		err := c.Run(ctx) // restarts the nodes that have exited
		return c, err
	}

	k, programs := r.resolve(system)
	c, err := cluster.Start(ctx, k, programs, r.Dir, cluster.Three)
	if err != nil {
		return nil, err
	}

	t := trial{Runner: r, cluster: c}
	if err := t.warmUp(ctx, r.warmupDuration(k)); err != nil {
		return nil, errors.Join(err, c.Close())
	}

	r.shared[system] = c
	return c, nil
}

// warmupDuration returns the warm-up time of a new cluster.
func (r *Runner) warmupDuration(k cluster.Kind) time.Duration {
	if k == cluster.ZooKeeper {
		return r.Scale.JVMWarmup
	}
	return r.Scale.ClusterWarmup
}

// The shared clusters are quiet if they use at most quietCPU during quietPeriod.
const (
	quietPeriod  = 25 * time.Millisecond
	quietCPU     = 5 * time.Millisecond
	quietTimeout = 2 * time.Second
)

// awaitQuiet waits for background work, such as a snapshot or a garbage collection, so that the
// previous system's work does not slow down the next one.
func (r *Runner) awaitQuiet(ctx context.Context) {
	used := func() (sum time.Duration) {
		for _, c := range r.shared {
			times, _ := c.CPUTime() // a node that has exited uses no CPU time
			for _, d := range times {
				sum += d
			}
		}
		return sum
	}

	for range quietTimeout / quietPeriod {
		before := used()
		if err := platform.Sleep(ctx, quietPeriod); err != nil {
			return
		}
		if used()-before <= quietCPU {
			return
		}
	}
}
