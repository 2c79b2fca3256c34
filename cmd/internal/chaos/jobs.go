package chaos

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/cmd/internal/chaos/report"
)

// checkNamespaces returns an error with exitSkipped if this machine cannot run the netns backend.
func checkNamespaces() error {
	err := probeNamespaces()
	if err == nil {
		return nil
	}

	return &exitError{code: exitSkipped, err: fmt.Errorf(`this machine cannot run the netns backend: %w
It needs Linux, iproute2 and nftables, and either root with CAP_SYS_ADMIN or unprivileged user namespaces.
--net proxy and --net sim work everywhere`, err)}
}

// probeNamespaces runs cluster.CheckNamespaces in a child process.
func probeNamespaces() error {
	probe := Self("", probeArg)
	if err := cluster.Unshare(probe); err != nil {
		return err
	}

	out, err := probe.CombinedOutput()
	if err != nil && len(out) > 0 {
		return errors.New(strings.TrimSpace(string(out)))
	}
	return err
}

// runJobs runs jobs in worker processes and prints their results.
func (a *app) runJobs(ctx context.Context, jobs []*job, parallel int) error {
	if a.net == cluster.Netns {
		if err := checkNamespaces(); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(a.report, 0o755); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { a.printf("interrupted; stopping\n") })()

	runs := make([]report.Summary, len(jobs))
	errs := make([]error, len(jobs))
	slots := make(chan struct{}, parallel)
	var all sync.WaitGroup
	started := 0
	for i, j := range jobs {
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}

		started++
		all.Go(func() {
			defer func() { <-slots }()
			show := func(line string) { a.printf("      %s\n", line) }
			switch {
			case a.quiet || a.net == cluster.Sim:
				show = func(string) {}
			case parallel > 1 && len(jobs) > 1:
				show = func(line string) { a.printf("      %s: %s\n", j.Name, line) }
			default:
				a.printf("RUN   %s (%d of %d)\n", j.Name, i+1, len(jobs))
			}

			start := time.Now()
			runs[i], errs[i] = runJob(ctx, j, show)
			if errs[i] == nil {
				a.printSummary(&runs[i], time.Since(start))
			}
		})
	}

	all.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}

	err := a.conclude(runs[:started])
	if err == nil && ctx.Err() != nil {
		return &exitError{code: exitSkipped}
	}
	return err
}

// runJob runs a job in a worker process. Even a worker that crashes results in a report.
func runJob(ctx context.Context, j *job, show func(line string)) (summary report.Summary, err error) {
	dir, err := os.MkdirTemp("", "stave-chaos-")
	if err != nil {
		return summary, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	if err := writeJSON(filepath.Join(dir, jobFile), j); err != nil {
		return summary, err
	}

	output := filepath.Join(dir, "worker.log")
	crash := runWorker(ctx, j, dir, output, show)
	if crash == nil {
		err := readJSON(filepath.Join(dir, summaryFile), &summary)
		return summary, err
	}

	r := &history.Result{Report: &history.Report{}, Skipped: "interrupted"}
	if ctx.Err() == nil {
		text, err := os.ReadFile(output)
		first, _, _ := strings.Cut(strings.TrimSpace(string(text)), "\n\n")
		r = failure(errors.Join(fmt.Errorf("the worker process crashed (%w): %.1000s", crash, first), err))
	}

	logs, err := filepath.Glob(filepath.Join(dir, "*.log"))
	if err != nil {
		return summary, err
	}

	r.Logs = map[string]string{}
	for _, file := range logs {
		r.Logs[strings.TrimSuffix(filepath.Base(file), ".log")] = file
	}
	return report.Write(j.ReportDir, j.Run, r)
}

func runWorker(ctx context.Context, j *job, dir, output string, show func(line string)) error {
	cmd := Self("", workerArg, dir)
	// In their own process group, the worker and its nodes do not receive the terminal's signals.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if j.Net == cluster.Netns {
		if err := cluster.Unshare(cmd); err != nil {
			return err
		}
	}

	log, err := os.Create(output)
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()

	cmd.Stderr = log
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = stdin.Close() })()

	for lines := bufio.NewReader(stdout); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			break // the worker has exited
		}
		show(strings.TrimSuffix(line, "\n"))
	}

	if err = cmd.Wait(); err != nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails if the worker left no nodes behind
	}
	return err
}

func (a *app) printSummary(s *report.Summary, took time.Duration) {
	text := fmt.Sprintf("%s  %s (%.1f s", s.Status, s.Name, took.Seconds())
	if s.Calls > 0 {
		text += fmt.Sprintf(", %d calls", s.Calls)
	}
	if s.Outage > 0 {
		text += fmt.Sprintf(", longest outage %.2f s", s.Outage.Seconds())
	}
	lines := append([]string{text + ")"}, s.Reasons...)
	if len(s.Checked) > 0 {
		lines = append(lines, "checked: "+strings.Join(s.Checked, ", "))
	}
	if len(s.NotChecked) > 0 {
		lines = append(lines, "not checked: "+strings.Join(s.NotChecked, ", "))
	}
	if s.Status == history.Fail {
		lines = append(lines, "report: "+s.File, "to repeat: "+s.Repeat)
	}
	a.printf("%s\n", strings.ReplaceAll(strings.Join(lines, "\n"), "\n", "\n      "))
}

// conclude prints the totals, and returns an error if the exit code is not 0.
func (a *app) conclude(runs []report.Summary) error {
	a.printf("\n%s\n", report.Totals(runs))
	if len(runs) > 1 {
		index, err := report.WriteIndex(a.report, runs)
		if err != nil {
			return err
		}
		a.printf("report: %s\n", index)
	} else if len(runs) == 1 && runs[0].Status != history.Fail {
		a.printf("report: %s\nto repeat: %s\n", runs[0].File, runs[0].Repeat)
	}

	has := func(status history.Status) bool {
		return slices.ContainsFunc(runs, func(s report.Summary) bool { return s.Status == status })
	}
	switch {
	case has(history.Fail):
		return &exitError{code: exitFailed}
	case !has(history.Pass):
		return &exitError{code: exitSkipped}
	}
	return nil
}
