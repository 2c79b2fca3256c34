package suites

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/testing/testproc"
)

// classTimeout limits one run of a class. The slowest class takes about five minutes.
const classTimeout = 20 * time.Minute

type status string

const (
	passed  status = "pass"
	failed  status = "fail"
	skipped status = "skip"
)

// wholeClass is the test name for a failure outside of any test, such as a crash.
const wholeClass = "(class)"

// result is the outcome of a class on one target.
type result struct {
	// Launches counts the servers that the class started. It is 0 if the class needs no server.
	Launches int `json:"launches"`
	// Seconds is the duration of the first attempt.
	Seconds int               `json:"seconds"`
	Tests   map[string]status `json:"tests"`

	failures map[string]string // the message of each failed test
}

// testsWithStatus returns the sorted names of the tests that have status s.
func (r result) testsWithStatus(s status) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.Tests)), func(name string) bool { return r.Tests[name] != s })
}

// merge adds the results of a later attempt. Only tests that have not passed yet are updated.
func (r *result) merge(retry result) {
	delete(r.Tests, wholeClass)
	r.Launches = max(r.Launches, retry.Launches)
	for name, s := range retry.Tests {
		if r.Tests[name] != passed {
			r.Tests[name] = s
			r.failures[name] = retry.failures[name]
		}
	}
}

// parseReport parses the output of Runner.java or interop_plugin.py.
func parseReport(report string) result {
	r := result{Tests: map[string]status{}, failures: map[string]string{}}
	for line := range strings.Lines(report) {
		fields := strings.SplitN(line, "\t", 3)
		if len(fields) != 3 {
			continue
		}

		name := fields[1]
		if r.Tests[name] == failed {
			continue // pytest reports a test a second time if its teardown fails
		}
		r.Tests[name] = status(fields[0])
		r.failures[name] = strings.TrimSpace(fields[2])
	}
	return r
}

// run runs the given tests of class c, or all of its tests if none are given. The output of the
// tests and the servers is written to the log directory, which is emptied first. A failed test is
// reported in the result and does not cause an error.
func (c class) run(ctx context.Context, target target, logs string, tests []string) (_ result, err error) {
	if err := os.RemoveAll(logs); err != nil {
		return result{}, err
	}
	if err := os.MkdirAll(logs, 0o755); err != nil {
		return result{}, err
	}

	tmp, err := os.MkdirTemp("", "stave-suite-")
	if err != nil {
		return result{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()

	servers := startLauncher(target, logs)
	reportFile := filepath.Join(logs, "report.tsv")
	cmd := c.command(reportFile, tmp, tests)
	cmd.Dir = tmp
	cmd.Env = append(cmd.Environ(), "INTEROP_LAUNCHER="+servers.http.URL)

	// Some tests start their own processes, so run the class in its own process group.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	start := time.Now()
	p, err := testproc.Start(cmd, filepath.Join(logs, "tests.log"))
	if err != nil {
		servers.close()
		return result{}, err
	}

	select {
	case <-p.Exited():
	case <-ctx.Done():
	case <-time.After(classTimeout):
	}

	_ = syscall.Kill(-p.PID(), syscall.SIGKILL) // fails only if the group is empty
	exit := p.Wait()
	launches := servers.close()

	report, err := os.ReadFile(reportFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return result{}, err
	}

	r := parseReport(string(report))
	r.Launches = launches
	r.Seconds = int(time.Since(start).Seconds())
	// pytest exits with status 1 if a test has failed.
	explainedByTests := cmd.ProcessState.ExitCode() == 1 && len(r.testsWithStatus(failed)) > 0
	if exit != nil && !explainedByTests {
		r.Tests[wholeClass] = failed
		r.failures[wholeClass] = exit.Error()
	}
	return r, ctx.Err()
}

// baseline holds the results of a suite on ZooKeeper, by class name.
type baseline map[string]result

func readBaseline(suite string) (baseline, error) {
	b := baseline{}
	content, err := os.ReadFile(testdata("baseline", suite+".json"))
	if errors.Is(err, fs.ErrNotExist) {
		return b, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the baseline of %s: %w", suite, err)
	}
	if err := json.Unmarshal(content, &b); err != nil {
		return nil, fmt.Errorf("read the baseline of %s: %w", suite, err)
	}
	return b, nil
}

func (b baseline) write(suite string) error {
	content, err := json.MarshalIndent(b, "", "\t")
	if err != nil {
		return err
	}
	return os.WriteFile(testdata("baseline", suite+".json"), append(content, '\n'), 0o644)
}
