package simulation_test

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/cmd/internal/chaos/report"
	"github.com/stavedb/stave/cmd/internal/chaos/simulation"
)

var (
	seed          = flag.Uint64("seed", 1, "first seed")
	seeds         = flag.Uint64("seeds", 2, "number of consecutive seeds to run")
	off           = flag.String("off", "", "comma-separated kinds of faults to exclude, such as restore,return")
	only          = flag.String("only", "", "comma-separated kinds of faults to inject (default: all)")
	standardKnobs = flag.String("standard-knobs", "", "comma-separated name prefixes of the knobs not to shrink")
	keepDir       = flag.String("keep", "", "directory for the histories of failed seeds (default: a temporary directory)")
	first         = flag.Bool("first", false, "stop at the first seed that fails")
	debug         = flag.Bool("debug", false, "record node logs at debug level")
)

// hangs is the wall-clock time limit for one seed. When the limit is exceeded, the test fails with
// a goroutine dump. A simulation hangs if a goroutine waits for a lock that is held during disk or
// network I/O.
const hangs = 2 * time.Minute

// clockStopped is printed by a seed's process if every goroutine is waiting for virtual time but
// the runtime does not advance it (golang/go#76052). The seed is then rerun.
const clockStopped = "the runtime is not advancing the bubble's clock"

// reportLine is the prefix of the output line that contains a seed's report.
const reportLine = "report: "

// The cluster keeps its guarantees in random simulations.
func TestSimulate(t *testing.T) {
	simulateSeeds(t, "simulate-nodes", func(ctx context.Context, cfg simulation.Config) check {
		h, err := simulation.Run(ctx, cfg)
		if err != nil {
			panic(err) // this goroutine cannot stop the test
		}
		return func() *history.Result {
			return &history.Result{History: h.Calls(), Report: h.Check(), Logs: h.Logs()}
		}
	})
}

// Replicating tablet servers keep every acknowledged row in random simulations.
func TestSimulateRows(t *testing.T) {
	simulateSeeds(t, "simulate-rows", func(ctx context.Context, cfg simulation.Config) check {
		r := simulation.RunRows(ctx, cfg)
		return func() *history.Result { return r }
	})
}

// A scenario runs in a bubble, and returns a check that is called outside of the bubble.
type (
	scenario func(context.Context, simulation.Config) check
	check    func() *history.Result
)

// simulateSeeds runs each seed in its own process, so that a panic or hang does not affect the
// others. The target is the suite that repeats a seed.
func simulateSeeds(t *testing.T, target string, run scenario) {
	if *seeds == 1 {
		simulate(t, target, run)
		return
	}

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	var mu sync.Mutex // protects the variables below
	total := history.Report{Counts: map[string]int{}}
	next := *seed
	made := 0
	failed := 0
	take := func() (uint64, bool) {
		mu.Lock()
		defer mu.Unlock()
		next++
		return next - 1, next <= *seed+*seeds && (failed == 0 || !*first)
	}

	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for s, ok := take(); ok; s, ok = take() {
				var out []byte
				var err error
				for range 5 {
					c := exec.CommandContext(t.Context(), self, "-test.run", "^"+t.Name()+"$", "-test.v", "-seeds", "1",
						"-seed", fmt.Sprint(s), "-standard-knobs", *standardKnobs,
						"-off", *off, "-only", *only, "-keep", artifactDir(), fmt.Sprintf("-debug=%t", *debug))
					// Parallelism comes from running several seeds instead, and each of them has a small heap.
					// The GODEBUG settings only save CPU time.
					c.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=400", "GODEBUG=gcshrinkstackoff=1,tlsmlkem=0")
					out, err = c.CombinedOutput()
					if !strings.Contains(string(out), clockStopped) {
						break
					}
				}

				mu.Lock()
				made++
				add(&total, string(out))
				if err != nil {
					failed++
					t.Errorf("%v\n%s", err, out)
				}
				mu.Unlock()
			}
		})
	}

	workers.Wait()
	t.Logf("%d of %d seeds failed: %d calls, %d acknowledged, %d unknown, %d failed; %v", failed, made, total.Calls,
		total.Acked, total.Unknown, total.Failed, total.Counts)
}

