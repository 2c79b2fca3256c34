package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"slices"
	"syscall"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/bench/target"
)

// trial is one repetition of a measurement.
type trial struct {
	*Runner
	key report.Key
	rep int
	// cluster is nil if the workload has no server processes. leader is the index of its leader.
	cluster *cluster.Cluster
	leader  int
	results []report.Series
	// cleanups are called in reverse order when the trial has finished.
	cleanups []func() error
}

func (t *trial) system() cluster.Kind {
	k, _ := t.resolve(t.key.System)
	return k
}

func (t *trial) run(ctx context.Context, w Workload) (err error) {
	if w.stage != alone && t.key.System != report.NoSystem {
		t.cluster, err = t.sharedCluster(ctx, t.key.System)
		if err != nil {
			return err
		}
		t.leader, err = t.cluster.Leader(ctx)
		if err != nil {
			return err
		}
	}

	timeout := trialTimeout + 3*t.Scale.Window
	if w.once {
		timeout = onceTimeout * time.Duration(1+t.Reps)
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	runtime.GC() // the load generator starts each trial with the same heap
	t.awaitQuiet(ctx)
	err = w.run(ctx, t)
	return errors.Join(err, t.cleanUp())
}

func (t *trial) cleanUp() (err error) {
	for _, f := range slices.Backward(t.cleanups) {
		err = errors.Join(err, f())
	}
	t.cleanups = nil
	return err
}

// start starts a cluster that only this trial uses.
func (t *trial) start(ctx context.Context, tuning cluster.Tuning) (err error) {
	k, programs := t.resolve(t.key.System)
	programs.Tuning = tuning
	t.cluster, err = cluster.Start(ctx, k, programs, t.Dir, cluster.Three)
	if err != nil {
		return err
	}
	t.cleanups = append(t.cleanups, t.cluster.Close)
	t.leader, err = t.cluster.Leader(ctx)
	return err
}

// callersPerClient is the number of callers that share a client in the report.Spread topology.
const callersPerClient = 64

// open opens a session that lasts until the trial has finished.
func (t *trial) open(ctx context.Context, o target.Options) (target.Session, error) {
	s, err := target.Open(ctx, t.cluster, o)
	if err != nil {
		return nil, err
	}

	t.cleanups = append(t.cleanups, s.Close)
	return s, nil
}

// directOptions returns the options of a client that sends its writes straight to the leader.
func (t *trial) directOptions() target.Options {
	if t.cluster.Kind == cluster.Stave {
		return target.Options{}
	}
	return target.Options{Endpoints: t.cluster.Endpoints()[t.leader : t.leader+1]}
}

// spreadOptions returns the options of the nth of several clients that know all endpoints. ZooKeeper sessions
// are distributed evenly over the servers, starting with a follower.
func (t *trial) spreadOptions(n int) target.Options {
	all := t.cluster.Endpoints()
	first := (t.leader + 1 + n) % len(all)
	return target.Options{Endpoints: slices.Concat(all[first:], all[:first])}
}

// openSpread opens n sessions that are distributed over the servers.
func (t *trial) openSpread(ctx context.Context, n int) ([]target.Session, error) {
	return t.openMany(ctx, n, t.spreadOptions)
}

// openWorkers is the number of sessions that are opened or closed at a time.
const openWorkers = 32

// openMany opens n sessions that last until the trial has finished.
func (t *trial) openMany(ctx context.Context, n int, options func(i int) target.Options) ([]target.Session, error) {
	sessions := make([]target.Session, n)
	each := func(ctx context.Context, f func(i int) error) error {
		return load.Each(ctx, openWorkers, n, func(_ context.Context, i int) error { return f(i) })
	}
	t.cleanups = append(t.cleanups, func() error {
		return each(context.WithoutCancel(ctx), func(i int) error {
			if sessions[i] == nil {
				return nil
			}
			return sessions[i].Close()
		})
	})

	err := each(ctx, func(i int) error {
		s, err := target.Open(ctx, t.cluster, options(i))
		if err != nil {
			return err
		}
		sessions[i] = s
		return nil
	})
	return sessions, err
}

// openTopology opens the sessions that the callers share in the trial's client topology.
func (t *trial) openTopology(ctx context.Context, unbatched bool) ([]target.Session, error) {
	if t.key.Topology == report.Spread {
		return t.openSpread(ctx, (t.key.Size+callersPerClient-1)/callersPerClient)
	}
	o := t.directOptions()
	o.Unbatched = unbatched
	s, err := t.open(ctx, o)
	return []target.Session{s}, err
}

func (t *trial) add(metric string, values ...float64) {
	t.results = append(t.results, report.Series{Key: t.key, Metric: metric, Values: values})
}

func millis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// addLatencies records the latency distribution, and returns an error if any call failed.
func (t *trial) addLatencies(res load.Result) error {
	if len(res.Latencies) > res.Errors {
		for _, q := range report.Quantiles {
			t.add(q.Metric, millis(res.Quantile(q.Share)))
		}
	}
	if res.Errors > 0 {
		return fmt.Errorf("%d calls failed: %w", res.Errors, res.First)
	}
	return nil
}

// wakeupCallers is the most callers with which wakeups are counted. In a saturated load generator,
// reading the counters would take a significant part of the window.
const wakeupCallers = 16

// measure runs op in a closed loop, and records its rate, CPU time and latency. Each call counts as
// the given number of operations.
func (t *trial) measure(ctx context.Context, callers, operations int, op load.Op) error {
	var before, after []time.Duration
	var errBefore, errAfter, errProfile error
	var wakeups int64
	res := load.Run(ctx, load.Options{
		Callers: callers, Warmup: t.Scale.Warmup, Duration: t.Scale.Window, Timeout: callTimeout,
		During: func(window context.Context) {
			stop := t.profile(ctx, t.Scale.Window)
			if t.cluster != nil && callers*operations <= wakeupCallers {
				count := t.cluster.CountWakeups()
				defer func() { wakeups = count() }()
			}
			before, errBefore = t.cpuTimes()
			<-window.Done()
			after, errAfter = t.cpuTimes()
			errProfile = stop()
		},
	}, op)

	if err := errors.Join(errBefore, errAfter, errProfile, context.Cause(ctx)); err != nil {
		return err
	}

	t.add(report.Rate, res.PerSecond()*float64(operations))
	if res.Completed == 0 { // the system or the machine stalled for the whole window
		return t.addLatencies(res)
	}

	cost := func(i int) float64 {
		return float64((after[i] - before[i]).Microseconds()) / float64(res.Completed*operations)
	}
	own := len(after) - 1
	if t.cluster != nil {
		var sum float64
		for i := range own {
			sum += cost(i)
		}
		t.add(report.ServerCPU, sum)
		t.add(report.LeaderCPU, cost(t.leader))
	}

	t.add(report.ClientCPU, cost(own))
	if wakeups > 0 {
		t.add(report.Wakeups, float64(wakeups)/float64(res.Completed*operations))
	}
	return t.addLatencies(res)
}

// cpuTimes returns the CPU time that each node has used, followed by that of this process.
func (t *trial) cpuTimes() (times []time.Duration, err error) {
	if t.cluster != nil {
		times, err = t.cluster.CPUTime()
	}
	var own syscall.Rusage
	err = errors.Join(err, syscall.Getrusage(syscall.RUSAGE_SELF, &own))
	return append(times, time.Duration(own.Utime.Nano()+own.Stime.Nano())), err
}

// profile starts CPU profiles of the load generator, Stave's leader and one follower, if profiles
// were requested. The returned function saves them, and replaces those of earlier repetitions.
func (t *trial) profile(ctx context.Context, d time.Duration) (stop func() error) {
	if t.ProfileDir == "" || !t.system().IsStave() {
		return func() error { return nil }
	}

	save := func(role string, b []byte) error {
		return os.WriteFile(filepath.Join(t.ProfileDir, fmt.Sprintf("%s.%s.pprof", t.key, role)), b, 0o644)
	}
	nodes := map[string]int{}
	if t.cluster != nil {
		nodes["leader"] = t.leader
		nodes["follower"] = (t.leader + 1) % len(t.cluster.Endpoints())
	}

	errs := make(chan error, len(nodes))
	for role, i := range nodes {
		go func() {
			b, err := t.cluster.Profile(ctx, i, d)
			if err != nil {
				errs <- err
				return
			}
			errs <- save(role, b)
		}()
	}

	var own bytes.Buffer
	err := pprof.StartCPUProfile(&own)
	return func() error {
		pprof.StopCPUProfile()
		for range nodes {
			err = errors.Join(err, <-errs)
		}
		return errors.Join(err, save("client", own.Bytes()))
	}
}
