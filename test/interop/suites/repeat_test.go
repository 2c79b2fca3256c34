package suites

import (
	"cmp"
	"flag"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
)

var repeatFlag = flag.String("repeat", "", "the SUITE/CLASS/TEST that TestRepeat runs")

// repetitions is how often TestRepeat runs a test on each system.
const repetitions = 10

// TestRepeat shows whether a failure of TestSuites is specific to Stave. It runs one test repeatedly on
// both systems, and fails if the test passes less often on Stave. The systems run at the same time, so
// that the load of the machine affects both.
func TestRepeat(t *testing.T) {
	if *repeatFlag == "" {
		t.Skip("needs -repeat")
	}

	parts := strings.SplitN(*repeatFlag, "/", 3)
	if len(parts) != 3 {
		t.Fatalf("-repeat is %q, want SUITE/CLASS/TEST", *repeatFlag)
	}

	suiteName := parts[0]
	className := parts[1]
	test := parts[2]

	staveClass := findClass(t, suiteName, className, ensemble.Stave)
	zooKeeperClass := findClass(t, suiteName, className, ensemble.ZooKeeper)

	stave, err := staveTarget(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	zooKeeper, err := zooKeeperTarget(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan int)
	go func() { done <- countPasses(t, ensemble.ZooKeeper, zooKeeper, zooKeeperClass, test) }()
	onStave := countPasses(t, ensemble.Stave, stave, staveClass, test)
	onZooKeeper := <-done

	t.Logf("of %d runs, %d passed on Stave and %d on ZooKeeper", repetitions, onStave, onZooKeeper)
	if onStave < onZooKeeper {
		t.Error("the test fails more often on Stave")
	}
	if onStave == 0 && onZooKeeper == 0 {
		t.Errorf("the test never passed; check that %s has a test named %q", staveClass.id(), test)
	}
}

// findClass returns a class of a suite, prepared to run against the given system.
func findClass(t *testing.T, suiteName, className string, system ensemble.System) class {
	i := slices.IndexFunc(suites, func(s suite) bool { return s.name == suiteName })
	if i < 0 {
		t.Fatalf("there is no suite %q", suiteName)
	}

	classes, err := suites[i].load(t.Context(), suiteName, system)
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range classes {
		if c.id() == suiteName+"/"+className {
			return c
		}
	}
	t.Fatalf("suite %s has no class %q", suiteName, className)
	return class{}
}

// countPasses runs a test repeatedly, each time in a new process, and returns how often it passed.
func countPasses(t *testing.T, system ensemble.System, target target, c class, test string) int {
	passes := 0
	for run := 1; run <= repetitions; run++ {
		logs := checkout.Path("bin/interop/repeat", string(system), c.id(), strconv.Itoa(run))
		r, err := c.run(t.Context(), target, logs, []string{test})
		if err != nil {
			t.Errorf("run %s on %s: %v", c.id(), system, err)
			break
		}

		if r.Tests[test] == passed {
			passes++
			continue
		}

		failure := cmp.Or(r.failures[test], r.failures[wholeClass], "the test did not run")
		t.Logf("run %d on %s: %.300s; see %s", run, system, failure, logs)
	}
	return passes
}
