package script

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/stavedb/stave/cmd/internal/chaos/faults"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// Random describes a script whose faults are drawn while it runs.
type Random struct {
	// Prologue has the lines that start the cluster and its load.
	Prologue []string
	Schedule faults.Schedule
}

// RunRandom is like Run for a script that the scheduler writes. It appends each line to transcript before it
// executes the line, so the transcript repeats the run. Errors refer to it by the given name.
func (r *Runner) RunRandom(ctx context.Context, random Random, name string, transcript io.Writer) *history.Result {
	var scheduler *faults.Scheduler
	result := r.run(ctx, name, func(x *run) error {
		execute := func(line string) error {
			if _, err := fmt.Fprintln(transcript, line); err != nil {
				return err
			}
			return x.execute(line)
		}

		for _, line := range random.Prologue {
			if err := execute(line); err != nil {
				return err
			}
		}

		scheduler = faults.NewScheduler(x.cluster, random.Schedule, x.Seed, execute)
		if err := scheduler.Run(ctx, x.history.HasViolation); err != nil {
			return err
		}

		if effects := scheduler.RequiredEffects(); len(effects) > 0 && !x.history.HasViolation() {
			return execute("check effective " + strings.Join(effects, " "))
		}
		return execute("check")
	})

	if scheduler == nil || len(scheduler.Omitted()) == 0 {
		return result
	}

	checker := "unsupported faults"
	if len(random.Schedule.Only) > 0 {
		checker += " (" + strings.Join(scheduler.Omitted(), " ") + ")"
	}
	result.Report.Skip(checker, scheduler.Omissions())
	return result
}

// Complete returns a transcript as a valid script. If its run has failed early, it lacks the final check.
func Complete(transcript string) string {
	if strings.Contains(transcript, "\ncheck") {
		return transcript
	}
	return transcript + "check\n"
}
