package suites

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestProblems_ReportsEveryUnexpectedResult(t *testing.T) {
	const known = "s/C/a"
	for _, tc := range []struct {
		name, report, rerun, listed string
		launches                    int
		want                        string
	}{
		{name: "same", report: "pass\ta\t\nfail\tb\t\n", launches: 1},
		{name: "failure", report: "fail\ta\tboom\n", launches: 1, want: "s/C/a: boom"},
		{name: "skip", report: "skip\ta\told server\n", launches: 1, want: "s/C/a: old server"},
		{name: "missing", launches: 1, want: "s/C/a: the test did not run"},
		{name: "teardown", report: "pass\ta\t\nfail\ta\tboom\n", launches: 1, want: "s/C/a: boom"},
		{name: "passes alone", report: "fail\ta\tboom\n", rerun: "pass\ta\t\n", launches: 1},
		{name: "listed", report: "fail\ta\tboom\n", listed: known, launches: 1},
		{
			name: "stale entry", report: "pass\ta\t\n", listed: known, launches: 1,
			want: "s/C/a passed, so remove it from differences.txt",
		},
		{name: "no launch", report: "pass\ta\t\n", want: "s/C launched no Stave server, but 2 ZooKeeper servers"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			j := job{
				class:     class{suite: "s", name: "org.example.C"},
				zooKeeper: result{Launches: 2, Tests: map[string]status{"a": passed, "b": failed}},
				got:       parseReport(tc.report),
			}
			j.got.Launches = tc.launches
			j.got.merge(parseReport(tc.rerun))
			if got := strings.Join(j.problems(map[string]string{tc.listed: "reason"}), "\n"); got != tc.want {
				t.Errorf("problems = %q, want %q", got, tc.want)
			}
		})
	}
}

func TestRunJobs_RerunsOnlyRacyTestsMoreThanOnce(t *testing.T) {
	const system = "example"
	for _, tc := range []struct {
		test           string
		failures, runs int
		want           status
	}{
		{"testBasics", 2, 2, failed},
		{"testKilledSession", 2, 3, passed},
		{"testKilledSession", 100, 1 + racyReruns, failed},
	} {
		runs := 0
		command := func(report, _ string, _ []string) *exec.Cmd {
			outcome := passed
			runs++
			if runs <= tc.failures {
				outcome = failed
			}
			return exec.Command("sh", "-c", `printf '%s\t%s\t\n' "$1" "$2" >"$0"`, report, string(outcome), tc.test)
		}

		j := &job{class: class{suite: "curator-recipes", name: "TestTreeCache", command: command}}
		t.Cleanup(func() { _ = os.RemoveAll(logDir(system, j)) })

		runJobs(t, nil, system, []*job{j}, func(j *job) []string { return j.got.testsWithStatus(failed) })
		if got := j.got.Tests[tc.test]; got != tc.want || runs != tc.runs {
			t.Errorf("%s with %d failures: got %s after %d runs, want %s after %d", tc.test, tc.failures, got, runs,
				tc.want, tc.runs)
		}
	}
}
