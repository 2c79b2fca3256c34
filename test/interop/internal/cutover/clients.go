package cutover

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/maven"
)

// progressTimeout limits each wait for clients. It is not a limit on the pause, which the session timeout is. It
// includes the start of a Flink job, which can take two minutes on a busy machine.
const progressTimeout = 5 * time.Minute

// Clients runs workloads and records when each of their operations is acknowledged.
type Clients struct {
	tasks    sync.WaitGroup
	cancel   context.CancelCauseFunc
	stopping chan struct{}

	mu   sync.Mutex
	acks map[string][]time.Time
}

// NewClients returns an empty set of clients, and a context that is canceled with the error of the first client that
// fails. The other methods need that context. The caller must call Close.
func NewClients(ctx context.Context) (*Clients, context.Context) {
	ctx, cancel := context.WithCancelCause(ctx)
	return &Clients{cancel: cancel, stopping: make(chan struct{}), acks: map[string][]time.Time{}}, ctx
}

// Close cancels the clients and waits for them.
func (c *Clients) Close() {
	c.cancel(nil)
	c.tasks.Wait()
}

// Finish lets the clients complete their operations and run their final checks.
func (c *Clients) Finish(ctx context.Context) error {
	close(c.stopping)
	c.tasks.Wait()
	return context.Cause(ctx)
}

func (c *Clients) start(names []string, task func() error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range names {
		c.acks[name] = nil
	}
	c.tasks.Go(func() {
		if err := task(); err != nil {
			c.cancel(err)
		}
	})
}

func (c *Clients) record(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acks[name] = append(c.acks[name], time.Now())
}

// Repeat starts a client that calls op until Finish, and sleeps for the interval between calls. The operation
// reports whether it was acknowledged. An error fails the run.
func (c *Clients) Repeat(ctx context.Context, name string, interval time.Duration, op func() (bool, error)) {
	c.start([]string{name}, func() error {
		for {
			acknowledged, err := op()
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			if acknowledged {
				c.record(name)
			}
			select {
			case <-time.After(interval):
			case <-c.stopping:
				return nil
			case <-ctx.Done():
				return nil
			}
		}
	})
}

// StartCurator starts the clients in java/CuratorClients.java, which only know m.ConnectString.
func (c *Clients) StartCurator(ctx context.Context, m *Migration) error {
	const sourceDir = "test/interop/internal/cutover"
	jars, err := maven.Resolve(ctx, checkout.Path(sourceDir, "pom.xml"))
	if err != nil {
		return err
	}

	classPath, err := maven.Compile(ctx, jars, checkout.Path(sourceDir, "java"))
	if err != nil {
		return err
	}

	cmd := exec.CommandContext(ctx, "java", append(testproc.SmallJVM("128m"), "-cp", classPath.String(),
		"-Dorg.slf4j.simpleLogger.showDateTime=true", "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS",
		"CuratorClients", m.ConnectString())...)
	in, err := cmd.StdinPipe()
	if err != nil {
		return err
	}

	out, stdout := io.Pipe()
	cmd.Stdout = stdout
	p, err := testproc.Start(cmd, filepath.Join(m.cfg.Dir, "curator.log"))
	if err != nil {
		return err
	}

	c.tasks.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			c.record("Curator " + lines.Text())
		}
	})

	c.start([]string{"Curator contender 1", "Curator contender 2", "Curator writer", "Curator watcher"}, func() error {
		select {
		case <-c.stopping:
			_ = in.Close() // fails only if the JVM has exited
		case <-p.Exited():
		}
		exitErr := p.Wait()
		closeErr := stdout.Close()
		if err := errors.Join(exitErr, closeErr); err != nil {
			return p.Explain(fmt.Errorf("Curator clients: %w", err))
		}
		return nil
	})
	return nil
}

// AwaitProgress waits until each client has had the given number of further operations acknowledged.
func (c *Clients) AwaitProgress(ctx context.Context, operations int) error {
	since := time.Now()
	return await(ctx, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		for name, acks := range c.acks {
			if len(acks) < operations || acks[len(acks)-operations].Before(since) {
				return fmt.Errorf("%s has not completed %d more operations", name, operations)
			}
		}
		return nil
	})
}

// await polls the condition until it returns nil.
func await(ctx context.Context, condition func() error) error {
	ctx, cancel := context.WithTimeout(ctx, progressTimeout)
	defer cancel()

	for {
		err := condition()
		if err == nil {
			return nil
		}
		if cause := platform.Sleep(ctx, 100*time.Millisecond); cause != nil {
			return errors.Join(cause, err)
		}
	}
}

// Pause is the longest gap between two acknowledged operations of a client.
type Pause struct {
	Client string
	Start  time.Time
	Length time.Duration
}

// Pauses returns each client's pause, among the gaps that ended after the given time. They are sorted by name.
// AwaitProgress must have succeeded.
func (c *Clients) Pauses(since time.Time) (pauses []Pause) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, name := range slices.Sorted(maps.Keys(c.acks)) {
		acks := c.acks[name]
		p := Pause{Client: name}
		for i, end := range acks[1:] {
			if gap := end.Sub(acks[i]); end.After(since) && gap > p.Length {
				p.Start = acks[i]
				p.Length = gap
			}
		}
		pauses = append(pauses, p)
	}
	return pauses
}
