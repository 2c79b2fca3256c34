// Bench-zookeeper compares the throughput and memory use of three Stave nodes and three ZooKeeper
// nodes, using the same client. Both ensembles run for the whole benchmark and take turns under
// load, so a change in the machine's speed affects both. The result is printed as Markdown.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stavedb/stave/test/interop/internal/ensemble"
)

const nodes = 3

type config struct {
	dir        string
	jvmOptions string
	znodes     int
	sessions   int
	rounds     int
	duration   time.Duration
}

func main() {
	var cfg config
	flag.StringVar(&cfg.dir, "dir", "/var/tmp", "parent of the data directories; must be on a real disk")
	flag.StringVar(&cfg.jvmOptions, "jvm", "-Xmx1000m", "JVM options for ZooKeeper; the default matches zkServer.sh")
	flag.IntVar(&cfg.znodes, "znodes", 100_000, "number of znodes; must be a multiple of -sessions")
	flag.IntVar(&cfg.sessions, "sessions", 1000, "number of sessions, each with one request in flight")
	flag.IntVar(&cfg.rounds, "rounds", 3, "number of measured rounds, which follow one warm-up round")
	flag.DurationVar(&cfg.duration, "duration", 4*time.Second, "duration of each workload in each round")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, cfg)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-zookeeper:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, cfg config) error {
	if min(cfg.znodes, cfg.sessions, cfg.rounds) < 1 || cfg.znodes%cfg.sessions != 0 {
		return fmt.Errorf("-znodes %d, -sessions %d and -rounds %d must be positive, and -znodes must be a multiple "+
			"of -sessions", cfg.znodes, cfg.sessions, cfg.rounds)
	}
	dir, err := os.MkdirTemp(cfg.dir, "stave-bench-zookeeper-")
	if err != nil {
		return err
	}
	if err := compare(ctx, cfg, dir); err != nil {
		return fmt.Errorf("%w\nthe logs are in %s", err, dir)
	}
	return os.RemoveAll(dir)
}

// target is one system and its measurements.
type target struct {
	system   ensemble.System
	ensemble *ensemble.Ensemble
	sessions []*session
	// rates maps each workload to its requests per second in each measured round.
	rates map[string][]float64
	// memory contains the mean resident memory per node, in MiB, sampled after each workload.
	memory []float64
}

func compare(ctx context.Context, cfg config, dir string) (err error) {
	stave := &target{system: ensemble.Stave}
	zooKeeper := &target{system: ensemble.ZooKeeper}
	order := []*target{stave, zooKeeper}
	for _, t := range order {
		t.rates = map[string][]float64{}
		t.ensemble, err = ensemble.Start(ctx, ensemble.Config{
			System: t.system, Dir: filepath.Join(dir, string(t.system)), Nodes: nodes,
			Version: ensemble.ZooKeeper38, JVMOptions: strings.Fields(cfg.jvmOptions),
		})
		if err != nil {
			return err
		}
		defer t.ensemble.Close()
		if err := t.populate(ctx, cfg); err != nil {
			return fmt.Errorf("populate %s: %w", t.system, err)
		}
	}

	// Round 0 is not recorded. It lets the JVM compile the code of every workload.
	for round := range cfg.rounds + 1 {
		for _, t := range order {
			if err := t.runRound(ctx, cfg, round); err != nil {
				return fmt.Errorf("%s: %w", t.system, err)
			}
		}
		slices.Reverse(order)
	}

	if err := errors.Join(stave.verify(ctx), zooKeeper.verify(ctx)); err != nil {
		return err
	}

	report(cfg, stave, zooKeeper)
	return nil
}

func (t *target) runRound(ctx context.Context, cfg config, round int) error {
	progress := fmt.Sprintf("round %d of %d, %s:", round, cfg.rounds, t.system)
	for _, w := range workloads {
		rate, err := t.measure(ctx, w, cfg.duration)
		if err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}

		var total int64
		for i := range nodes {
			rss, err := t.ensemble.RSS(i)
			if err != nil {
				return err
			}
			total += rss
		}

		memory := float64(total) / nodes / (1 << 20)
		progress += fmt.Sprintf(" %s %.0f/s %.0f MiB;", w.name, rate, memory)
		if round > 0 {
			t.rates[w.name] = append(t.rates[w.name], rate)
			t.memory = append(t.memory, memory)
		}
	}

	fmt.Fprintln(os.Stderr, strings.TrimSuffix(progress, ";"))
	return nil
}

func report(cfg config, stave, zooKeeper *target) {
	fmt.Printf("\n%d znodes of %d bytes, %d sessions, %d rounds of %v. Values are the median (minimum to maximum).\n\n",
		cfg.znodes, len(value), cfg.sessions, cfg.rounds, cfg.duration)
	fmt.Println("| measurement | Stave | ZooKeeper | Stave / ZooKeeper |\n| --- | --- | --- | --- |")
	row := func(name string, a, b []float64) {
		fmt.Printf("| %s | %s | %s | %.2f |\n", name, spread(a), spread(b), median(a)/median(b))
	}
	for _, w := range workloads {
		row(w.name+", requests per second", stave.rates[w.name], zooKeeper.rates[w.name])
	}
	row("resident memory per node, MiB", stave.memory, zooKeeper.memory)
}

func spread(values []float64) string {
	return fmt.Sprintf("%.0f (%.0f to %.0f)", median(values), slices.Min(values), slices.Max(values))
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	n := len(values)
	return (sorted[(n-1)/2] + sorted[n/2]) / 2
}
