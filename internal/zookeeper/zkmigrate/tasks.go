package zkmigrate

import (
	"context"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
)

const (
	pollInterval  = 10 * time.Millisecond
	retryInterval = 100 * time.Millisecond
)

// backoff returns the pause before the next attempt, which grows with the time since the first one.
func backoff(since time.Time) time.Duration {
	return min(max(time.Since(since)/20, 5*pollInterval), 2*time.Second)
}

// taskGroup has the tasks that run alongside the body of withTasks.
type taskGroup struct {
	running sync.WaitGroup
	cancel  context.CancelCauseFunc
}

// start runs a task. If it fails, the group's context is canceled with its error.
func (g *taskGroup) start(task func() error) {
	g.running.Go(func() {
		if err := task(); err != nil {
			g.cancel(err)
		}
	})
}

// withTasks calls body, and then cancels its context and waits for the tasks that it has started. If body fails after
// a task has, withTasks returns the task's error, which is the cause.
func withTasks(ctx context.Context, body func(context.Context, *taskGroup) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	tasks := &taskGroup{cancel: cancel}
	defer tasks.running.Wait()
	defer cancel(nil)

	err := body(ctx, tasks)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// runSteps calls each function in turn, and stops at the first error.
func runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// repeat calls f after each reportInterval, until it fails or ctx is done.
func repeat(ctx context.Context, f func(context.Context) error) error {
	for {
		if err := platform.Sleep(ctx, reportInterval); err != nil {
			return err
		}
		if err := f(ctx); err != nil {
			return err
		}
	}
}

// pollUntil waits until a condition holds.
func pollUntil(ctx context.Context, interval time.Duration, condition func() bool) error {
	for !condition() {
		if err := platform.Sleep(ctx, interval); err != nil {
			return err
		}
	}
	return nil
}
