// Package ladder measures what each layer adds to the CPU time of a write from a client that has nothing to
// batch it with. Every caller has its own connection, and every server its own process.
package ladder

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"syscall"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/bench/report"
)

const (
	// gcPercent is as in package peers. It also approximates a node's setting in the echo servers.
	gcPercent   = 400
	warmup      = 300 * time.Millisecond
	callTimeout = 20 * time.Second
	// connectWorkers is the number of callers that connect at a time.
	connectWorkers = 32
)

type options struct {
	stave, baseline, dir, profileDir string
	callers, reps                    int
	duration                         time.Duration
}

// Run implements "bench ladder". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) error {
	var o options
	f := flag.NewFlagSet("bench ladder", flag.ExitOnError)
	f.StringVar(&o.stave, "stave", "bin/stave", "path of the stave binary")
	f.StringVar(&o.baseline, "baseline", "", "`path` of another stave binary, which takes turns with -stave")
	f.StringVar(&o.dir, "dir", "/var/tmp", "parent of the data directories; must be on a real disk")
	f.StringVar(&o.profileDir, "profile", "", "existing `directory` for CPU profiles of the leader and the callers")
	f.IntVar(&o.callers, "callers", 256, "number of callers")
	f.IntVar(&o.reps, "reps", 3, "repetitions of each measurement")
	f.DurationVar(&o.duration, "duration", 3*time.Second, "duration of each measurement")
	only := f.String("rungs", "", "only measure the rungs whose names match this `regexp`")
	serve := f.String("serve", "", "run the echo server with this `name`; the benchmark does this by itself")
	if err := f.Parse(args); err != nil {
		return err
	}

	debug.SetGCPercent(gcPercent)
	if *serve != "" {
		return serveEcho(*serve)
	}
	if o.callers < 1 || o.reps < 1 {
		return fmt.Errorf("-callers is %d and -reps is %d, but both must be at least 1", o.callers, o.reps)
	}
	selected, err := regexp.Compile(*only)
	if err != nil {
		return fmt.Errorf("-rungs: %w", err)
	}
	return o.run(ctx, selected)
}

// row is a rung on one server, and its measurements.
type row struct {
	rung
	label                 string
	server                *server
	rate, leader, callers report.Series
}

func (o *options) run(ctx context.Context, selected *regexp.Regexp) error {
	ctx, stopServers := context.WithCancel(ctx)
	defer stopServers()

	var clusters []*server
	for _, program := range []string{o.stave, o.baseline} {
		if program == "" {
			continue
		}
		s, err := o.startCluster(ctx, program)
		if err != nil {
			return err
		}
		defer s.cluster.Close() //nolint:errcheck // the results do not depend on it
		clusters = append(clusters, s)
	}

	var rows []*row
	for _, r := range rungs {
		if !selected.MatchString(r.name) {
			continue
		}
		servers := clusters
		if r.isEcho {
			echo, err := startEcho(ctx, r.name)
			if err != nil {
				return err
			}
			servers = []*server{echo}
		}
		for i, s := range servers {
			rows = append(rows, &row{rung: r, server: s, label: r.name + []string{"", report.Baseline}[i]})
		}
	}

	order := slices.Clone(rows)
	for range o.reps {
		for _, r := range order {
			if err := o.measure(ctx, r); err != nil {
				return fmt.Errorf("%s: %w", r.label, err)
			}
		}
		slices.Reverse(order) // a drift in the machine's speed affects all rungs equally
	}

	printTable(rows)
	return nil
}

func printTable(rows []*row) {
	table := [][]string{{"Rung", "One call", "Calls/s", "Server or leader, µs", "Client, µs"}}
	for _, r := range rows {
		table = append(table, []string{
			r.label, r.summary, report.Number(int(r.rate.Median())),
			fmt.Sprintf("%.0f", r.leader.Median()), fmt.Sprintf("%.0f", r.callers.Median()),
		})
	}
	report.MarkdownTable(os.Stdout, table)
}

// server is an echo server, or the leader of a cluster.
type server struct {
	addr    string
	pid     int
	cluster *cluster.Cluster // nil for an echo server
	leader  int
}

