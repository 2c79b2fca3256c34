// Package peers compares Stave with etcd and ZooKeeper in a single run. It prints the results. With
// -out, a complete run with the default settings also replaces results.json, RESULTS.md, the charts
// and the table in the README.
package peers

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/bench/workload"
)

// gcPercent makes the load generator collect garbage less often. With its tiny heap and the default
// setting, it would spend more CPU time on that than a real application does.
const gcPercent = 400

// publishable lists the flags that a published run may set: paths, and the window, which the
// results state. The others change what is measured.
var publishable = []string{"out", "dir", "stave", "etcd", "bare", "java", "zookeeper", "duration"}

type options struct {
	workload.Runner
	// out is the directory in which to publish the results. It is empty if they are only printed.
	out string
}

// list returns a flag function that parses each element of a comma-separated list into *to.
func list[T any](to *[]T, parse func(string) (T, error)) func(string) error {
	return func(arg string) error {
		*to = nil
		for s := range strings.SplitSeq(arg, ",") {
			v, err := parse(s)
			if err != nil {
				return err
			}
			*to = append(*to, v)
		}
		return nil
	}
}

func parseSystem(s string) (cluster.Kind, error) {
	if !slices.Contains(cluster.Kinds, cluster.Kind(s)) {
		return "", fmt.Errorf("unknown system %q", s)
	}
	return cluster.Kind(s), nil
}

func parseWorkload(s string) (workload.Workload, error) {
	if i := slices.IndexFunc(workload.All, named(s)); i >= 0 {
		return workload.All[i], nil
	}
	return workload.Workload{}, fmt.Errorf("unknown workload %q", s)
}

func named(name string) func(workload.Workload) bool {
	return func(w workload.Workload) bool { return w.Name == name }
}

func parseCount(s string) (int, error) {
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%q is not a positive number", s)
	}
	return n, nil
}

func parse(args []string) (*options, error) {
	o := &options{Runner: workload.Runner{Scale: workload.Full(), Systems: cluster.Kinds, Workloads: workload.All}}
	var names strings.Builder
	for _, w := range workload.All {
		fmt.Fprintf(&names, "\n  %-20s %s", w.Name, w.Summary)
	}

	f := flag.NewFlagSet("bench peers", flag.ExitOnError)
	f.Func("systems", fmt.Sprint("comma-separated `list` of systems (default: all) ", cluster.Kinds),
		list(&o.Systems, parseSystem))
	f.Func("workloads", "comma-separated `list` of workloads (default: all)"+names.String(),
		list(&o.Workloads, parseWorkload))
	f.Func("callers", "comma-separated `list` of caller or watch counts (default: those of each workload)",
		list(&o.Scale.Callers, parseCount))
	disk := f.String("disk", "", "only run the workloads of the \"fast\" or the \"slow\" disk (default: both)")
	f.IntVar(&o.Reps, "reps", 5, "repetitions of each measurement")
	f.DurationVar(&o.Scale.Window, "duration", o.Scale.Window, "duration of each throughput measurement")
	f.DurationVar(&o.Scale.ClusterWarmup, "warmup", o.Scale.ClusterWarmup, "warm-up of a new Stave or etcd cluster")
	f.DurationVar(&o.Scale.JVMWarmup, "jvm-warmup", o.Scale.JVMWarmup, "warm-up of a new ZooKeeper cluster")
	f.IntVar(&o.Scale.Partitions, "partitions", o.Scale.Partitions, "number of partitions in the million workload")
	f.BoolFunc("smoke", "use minimal sizes and durations; later flags override them", func(string) error {
		o.Scale = workload.Smoke()
		return nil
	})

	f.StringVar(&o.out, "out", "",
		"path of the repository's bench `directory`, where results are published (default: only print);\n"+
			"ignored if the run is incomplete, or if a flag other than -dir, -duration or a program's path is set")
	f.StringVar(&o.ProfileDir, "profile", "",
		"`directory` for CPU profiles of Stave's leader, one follower and the load generator")
	f.StringVar(&o.Dir, "dir", "/var/tmp", "parent of the data directories; must be on a real disk")
	f.StringVar(&o.Programs.Stave, "stave", "bin/stave", "path of the stave binary")
	f.Func("baseline", "`path` of another stave binary, which takes turns with -stave as a server",
		func(path string) (err error) {
			o.Baseline, err = filepath.Abs(path)
			return err
		})

	f.StringVar(&o.Programs.Etcd, "etcd", "bin/etcd", "path of the etcd binary")
	f.StringVar(&o.Programs.Bare, "bare", "bin/bareraft", "path of the bareraft binary")
	f.StringVar(&o.Programs.Java, "java", "java", "path of the java binary")
	f.StringVar(&o.Programs.ZooKeeperClasses, "zookeeper", "bin/zookeeper", "`directory` that contains ZooKeeper's jars")
	if err := f.Parse(args); err != nil {
		return nil, err
	}

	f.Visit(func(set *flag.Flag) {
		if !slices.Contains(publishable, set.Name) {
			o.out = ""
		}
	})

	if o.Reps < 1 || o.Scale.Partitions < 1 || o.Scale.Window < 100*time.Millisecond {
		return nil, errors.New("-reps and -partitions must be at least 1, and -duration at least 100ms")
	}

	switch *disk {
	case "":
	case "fast", "slow":
		o.Workloads = o.onDisk(*disk == "slow")
	default:
		return nil, fmt.Errorf("-disk is %q, want fast or slow", *disk)
	}

	// Servers run in their own working directories.
	for _, path := range []*string{
		&o.Dir, &o.Programs.Stave, &o.Programs.Etcd, &o.Programs.Bare, &o.Programs.ZooKeeperClasses,
	} {
		var err error
		*path, err = filepath.Abs(*path)
		if err != nil {
			return nil, err
		}
	}

	o.Programs.ZooKeeperClasses += "/*"
	return o, nil
}