// add adds the report from one seed's output to the running total.
func add(total *history.Report, out string) {
	_, line, _ := strings.Cut(out, reportLine)
	line, _, _ = strings.Cut(line, "\n")
	var r history.Report
	if json.Unmarshal([]byte(line), &r) != nil {
		return // the process exited before printing its report
	}

	total.Calls += r.Calls
	total.Acked += r.Acked
	total.Unknown += r.Unknown
	total.Failed += r.Failed
	for kind, n := range r.Counts {
		total.Counts[kind] += n
	}
}

func list(s string) []string {
	if s == "" {
		return nil
	}
	return strings.Split(s, ",")
}

func artifactDir() string {
	if *keepDir != "" {
		return *keepDir
	}
	return filepath.Join(os.TempDir(), fmt.Sprint("stave-histories-", os.Getuid()))
}

// simulate runs one seed and checks its history.
func simulate(t *testing.T, target string, run scenario) {
	repeat := fmt.Sprint("make suite NAME=", target, " SEED=", *seed)
	again := "to reproduce: " + repeat
	cfg := simulation.Config{
		Seed: *seed, Dir: memoryDir(t), Off: list(*off), Only: list(*only), StandardKnobs: list(*standardKnobs),
	}
	if *debug {
		cfg.LogLevel = slog.LevelDebug
	}

	done := make(chan struct{})
	defer close(done)

	go func() {
		for ticker := time.Tick(hangs); ; {
			select {
			case <-done:
				return
			case <-ticker:
			}
			switch text := stacks(); {
			case locked.MatchString(text):
				panic(fmt.Sprintf("seed %d is stuck; %s\n%s", *seed, again, text))
			case !working.MatchString(text):
				fmt.Println(clockStopped)
				os.Exit(1)
			} // otherwise, the run is only slow and not stuck
		}
	}()

	started := time.Now()
	checkHistory, left := historyOf(t, cfg, run)
	made := time.Since(started)
	result := checkHistory()
	r := result.Report
	if left != "" {
		r.Add("goroutines", "no goroutine outlives its node", left)
	}

	line, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}

	fmt.Println(reportLine + string(line))
	t.Logf("simulated in %s, checked in %s", made.Round(time.Millisecond),
		(time.Since(started) - made).Round(time.Millisecond))
	if problems := r.Problems(); len(problems) > 0 {
		name := fmt.Sprint(target, "-", *seed)
		saved, err := report.Write(filepath.Join(artifactDir(), name),
			report.Run{Name: name, Setup: "simulation", Repeat: repeat}, result)
		t.Errorf("seed %d: %d problems\n  %s\nreport saved in %s %v; %s", *seed, len(problems),
			strings.Join(problems, "\n  "), saved.File, err, again)
	}
}

// These patterns match the stack headers of goroutines in a bubble. The locked pattern matches a
// goroutine that is waiting for a lock. The working pattern matches a goroutine that is not waiting
// for the clock.
var (
	locked  = regexp.MustCompile(`\[(sync\.|semacquire)[^(\]]*minutes, synctest`)
	working = regexp.MustCompile(`\[[^(\]]*, synctest`)
)

// historyOf runs a simulation in a bubble. The string result contains the stacks of any goroutines
// that outlived their nodes.
func historyOf(t *testing.T, cfg simulation.Config, run scenario) (c check, left string) {
	defer func() {
		if p := recover(); p != nil && c != nil {
			left = fmt.Sprintf("%v\n%s", p, stacks())
		} else if p != nil {
			panic(p)
		}
	}()
	synctest.Test(t, func(t *testing.T) { c = run(t.Context(), cfg) })
	return c, ""
}

// stacks returns the stacks of all goroutines in bubbles.
func stacks() string {
	all := make([]byte, 16<<20)
	var out []string
	for g := range strings.SplitSeq(string(all[:runtime.Stack(all, true)]), "\n\n") {
		if first, _, _ := strings.Cut(g, "\n"); strings.Contains(first, "synctest bubble") {
			out = append(out, g)
		}
	}
	return strings.Join(out, "\n\n")
}

// memoryDir returns a directory on an in-memory file system if one is available, because fsync is
// free there.
func memoryDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "stave-simulate-") //nolint:usetesting // t.TempDir is on a disk
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}