func (o *options) startCluster(ctx context.Context, program string) (*server, error) {
	program, err := filepath.Abs(program)
	if err != nil {
		return nil, err
	}
	c, err := cluster.Start(ctx, cluster.Listener, cluster.Programs{Stave: program}, o.dir, cluster.Three)
	if err != nil {
		return nil, err
	}

	leader, err := c.Leader(ctx)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	s := &server{addr: c.API(leader), pid: c.PID(leader), cluster: c, leader: leader}
	if err := s.createKeys(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return s, nil
}

// measure adds one repetition to a row.
func (o *options) measure(ctx context.Context, r *row) error {
	ctx, disconnect := context.WithCancel(ctx)
	defer disconnect()

	callers := make([]caller, o.callers)
	defer closeAll(ctx, callers)
	err := load.Each(ctx, connectWorkers, o.callers, func(_ context.Context, i int) (err error) {
		callers[i], err = r.connect(ctx, r.server)
		if err != nil {
			return err
		}
		return callers[i].call(ctx, keys[0]) // some clients connect on first use
	})
	if err != nil {
		return err
	}

	var used cpuTimes
	var usageErr error
	during := func(window context.Context) { used, usageErr = o.observe(ctx, r, window.Done()) }
	res := load.Run(ctx,
		load.Options{Callers: o.callers, Warmup: warmup, Duration: o.duration, Timeout: callTimeout, During: during},
		func(ctx context.Context, i, n int) error { return callers[i].call(ctx, keys[(i*61+n)%len(keys)]) })
	if err := errors.Join(res.First, usageErr, context.Cause(ctx)); err != nil {
		return err
	}

	perCall := func(d time.Duration) float64 { return float64(d.Microseconds()) / float64(res.Completed) }
	r.rate.Values = append(r.rate.Values, res.PerSecond())
	r.leader.Values = append(r.leader.Values, perCall(used.server))
	r.callers.Values = append(r.callers.Values, perCall(used.own))
	fmt.Fprintf(os.Stderr, "%-20s %6.0f calls/s, %.0f + %.0f µs\n",
		r.label, res.PerSecond(), perCall(used.server), perCall(used.own))
	return nil
}

func closeAll(ctx context.Context, callers []caller) {
	_ = load.Each(ctx, connectWorkers, len(callers), func(_ context.Context, i int) error { // it fails only with ctx
		if c := callers[i]; c.close != nil {
			_ = c.close() // the measurement is complete
		}
		return nil
	})
}

type cpuTimes struct{ server, own time.Duration }

func (s *server) cpuTimes() (cpuTimes, error) {
	var own syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &own); err != nil {
		return cpuTimes{}, err
	}
	used, err := cluster.ProcessCPUTime(s.pid)
	return cpuTimes{server: used, own: time.Duration(own.Utime.Nano() + own.Stime.Nano())}, err
}

// observe returns the CPU time that is used until end is closed. It saves profiles if they were requested.
func (o *options) observe(ctx context.Context, r *row, end <-chan struct{}) (cpuTimes, error) {
	profiled := make(chan error, 1)
	go func() { profiled <- o.profile(ctx, r) }()

	before, errBefore := r.server.cpuTimes()
	<-end
	after, errAfter := r.server.cpuTimes()
	used := cpuTimes{server: after.server - before.server, own: after.own - before.own}
	return used, errors.Join(errBefore, errAfter, <-profiled)
}

func (o *options) profile(ctx context.Context, r *row) error {
	if o.profileDir == "" || r.isEcho {
		return nil
	}

	own, err := os.Create(filepath.Join(o.profileDir, r.label+".client.pprof"))
	if err != nil {
		return err
	}
	defer own.Close() //nolint:errcheck // pprof reports a truncated profile
	if err := pprof.StartCPUProfile(own); err != nil {
		return err
	}
	defer pprof.StopCPUProfile()

	leader, err := r.server.cluster.Profile(ctx, r.server.leader, o.duration)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(o.profileDir, r.label+".leader.pprof"), leader, 0o644)
}