// onDisk returns the selected workloads of the slow or the fast disk.
func (o *options) onDisk(slow bool) []workload.Workload {
	return slices.DeleteFunc(slices.Clone(o.Workloads), func(w workload.Workload) bool {
		return strings.HasPrefix(w.Name, report.Slow) != slow
	})
}

// Run implements "bench peers". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) error {
	o, err := parse(args)
	if err != nil {
		return err
	}

	debug.SetGCPercent(gcPercent)
	if path := os.Getenv(slowResultsVar); path != "" {
		return o.runSlowChild(ctx, path)
	}

	// Some workloads run this binary again, with the same subcommand.
	childArgs := append([]string{"peers"}, args...)
	if slices.ContainsFunc(o.Workloads, named(report.Silent)) && !cluster.IsIsolated() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		cmd, err := startIsolated(ctx, childArgs)
		if err == nil {
			return cmd.Wait()
		}
		fmt.Fprintf(os.Stderr, "skipping the %s workload: create a network namespace: %v\n", report.Silent, err)
		o.Workloads = slices.DeleteFunc(slices.Clone(o.Workloads), named(report.Silent))
		o.out = ""
	}
	if o.out == "" {
		fmt.Fprintln(os.Stderr, "the results will be printed, but not published")
	}
	if o.ProfileDir != "" {
		if err := os.MkdirAll(o.ProfileDir, 0o755); err != nil {
			return err
		}
	}
	return o.measure(ctx, childArgs)
}

// startIsolated starts the command of cluster.Isolated. The caller must be locked to its thread.
func startIsolated(ctx context.Context, args []string) (*exec.Cmd, error) {
	cmd, err := cluster.Isolated(ctx, args)
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return cmd, nil
}

// collect runs the workloads of one disk, and adds their results to r.
func (o *options) collect(ctx context.Context, r *report.Results, slow bool) error {
	runner := o.Runner
	runner.Workloads = o.onDisk(slow)
	runner.Done = func(k report.Key, results []report.Series, err error) {
		took := time.Since(r.Run.Begin).Round(time.Second)
		r.Run.Took = took.String()
		for _, s := range results {
			r.Add(s)
		}
		status := report.Brief(results)
		if err != nil {
			r.Failures = append(r.Failures, report.Failure{Key: k, Error: err.Error()})
			status += " FAILED: " + err.Error()
		}
		fmt.Fprintf(os.Stderr, "%6s %-42s %s\n", took, k, status)
	}
	return runner.Run(ctx)
}

// measure runs the workloads, prints the results, and publishes them if the run is complete.
func (o *options) measure(ctx context.Context, childArgs []string) error {
	r := o.describe(ctx)
	err := o.collect(ctx, r, false)
	// The slow disk comes last, because it changes the scheduling priority of this process.
	if len(o.onDisk(true)) > 0 && ctx.Err() == nil {
		debug.FreeOSMemory() // otherwise, the runtime does this during the measurements
		var failed error
		r, failed = measureSlow(ctx, childArgs, r)
		if failed != nil {
			k := report.Key{Workload: report.Slow + "disk", System: report.NoSystem}
			r.Failures = append(r.Failures, report.Failure{Key: k, Error: failed.Error()})
		}
	}

	printErr := r.Print(os.Stdout)
	publishErr := o.publish(ctx, r)
	err = errors.Join(err, printErr, publishErr)
	for _, f := range r.Failures {
		err = errors.Join(err, fmt.Errorf("%s: %s", f.Key, f.Error))
	}
	return err
}

// publish replaces the published results, unless the run was interrupted or lacks a measurement.
func (o *options) publish(ctx context.Context, r *report.Results) error {
	if o.out == "" {
		return nil
	}
	if ctx.Err() != nil || !r.Complete() {
		return errors.New("the run is incomplete, so its results were not published")
	}
	if err := r.Save(filepath.Join(o.out, "results.json")); err != nil {
		return err
	}
	return r.Publish(o.out)
}

// describe returns empty results that describe this run and the versions that it uses.
func (o *options) describe(ctx context.Context) *report.Results {
	find := func(pattern string, command ...string) string {
		cmd := exec.CommandContext(ctx, command[0], command[1:]...)
		out, _ := cmd.CombinedOutput() // on failure, the pattern does not match
		if m := regexp.MustCompile(pattern).FindSubmatch(out); m != nil {
			return string(m[1])
		}
		return "unknown"
	}

	run := report.Run{
		Begin: time.Now(), Reps: o.Reps, Window: o.Scale.Window.String(), JVMWarmup: o.Scale.JVMWarmup.String(),
		Commit: report.Commit(ctx),
	}
	r := &report.Results{Machine: report.Describe(o.Dir), Run: run}
	if slices.Contains(o.Systems, cluster.Etcd) {
		r.Etcd = find(`etcd Version: (\S+)`, o.Programs.Etcd, "--version")
	}
	if slices.Contains(o.Systems, cluster.ZooKeeper) {
		r.Machine.Java = find(`version "(.*?)"`, o.Programs.Java, "-version")
		r.ZooKeeper = find(`version (\d\S*)`, o.Programs.Java, "-cp", o.Programs.ZooKeeperClasses,
			"org.apache.zookeeper.version.VersionInfoMain")
	}
	return r
}
