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
		name, report, listed string
		launches             int
		want                 string
	}{
		{name: "same", report: "pass\ta\t\nfail\tb\t\n", launches: 1},
		{name: "failure", report: "fail\ta\tboom\n", launches: 1, want: "s/C/a: boom"},
		{name: "skip", report: "skip\ta\told server\n", launches: 1, want: "s/C/a: old server"},
		{name: "missing", launches: 1, want: "s/C/a: the test did not run"},
		{name: "teardown", report: "pass\ta\t\nfail\ta\tboom\n", launches: 1, want: "s/C/a: boom"},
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
			if got := strings.Join(j.problems(map[string]string{tc.listed: "reason"}), "\n"); got != tc.want {
				t.Errorf("problems = %q, want %q", got, tc.want)
			}
		})
	}
}

func TestRunJobs_KeepsAnIntermittentFailure(t *testing.T) {
	const system = "example"
	outcome := failed
	failOnce := func(report, _ string, _ []string) *exec.Cmd {
		cmd := exec.Command("sh", "-c", `printf '%s\ta\t\n' "$1" >"$0"`, report, string(outcome))
		outcome = passed
		return cmd
	}

	j := &job{class: class{suite: "s", name: "C", command: failOnce}}
	t.Cleanup(func() { _ = os.RemoveAll(logDir(system, j)) })

	runJobs(t, nil, system, []*job{j})
	if got := j.got.Tests["a"]; got != failed {
		t.Errorf("status after runJobs = %s, want %s", got, failed)
	}

	rerunFailures(t, nil, j, t.TempDir())
	if got := j.got.Tests["a"]; got != passed {
		t.Errorf("status after rerunFailures = %s, want %s", got, passed)
	}
}
