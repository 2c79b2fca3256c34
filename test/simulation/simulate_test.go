package simulation_test

import (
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

	"github.com/stavedb/stave/test/jepsen/testhistory"
	"github.com/stavedb/stave/test/simulation"
)

var (
	seed    = flag.Uint64("seed", 1, "first seed")
	seeds   = flag.Uint64("seeds", 4, "how many seeds, from the first on")
	off     = flag.String("off", "", "kinds of faults to leave out, as restore,return")
	only    = flag.String("only", "", "kinds of faults to leave in; default: all")
	keepDir = flag.String("keep", "", "directory for the histories of failing seeds; default: a temporary one")
	first   = flag.Bool("first", false, "end with the first seed that fails")
	debug   = flag.Bool("debug", false, "keep all messages of nodes")
)

// hangs is how long one history may take in real time before the test fails with its stacks.
// A history hangs if a goroutine waits for a lock that is held during a write or a message.
const hangs = 2 * time.Minute

// clockStopped is the output of a seed's process if every goroutine waits for the clock of
// the bubble and the runtime does not advance it, see golang/go#76052. The seed is then run
// again.
const clockStopped = "the runtime does not move the clock of the bubble"

// reportLine is the prefix of the line with the report of a seed's process.
const reportLine = "report: "

// Random histories violate no guarantee of a cluster. Each runs in its own process, so that a
// panic or a hang does not end the others.
func TestSimulate(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long under the race detector")
	}
	if *seeds == 1 {
		simulate(t)
		return
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex // guards the variables below
	total, next, made, failed := testhistory.Report{Counts: map[string]int{}}, *seed, 0, 0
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
				for try := 0; try == 0 || try < 5 && strings.Contains(string(out), clockStopped); try++ {
					c := exec.CommandContext(t.Context(), self, "-test.run", "^TestSimulate$", "-test.v", "-seeds", "1", "-seed", fmt.Sprint(s),
						"-off", *off, "-only", *only, "-keep", keptIn(), fmt.Sprintf("-debug=%t", *debug))
					c.Env = append(os.Environ(), "GOMAXPROCS=1") // the histories run in parallel instead
					out, err = c.CombinedOutput()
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
	t.Logf("%d of %d seeds failed: %d calls, %d acknowledged, %d unknown, %d failed; %v", failed, made, total.Calls, total.Acked, total.Unknown, total.Failed, total.Counts)
}

// add adds the report in the output of one seed.
func add(total *testhistory.Report, out string) {
	_, line, _ := strings.Cut(out, reportLine)
	line, _, _ = strings.Cut(line, "\n")
	var r testhistory.Report
	if json.Unmarshal([]byte(line), &r) != nil {
		return // the process ended before its report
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

func keptIn() string {
	if *keepDir != "" {
		return *keepDir
	}
	return filepath.Join(os.TempDir(), fmt.Sprint("stave-histories-", os.Getuid()))
}

// simulate makes the history of one seed and judges it.
func simulate(t *testing.T) {
	again := fmt.Sprintf("again: make simulate SEED=%d", *seed)
	cfg := simulation.Config{Seed: *seed, Dir: memoryDir(t), Off: list(*off), Only: list(*only), LogLevel: slog.LevelInfo}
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
				panic(fmt.Sprintf("seed %d stands still; %s\n%s", *seed, again, text))
			case !working.MatchString(text):
				fmt.Println(clockStopped)
				os.Exit(1)
			} // else the machine is only slow
		}
	}()
	began := time.Now()
	h, left := history(t, cfg)
	made := time.Since(began)
	keep := filepath.Join(keptIn(), fmt.Sprintf("simulate-%d", *seed))
	r := h.Check(keep)
	if left != "" {
		r.Problems = append(r.Problems, left)
	}
	line, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Println(reportLine + string(line))
	t.Logf("made in %s, judged in %s", made.Round(time.Millisecond), (time.Since(began) - made).Round(time.Millisecond))
	if len(r.Problems) > 0 {
		file, err := testhistory.Keep(keep, h, h.Calls(), r)
		t.Errorf("seed %d: %d problems\n  %s\nhistory kept in %s %v; %s", *seed, len(r.Problems), strings.Join(r.Problems, "\n  "), file, err, again)
	}
}

// The stack states of a bubble's goroutine that waits for a lock, and of one that does not
// wait for the clock.
var (
	locked  = regexp.MustCompile(`\[(sync\.|semacquire)[^(\]]*minutes, synctest`)
	working = regexp.MustCompile(`\[[^(\]]*, synctest`)
)

// history makes a history in a bubble. left has the goroutines that outlived their nodes.
func history(t *testing.T, cfg simulation.Config) (h *simulation.History, left string) {
	defer func() {
		if p := recover(); p != nil && h != nil {
			left = fmt.Sprintf("%v\n%s", p, stacks())
		} else if p != nil {
			panic(p)
		}
	}()
	synctest.Test(t, func(t *testing.T) { h = simulation.Run(t.Context(), cfg) })
	return h, ""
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

// memoryDir returns a directory in memory, where syncs are free, if there is one.
func memoryDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "stave-simulate-") //nolint:usetesting // t.TempDir is on a disk
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}
