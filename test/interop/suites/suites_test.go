package suites

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"

	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

var (
	suitesFlag  = flag.String("suites", "", "run only the suites that match this regular expression")
	classesFlag = flag.String("classes", "", "run only the classes whose SUITE/CLASS matches this regular expression")
	jobsFlag    = flag.Int("jobs", 6, "number of classes to run concurrently")
	updateFlag  = flag.Bool("update", false, "run against ZooKeeper instead of Stave, and update testdata/baseline")
)

// shortClasses lists the classes that run with -short. They run quickly, cover the API in two
// client implementations, and avoid the large Fluss and Flink downloads.
var shortClasses = []string{
	"curator-framework/TestCreate", "curator-framework/TestCreateReturningStat",
	"curator-framework/TestTransactionsNew", "curator-recipes/TestCuratorCache", "curator-recipes/TestLockACLs",
	"curator-recipes/TestPersistentWatcher", "kazoo/test_client", "kazoo/test_lock", "kazoo/test_watchers",
}

// job pairs a test class with its results.
type job struct {
	class
	zooKeeper, got result
}

// TestSuites runs the suites against Stave. It fails if a test passes on ZooKeeper but not on
// Stave, unless testdata/differences.txt lists that test with a reason. No test is rerun, because that
// could hide an intermittent bug in Stave.
func TestSuites(t *testing.T) {
	summary.Verdict(t, "third-party suites have no unexpected difference")
	jobs, baselines := loadJobs(t)
	if *updateFlag {
		updateBaselines(t, jobs, baselines)
		return
	}

	stave, err := staveTarget(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	reasons := readDifferences(t)
	runJobs(t, stave, "stave", jobs)

	printTable(t, jobs)
	for _, j := range jobs {
		for _, problem := range j.problems(reasons) {
			t.Errorf("%s; see %s", problem, logDir("stave", j))
		}
		for _, test := range j.differences() {
			name := j.id() + "/" + test
			fmt.Printf("passes only on ZooKeeper: %s: %s\n", name, cmp.Or(reasons[name], "NOT EXPECTED"))
		}
	}
}

// differences returns the tests that passed on ZooKeeper but not on Stave.
func (j *job) differences() []string {
	return slices.DeleteFunc(
		j.zooKeeper.testsWithStatus(passed),
		func(test string) bool { return j.got.Tests[test] == passed },
	)
}

// problems returns the reasons why the class fails the comparison.
func (j *job) problems(reasons map[string]string) []string {
	var problems []string
	if j.zooKeeper.Launches > 0 && j.got.Launches == 0 {
		problems = append(problems, fmt.Sprintf("%s launched no Stave server, but %d ZooKeeper servers",
			j.id(), j.zooKeeper.Launches))
	} else if j.embedded && j.got.Launches == 0 {
		problems = append(problems, j.id()+" launched no Stave server")
	}

	for _, test := range j.zooKeeper.testsWithStatus(passed) {
		name := j.id() + "/" + test
		ok := j.got.Tests[test] == passed
		switch listed := reasons[name] != ""; {
		case ok && listed:
			problems = append(problems, name+" passed, so remove it from differences.txt")
		case !ok && !listed:
			failure := cmp.Or(j.got.failures[test], j.got.failures[wholeClass], "the test did not run")
			problems = append(problems, fmt.Sprintf("%s: %.300s", name, failure))
		}
	}
	return problems
}

// loadJobs returns the selected classes and the baselines of their suites.
func loadJobs(t *testing.T) ([]*job, map[string]baseline) {
	suitePattern := regexp.MustCompile(*suitesFlag)
	classPattern := regexp.MustCompile(*classesFlag)
	system := ensemble.Stave
	if *updateFlag {
		system = ensemble.ZooKeeper
	}

	var jobs []*job
	baselines := map[string]baseline{}
	for _, s := range suites {
		short := slices.ContainsFunc(shortClasses, func(id string) bool { return strings.HasPrefix(id, s.name+"/") })
		tooSlow := testing.Short() && !short
		if tooSlow || !suitePattern.MatchString(s.name) {
			continue
		}

		classes, err := s.load(t.Context(), s.name, system)
		if err != nil {
			t.Fatal(err)
		}

		baselines[s.name], err = readBaseline(s.name)
		if err != nil {
			t.Fatal(err)
		}

		for _, c := range classes {
			tooSlow := testing.Short() && !slices.Contains(shortClasses, c.id())
			if tooSlow || !classPattern.MatchString(c.id()) {
				continue
			}
			zooKeeper, ok := baselines[s.name][c.name]
			if !ok && !*updateFlag {
				t.Fatalf("%s has no baseline; run the test with -update", c.id())
			}
			jobs = append(jobs, &job{class: c, zooKeeper: zooKeeper})
		}
	}

	if len(jobs) == 0 {
		t.Fatalf("no class matches -suites %q and -classes %q", *suitesFlag, *classesFlag)
	}
	return jobs, baselines
}

func logDir(system string, j *job) string { return checkout.Path("bin/interop/suites", system, j.id()) }

// runTests runs the given tests of a job, or all of them, and writes their output to a directory.
func runTests(t *testing.T, target target, j *job, logs string, tests []string) result {
	r, err := j.run(t.Context(), target, logs, tests)
	if err != nil {
		t.Errorf("run %s: %v", j.id(), err)
	}

	t.Logf("%s: %d passed, %d failed, %d launches, %d s", j.id(),
		len(r.testsWithStatus(passed)), len(r.testsWithStatus(failed)), r.Launches, r.Seconds)
	return r
}

// runJobs runs the classes concurrently, starting with the slowest.
func runJobs(t *testing.T, target target, system string, jobs []*job) {
	slowestFirst := func(a, b *job) int { return b.zooKeeper.Seconds - a.zooKeeper.Seconds }
	slots := make(chan struct{}, max(1, *jobsFlag))
	var wg sync.WaitGroup
	for _, j := range slices.SortedStableFunc(slices.Values(jobs), slowestFirst) {
		slots <- struct{}{}
		wg.Go(func() {
			j.got = runTests(t, target, j, logDir(system, j), nil)
			<-slots
		})
	}

	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
}

// rerunFailures runs each failed test again, in its own process. It is only for baselines: a test that fails
// on ZooKeeper by chance would no longer be required of Stave.
func rerunFailures(t *testing.T, target target, j *job, logs string) {
	if j.got.Tests[wholeClass] == failed {
		t.Logf("%s: rerunning the class", j.id())
		j.got.merge(runTests(t, target, j, filepath.Join(logs, "rerun"), nil))
		return
	}

	for i, test := range j.got.testsWithStatus(failed) {
		t.Logf("%s: rerunning %s", j.id(), test)
		dir := filepath.Join(logs, fmt.Sprint("rerun", i+1))
		j.got.merge(runTests(t, target, j, dir, []string{test}))
	}
}

// updateBaselines runs the selected classes against ZooKeeper and saves their results. The
// baselines of all other classes are unchanged.
func updateBaselines(t *testing.T, jobs []*job, baselines map[string]baseline) {
	zooKeeper, err := zooKeeperTarget(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}

	runJobs(t, zooKeeper, "zookeeper", jobs)
	for _, j := range jobs {
		rerunFailures(t, zooKeeper, j, logDir("zookeeper", j))
		if j.zooKeeper.Launches > 0 && j.got.Launches == 0 {
			t.Fatalf("%s no longer launches a server; see %s", j.id(), logDir("zookeeper", j))
		}
		for _, test := range j.got.testsWithStatus(failed) {
			t.Logf("fails on ZooKeeper: %s/%s: %.300s", j.id(), test, j.got.failures[test])
		}
		baselines[j.suite][j.name] = j.got
	}

	for suite, b := range baselines {
		selected := slices.ContainsFunc(jobs, func(j *job) bool { return j.suite == suite })
		if !selected {
			continue
		}

		embedded := slices.ContainsFunc(jobs, func(j *job) bool { return j.suite == suite && j.embedded })
		launched := slices.ContainsFunc(slices.Collect(maps.Values(b)), func(r result) bool { return r.Launches > 0 })
		if !embedded && !launched {
			t.Fatalf("no class of %s launched a server; check that the replacement test servers are on its class path", suite)
		}
		if err := b.write(suite); err != nil {
			t.Error(err)
		}
	}
}

// readDifferences returns the reason for each test that is known to pass only on ZooKeeper.
func readDifferences(t *testing.T) map[string]string {
	content, err := os.ReadFile(testdata("differences.txt"))
	if err != nil {
		t.Fatal(err)
	}

	entry := regexp.MustCompile(`^(\S+)\s+((?:out of scope|server internals|documented): .+)\n$`)
	reasons := map[string]string{}
	for line := range strings.Lines(string(content)) {
		if m := entry.FindStringSubmatch(line); m != nil {
			reasons[m[1]] = m[2]
		} else if line != "\n" && line[0] != '#' {
			t.Fatalf("differences.txt: line %q does not match %s", line, entry)
		}
	}
	return reasons
}

// printTable prints one row per suite. Only tests that pass on ZooKeeper are counted, in both the
// ZooKeeper and the Stave column.
func printTable(t *testing.T, jobs []*job) {
	type row struct{ zooKeeper, stave, launches int }
	rows := map[string]row{}
	for _, j := range jobs {
		n := len(j.zooKeeper.testsWithStatus(passed))
		for _, name := range []string{j.suite, "total"} {
			r := rows[name]
			rows[name] = row{r.zooKeeper + n, r.stave + n - len(j.differences()), r.launches + j.got.Launches}
		}
	}

	w := tabwriter.NewWriter(os.Stdout, 0, 0, 3, ' ', 0)
	_, _ = fmt.Fprintln(w, "suite\tpassed on ZooKeeper\tpassed on Stave\tStave launches")
	for _, s := range append(slices.Clone(suites), suite{name: "total"}) {
		if r, ok := rows[s.name]; ok {
			_, _ = fmt.Fprintf(w, "%s\t%d\t%d\t%d\n", s.name, r.zooKeeper, r.stave, r.launches)
			summary.Add(t, "third-party tests passed: "+s.name, r.stave, r.zooKeeper)
		}
	}
	_ = w.Flush()
}
