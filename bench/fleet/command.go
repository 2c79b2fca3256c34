// Package fleet measures Stave, its ZooKeeper listener, etcd and ZooKeeper with thousands of separate clients:
// whether the load returns after a fault, what idle clients cost, and how much work completes under overload.
//
// The three nodes share one half of the machine's CPUs, and the clients the other half, so that neither
// takes the other's time.
package fleet

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/report"
)

// gcPercent makes the clients collect garbage less often. They share one heap, so a collection delays all of
// them at once, which does not happen in a real fleet.
const gcPercent = 400

type options struct {
	programs  cluster.Programs
	dir       string
	scenarios []scenario
	// systems is nil if each scenario runs on its default systems.
	systems    []cluster.Kind
	balanced   bool
	oneNode    bool
	profileDir string
	chartPath  string
}

// Run implements "bench fleet". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) error {
	o, err := parse(args)
	if err != nil {
		return err
	}

	nodeCPUs, err := divideCPUs()
	if err != nil {
		return err
	}
	o.programs.Launcher = nodeCPUs.launcher()
	debug.SetGCPercent(gcPercent)
	slog.SetDefault(slog.New(slog.DiscardHandler)) // every client would report every event

	chart := report.Chart{Title: "Completed and offered writes", XTitle: "offered writes/s", YTitle: "completed writes/s"}
	var errs []error
	for _, s := range o.scenarios {
		fmt.Printf("%s: %s\n", s.name, s)
		for _, system := range o.systemsFor(s) {
			r := &run{options: o, scenario: s, system: system, nodeCPUs: nodeCPUs}
			results, err := r.execute(ctx)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err != nil {
				fmt.Printf("  %s: FAILED: %v\n", system, err)
				errs = append(errs, fmt.Errorf("%s on %s: %w", s.name, system, err))
				continue
			}
			if len(s.sweep) > 0 {
				chart.Lines = append(chart.Lines, lineOf(system, results))
			}
		}
	}

	if o.chartPath != "" {
		errs = append(errs, writeChart(o.chartPath, chart))
	}
	return errors.Join(errs...)
}

func (o *options) systemsFor(s scenario) []cluster.Kind {
	systems := allSystems
	if o.systems != nil {
		systems = o.systems
	} else if s.systems != nil {
		systems = s.systems
	}

	return slices.DeleteFunc(slices.Clone(systems), func(system cluster.Kind) bool {
		lacksTLS := o.programs.Tuning.TLS && system != cluster.Stave
		return lacksTLS || !s.supports(system)
	})
}

func parse(args []string) (*options, error) {
	var described strings.Builder
	for _, s := range scenarios() {
		fmt.Fprintf(&described, "\n  %-14s %s", s.name, s)
	}

	o := &options{}
	var custom scenario
	f := flag.NewFlagSet("bench fleet", flag.ExitOnError)
	names := f.String("scenarios", "", "comma-separated `list` of scenarios (default: all)"+described.String())
	f.Func("systems", fmt.Sprint("comma-separated `list` of systems (default: those of each scenario) ", allSystems),
		oneOrMore(&o.systems, allSystems...))

	f.IntVar(&custom.clients, "clients", 0, "override the number of clients")
	f.IntVar(&custom.rate, "rate", 0, "override the writes per second of all clients; 0 is idle, and -1 a closed loop")
	f.IntVar(&custom.hogs, "hogs", 0, "override the number of busy processes that compete for each CPU of the nodes")
	f.DurationVar(&custom.duration, "duration", 0, "override the duration of a run, or of each step of a sweep")
	f.DurationVar(&custom.deadline, "deadline", 0, "override the deadline of each write")
	f.StringVar((*string)(&custom.event), "event", "", "override the event: crash, pause, restart or empty")
	f.Func("hold", "override the `list` of what each client keeps open: watch, session, lock, router, tablet",
		oneOrMore(&custom.holds, holdWatch, holdSession, holdLock, holdRouter, holdTablet))

	f.BoolVar(&o.programs.Tuning.TLS, "tls", false, "use TLS, and one token for all clients (only runs stave)")
	f.BoolVar(&o.balanced, "balancer", false, "connect through a TCP load balancer, which needs two more files per client")
	f.BoolVar(&o.oneNode, "one-node", false, "give all clients the address of the same node")
	f.StringVar(&o.profileDir, "profile", "", "`directory` for profiles of Stave's nodes and of the clients")
	f.StringVar(&o.chartPath, "chart", "", "`path` of an SVG file for the results of the sweep")

	f.StringVar(&o.dir, "dir", "/var/tmp", "parent of the data directories")
	f.StringVar(&o.programs.Stave, "stave", "bin/stave", "path of the stave binary")
	f.StringVar(&o.programs.Etcd, "etcd", "bin/etcd", "path of the etcd binary")
	f.StringVar(&o.programs.Java, "java", "java", "path of the java binary")
	f.StringVar(&o.programs.ZooKeeperClasses, "zookeeper", "bin/zookeeper", "`directory` that contains ZooKeeper's jars")
	if err := f.Parse(args); err != nil {
		return nil, err
	}

	var err error
	o.scenarios, err = selectScenarios(*names)
	if err != nil {
		return nil, err
	}
	for i := range o.scenarios {
		s := &o.scenarios[i]
		f.Visit(func(set *flag.Flag) { s.override(set.Name, custom) })
		if err := s.validate(); err != nil {
			return nil, fmt.Errorf("%s: %w", s.name, err)
		}
	}

	// Servers run in their own working directories.
	for _, path := range []*string{&o.dir, &o.programs.Stave, &o.programs.Etcd, &o.programs.ZooKeeperClasses} {
		*path, err = filepath.Abs(*path)
		if err != nil {
			return nil, err
		}
	}
	o.programs.ZooKeeperClasses += "/*"
	return o, nil
}

