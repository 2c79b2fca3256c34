package cli

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

func (a *app) lockCommand() *cobra.Command {
	var ttl time.Duration
	var wait *time.Duration
	c := &cobra.Command{
		Use: "lock NAME -- COMMAND [ARG...]", Short: "Run a command while holding a lock",
		Long: `Wait for a lock, run a command while holding it, and exit with the status of the
command. Of those that wait, the first one to ask is next.

The command gets SIGTERM when the session of the lock was not renewed for two thirds of
--ttl, as when this machine is cut off from the cluster, and SIGKILL before another one can
get the lock. If this program is paused or killed, nobody ends the command in time. What
it writes must then be refused by its token: STAVE_LOCK_TOKEN grows from holder to
holder, and the key STAVE_LOCK_KEY is there, with version 1, for as long as the lock is
held. See docs/guides/locks.md.`,
		Example: `  stave lock jobs/nightly -- ./backup.sh --all
  stave lock jobs/nightly --wait 1s -- ./backup.sh    # or fail, with exit status 1`,
		Args: func(c *cobra.Command, args []string) error {
			if c.ArgsLenAtDash() != 1 || len(args) < 2 {
				return usagef("'%s' wants NAME -- COMMAND [ARG...]", c.CommandPath())
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			run := exec.Command(args[1], args[2:]...) //nolint:gosec,noctx // the user chose the command, and supervise ends it
			if run.Err != nil {
				return usagef("%s", run.Err)
			}
			run.Stdin, run.Stdout, run.Stderr = a.in, a.out, a.errs
			ctx := c.Context()
			return a.stream(ctx, func(ctx context.Context, s *connection) error {
				held, err := a.lock(ctx, s, args[0], ttl, wait)
				if err != nil {
					return err
				}
				return held.run(ctx, run, !a.asks())
			})
		},
	}
	c.Flags().DurationVar(&ttl, "ttl", 30*time.Second, "how long the lock stays taken after this machine was lost")
	optional(c.Flags(), c.Flags().DurationVar, &wait, "wait", 0, "fail if the lock is not free within this time; unless given, wait")
	return c
}

// sessionPatience is how much longer than --wait a session may take to open, because of an
// election.
const sessionPatience = 2 * time.Second

// heldLock is a lock with its own session.
type heldLock struct {
	client.Lock
	name    string
	session *client.Session
	ttl     time.Duration
}

func (a *app) lock(ctx context.Context, s *connection, name string, ttl time.Duration, wait *time.Duration) (*heldLock, error) {
	opening, cancel := a.bound(ctx)
	defer cancel()
	if wait != nil {
		opening, cancel = context.WithTimeout(opening, *wait+sessionPatience)
		defer cancel()
	}
	session, err := s.OpenSession(opening, ttl)
	if err != nil {
		return nil, err
	}
	if wait != nil {
		ctx, cancel = context.WithTimeout(ctx, *wait)
		defer cancel()
	}
	l, err := session.Lock(ctx, name)
	if err == nil {
		return &heldLock{l, name, session, ttl}, nil
	}
	if wait != nil && errors.Is(err, context.DeadlineExceeded) {
		err = local("not free after %s: %w", wait, err)
	}
	return nil, errors.Join(err, session.Close())
}

// run runs a command until it ends, or until it must be ended because the lock may be lost or ctx
// ended. Then it releases the lock. If group is set, the command gets its own process group, which
// is ended as a whole.
func (l *heldLock) run(ctx context.Context, c *exec.Cmd, group bool) error {
	c.Env = append(c.Environ(), "STAVE_LOCK_TOKEN="+strconv.FormatUint(uint64(l.Token()), 10), "STAVE_LOCK_KEY="+l.Guard().Key)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: group}
	if err := c.Start(); err != nil {
		return errors.Join(local("run the command: %w", err), l.session.Close())
	}
	pid := c.Process.Pid
	if group {
		pid = -pid
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = c.Wait() //nolint:errcheck // the process state has the result
	}()
	lost := l.supervise(ctx, ended, func(s syscall.Signal) { _ = syscall.Kill(pid, s) }) //nolint:errcheck // the process may have ended
	closed := l.session.Close()
	if lost != nil {
		return lost
	}
	if code := c.ProcessState.ExitCode(); code != 0 {
		if s, ok := c.ProcessState.Sys().(syscall.WaitStatus); ok && s.Signaled() {
			code = 128 + int(s.Signal()) // the exit status that shells use
		}
		return &saidError{fmt.Errorf("exit status %d", code), code}
	}
	return closed
}

// supervise returns when the command has ended. If ctx ends, it passes that on as SIGTERM. If the
// lock may be lost, it ends the command before another session can get the lock, and returns the
// reason.
func (l *heldLock) supervise(ctx context.Context, ended <-chan struct{}, signal func(syscall.Signal)) (lost error) {
	loss := make(chan error, 1)
	go func() { loss <- l.awaitLoss() }()
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		signal(syscall.SIGTERM)
		select {
		case <-ended:
			return nil
		case lost = <-loss:
		}
	case lost = <-loss:
	}
	signal(syscall.SIGTERM)
	select {
	case <-ended:
	case <-l.session.Done():
	case <-time.After(time.Until(l.session.SafeUntil()) - l.ttl/10):
	}
	signal(syscall.SIGKILL) // also to the other processes of its group
	<-ended
	return &catalog.Error{Code: catalog.ErrSessionExpired, Message: "the command was ended, since lock " + l.name + " may be lost: " + lost.Error()}
}

// awaitLoss waits until the session has ended, or was not renewed for two thirds of its time to live,
// and returns the reason.
func (l *heldLock) awaitLoss() error {
	for {
		left := time.Until(l.session.SafeUntil()) - l.ttl/3
		if left <= 0 {
			return errors.New("its session could not be renewed for " + (2 * l.ttl / 3).String())
		}
		select {
		case <-l.session.Done():
			return l.session.Err()
		case <-time.After(left):
		}
	}
}
