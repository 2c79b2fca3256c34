package cli

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// lockedCommand is a running "stave lock" invocation. The command that runs under the lock writes
// its fencing token to a file, and then waits for the test to create another file.
type lockedCommand struct {
	t    *testing.T
	dir  string
	ttl  string
	cmd  *exec.Cmd // set only if stave runs as a separate process
	errs syncBuffer
}

// args returns the arguments for stave. The locked command exits with status 3.
func (l *lockedCommand) args() []string {
	script := `cd "$0"; echo "$STAVE_LOCK_TOKEN $STAVE_LOCK_KEY $$" >tmp && mv tmp token; while ! test -e end; do sleep 0.05; done; exit 3`
	return []string{"lock", "job", "--ttl", l.ttl, "--", "sh", "-c", script, l.dir}
}

func startLocked(t *testing.T, r runner, ttl string) *lockedCommand {
	t.Helper()
	l := &lockedCommand{t: t, dir: t.TempDir(), ttl: ttl}
	l.cmd = r.process(l.args()...)
	l.cmd.Stderr = &l.errs
	if err := l.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = l.cmd.Process.Kill()
		_ = l.cmd.Wait()
		_ = os.WriteFile(filepath.Join(l.dir, "end"), nil, 0o600)
	})
	return l
}

// awaitHeld waits until the command is running under the lock. It returns the fencing token, the
// lock's comparison and the command's process ID.
func (l *lockedCommand) awaitHeld() (token uint64, ifHeld catalog.Compare, pid int) {
	l.t.Helper()
	testkit.AwaitState(l.t, "the lock", func() (bool, string) {
		b, err := os.ReadFile(filepath.Join(l.dir, "token"))
		if err != nil {
			return false, l.errs.String()
		}
		words := strings.Fields(string(b))
		token, _ = strconv.ParseUint(words[0], 10, 64)
		pid, _ = strconv.Atoi(words[2])
		ifHeld = catalog.Compare{Key: words[1], Version: catalog.Some[uint64](1)}
		return true, ""
	})
	return token, ifHeld, pid
}

func (l *lockedCommand) signal(s syscall.Signal) {
	l.t.Helper()
	if err := l.cmd.Process.Signal(s); err != nil {
		l.t.Error(err)
	}
}

// awaitExit waits for stave to exit and checks its exit code.
func (l *lockedCommand) awaitExit(code int) {
	l.t.Helper()
	err := l.cmd.Wait()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != code {
		l.t.Errorf("stave lock exited with %v, want exit code %d: %s", err, code, l.errs.String())
	}
}

// If a lock holder is paused for longer than its session TTL, another client acquires the lock.
// While both clients believe that they hold the lock, only writes with the newer token are
// accepted. When the first holder resumes, it terminates its command.
func TestLock_PausedHolder(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	r, _ := newDev(t, 3)
	c := r.newClient(t)

	write := func(token uint64, ifHeld catalog.Compare) error {
		_, err := c.Do(t.Context(), catalog.Txn{Compares: []catalog.Compare{ifHeld}, Ops: []catalog.Op{
			{Key: "resource", Value: strconv.AppendUint(nil, token, 10)},
		}})
		return err
	}

	first := startLocked(t, r, "5s")
	token, ifHeld, pid := first.awaitHeld()
	if err := write(token, ifHeld); err != nil {
		t.Errorf("the lock holder's write failed: %v", err)
	}

	second := startLocked(t, r, "1m")
	first.signal(syscall.SIGSTOP)
	later, laterIfHeld, _ := second.awaitHeld()
	if later <= token {
		t.Errorf("new fencing token = %d, want more than %d", later, token)
	}
	if err := syscall.Kill(pid, 0); err != nil {
		t.Errorf("the paused holder's command exited early, so the test is inconclusive: %v", err)
	}

	if err := write(later, laterIfHeld); err != nil {
		t.Errorf("the new lock holder's write failed: %v", err)
	}
	if err := write(token, ifHeld); !errors.Is(err, catalog.ErrVersionConflict) {
		t.Errorf("the replaced holder's write returned %v, want ErrVersionConflict", err)
	}

	first.signal(syscall.SIGCONT)
	first.awaitExit(command.ExitFailure)
	if !strings.Contains(first.errs.String(), "SESSION_EXPIRED") {
		t.Errorf("the replaced holder printed %q, want SESSION_EXPIRED", first.errs.String())
	}

	testkit.AwaitState(t, "the command to exit",
		func() (bool, string) { return syscall.Kill(pid, 0) != nil, "still running" })
	if err := os.WriteFile(filepath.Join(second.dir, "end"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	second.awaitExit(3)
}

// A partitioned holder terminates its command before another client acquires the lock.
func TestLock_PartitionedHolder(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	c := r.newClient(t)

	first := &lockedCommand{t: t, dir: t.TempDir(), ttl: "3s"}
	var link cutLink
	inv := r.invocation(io.Discard, &first.errs)
	inv.Dial = link.dial

	ended := make(chan int, 1)
	go func() { ended <- run(t.Context(), inv, first.args()) }()
	token, _, pid := first.awaitHeld()
	link.cut()
	s, err := c.OpenSession(t.Context(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}

	next, err := s.Lock(t.Context(), "job")
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(pid, 0); err == nil {
		t.Errorf("process %d is still running after the next holder acquired the lock with token %d (previous token: %d)",
			pid,
			next.Token(), token)
	}

	if code := <-ended; code != command.ExitFailure || !strings.Contains(first.errs.String(), "SESSION_EXPIRED") {
		t.Errorf("unexpected exit code %d; stderr: %s", code, first.errs.String())
	}
}

// cutLink is a dialer that simulates a network partition once cut is called.
type cutLink struct {
	mu    sync.Mutex
	conns []net.Conn
	down  bool
}

func (l *cutLink) dial(ctx context.Context, addr string) (net.Conn, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", addr)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil && l.down {
		return nil, errors.Join(errors.New("the link is cut"), c.Close())
	}
	l.conns = append(l.conns, c)
	return c, err
}

func (l *cutLink) cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.down = true
	for _, c := range l.conns {
		_ = c.Close()
	}
}

// An interrupt is forwarded to the command, and stave exits with the command's status.
func TestLock_Interrupted(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	l := startLocked(t, r, "1m")
	l.awaitHeld()
	l.signal(syscall.SIGTERM)
	l.awaitExit(128 + int(syscall.SIGTERM))
	r.must(t, "lock", "job", "--wait", "30s", "--", "true") // succeeds only if the lock was released early
}

// If another client holds the lock, stave waits for at most --wait.
func TestLock_Busy(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	c := r.newClient(t)

	s, err := c.OpenSession(t.Context(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Lock(t.Context(), "job"); err != nil {
		t.Fatal(err)
	}

	r.failsInTime(t, command.ExitFailure,
		[]string{"LOCAL", "lock not acquired within 1s: lock job: held by stave-client on "}, "lock", "job", "--wait", "1s",
		"--", "true")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var out, errs syncBuffer
	ended := make(chan int, 1)
	go func() { ended <- r.start(ctx, &out, &errs, "watch", "--key-prefix", "lock/", "--from", "0") }()
	testkit.AwaitState(t, "the key of the lock", func() (bool, string) {
		return strings.Contains(out.String(), "+ key lock/job/"), out.String() + errs.String()
	})

	r.must(t, "kv", "put", "other", "1")
	cancel()
	<-ended
	if strings.Contains(out.String(), "other") {
		t.Errorf("a watch with a key prefix printed unexpected output %q", out.String())
	}
}
