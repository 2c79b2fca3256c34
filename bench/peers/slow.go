package peers

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/bench/slowsync"
)

// slowResultsVar is set in the child process that runs the workloads of the slow disk. Its value is
// the path of a results file, to which the child adds its results.
const slowResultsVar = "STAVE_BENCH_SLOW_RESULTS"

// measureSlow runs this binary again with delayed syncs, and returns r with the child's results
// added. Delaying only the servers would miss the floor and the embedded members.
func measureSlow(ctx context.Context, args []string, r *report.Results) (*report.Results, error) {
	dir, err := os.MkdirTemp("", "bench-slow-")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // temporary

	path := filepath.Join(dir, "results.json")
	if err := r.Save(path); err != nil {
		return r, err
	}

	cmd := exec.CommandContext(ctx, "/proc/self/exe", args...) // the file may have been rebuilt by now
	cmd.Env = append(cmd.Environ(), slowResultsVar+"="+path)
	cmd.Stderr = os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	failed := slowsync.Run(cmd, slowsync.CloudDisk)
	all, err := report.Load(path)
	if err != nil {
		return r, errors.Join(failed, err)
	}
	return all, failed
}

// runSlowChild is the child's side of measureSlow.
func (o *options) runSlowChild(ctx context.Context, path string) error {
	r, err := report.Load(path)
	if err != nil {
		return err
	}

	// The parent also reports the results of a failed run.
	collectErr := o.collect(ctx, r, true)
	saveErr := r.Save(path)
	return errors.Join(collectErr, saveErr)
}