// oneOrMore returns a flag function that parses a comma-separated list of valid values into *to.
func oneOrMore[T ~string](to *[]T, valid ...T) func(string) error {
	return func(list string) error {
		for name := range strings.SplitSeq(list, ",") {
			if !slices.Contains(valid, T(name)) {
				return fmt.Errorf("%q is not one of %v", name, valid)
			}
			*to = append(*to, T(name))
		}
		return nil
	}
}

func selectScenarios(names string) ([]scenario, error) {
	all := scenarios()
	if names == "" {
		return all, nil
	}

	var selected []scenario
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(all, func(s scenario) bool { return s.name == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown scenario %q", name)
		}
		selected = append(selected, all[i])
	}
	return selected, nil
}

// override copies the setting of one flag from custom.
func (s *scenario) override(flagName string, custom scenario) {
	switch flagName {
	case "clients":
		s.clients = custom.clients
	case "rate":
		s.rate = custom.rate
		s.sweep = nil
	case "hogs":
		s.hogs = custom.hogs
	case "duration":
		s.duration = custom.duration
	case "deadline":
		s.deadline = custom.deadline
	case "event":
		s.event = custom.event
	case "hold":
		s.holds = custom.holds
	}
}

func (s *scenario) validate() error {
	switch {
	case s.clients < 1:
		return fmt.Errorf("-clients is %d, want at least 1", s.clients)
	case s.duration.Seconds() < 2:
		return fmt.Errorf("-duration is %s, want at least 2s", s.duration)
	case s.rate < closedLoop:
		return fmt.Errorf("-rate is %d, want at least -1", s.rate)
	case s.rate != idle && s.deadline <= 0:
		return errors.New("writes need a positive -deadline")
	case !slices.Contains([]event{noEvent, crash, pause, restart}, s.event):
		return fmt.Errorf("-event is %q, want crash, pause or restart", s.event)
	}
	return nil
}

var chartNames = map[cluster.Kind]string{
	cluster.Stave: "Stave", cluster.Listener: "Stave, ZooKeeper port",
	cluster.Etcd: "etcd", cluster.ZooKeeper: "ZooKeeper",
}

func lineOf(system cluster.Kind, sweep []*result) report.Line {
	line := report.Line{Name: chartNames[system]}
	for _, r := range sweep {
		line.Points = append(line.Points, report.Point{X: float64(r.offered), Y: r.rate()})
	}
	return line
}

func writeChart(path string, chart report.Chart) error {
	var svg strings.Builder
	if err := chart.WriteSVG(&svg); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(svg.String()), 0o644)
}
