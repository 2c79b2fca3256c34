// Package watchers measures the cost and latency of Stave watches in several scenarios: a single
// watcher, many unfiltered watchers, many filtered watchers, many watchers of one write at a time,
// many idle watchers, many watches that are never read, and a watcher whose process is stopped
// during writes.
//
// Each scenario gets a fresh multi-process cluster. The results are printed as table rows.
package watchers

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/bench/cluster"
)

// scale sets the size of the measurements.
type scale struct {
	watchers  int
	idle      int
	perClient int // number of watchers that share one client, and therefore one stream
	duration  time.Duration
	rounds    int
}

// part is one scenario, which runs on its own cluster.
type part struct {
	name   string
	voters int
	run    func(context.Context, *bench) error
}

var parts = []part{
	{name: "one", voters: 3, run: measureOne},
	{name: "all", voters: 3, run: measureAll},
	{name: "filtered", voters: 3, run: measureFiltered},
	{name: "rounds", voters: 3, run: measureRounds},
	{name: "idle", voters: 3, run: measureIdle},
	{name: "unread", voters: 1, run: measureUnread},
	{name: "stopped", voters: 3, run: measureStopped},
}

// bench is the environment of a scenario.
type bench struct {
	scale
	cluster *cluster.Cluster
	stave   string // path of the binary
}

// report prints one line of the table.
func (b *bench) report(goal, format string, args ...any) {
	fmt.Printf("| %s | %s |\n", goal, fmt.Sprintf(format, args...))
}

// Run implements "bench watchers". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) error {
	var names []string
	for _, p := range parts {
		names = append(names, p.name)
	}

	f := flag.NewFlagSet("bench watchers", flag.ExitOnError)
	program := f.String("stave", "bin/stave", "path of the stave binary")
	dir := f.String("dir", os.TempDir(),
		"data directory for the servers; must be on a real disk to include the cost of fsync")
	chosen := f.String("parts", strings.Join(names, ","), "comma-separated scenarios to run")
	var s scale
	f.IntVar(&s.watchers, "watchers", 1000, "number of concurrent watchers")
	f.IntVar(&s.perClient, "per-client", 100, "number of watchers that share one client")
	f.IntVar(&s.idle, "idle", 10_000, "number of idle watchers")
	f.DurationVar(&s.duration, "duration", 10*time.Second, "duration of each measurement")
	f.IntVar(&s.rounds, "rounds", 5, "number of measurement rounds in the stopped-watcher scenario")
	profile := f.String("cpuprofile", "", "write a CPU profile of the watcher process to this file")
	if err := f.Parse(args); err != nil {
		return err
	}
	if s.watchers < 1 || s.perClient < 1 || s.idle < 1 || s.rounds < 1 || s.duration < time.Second {
		return errors.New("-watchers, -per-client, -idle and -rounds must be at least 1, and -duration at least 1s")
	}

	want := strings.Split(*chosen, ",")
	for _, w := range want {
		if !slices.Contains(names, w) {
			return fmt.Errorf("-parts: unknown scenario %q, want any of %s", w, strings.Join(names, ","))
		}
	}

	path, err := filepath.Abs(*program) // servers run in their own working directories
	if err != nil {
		return err
	}
	if *profile != "" {
		out, err := os.Create(*profile)
		if err != nil {
			return err
		}
		if err := pprof.StartCPUProfile(out); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}

	for _, p := range parts {
		if !slices.Contains(want, p.name) {
			continue
		}
		if err := measure(ctx, p, path, *dir, s); err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
	}
	return nil
}

func measure(ctx context.Context, p part, program, dir string, s scale) (err error) {
	c, err := cluster.Start(ctx, cluster.Stave, cluster.Programs{Stave: program}, dir, cluster.Shape{Voters: p.voters})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	return p.run(ctx, &bench{scale: s, cluster: c, stave: program})
}
