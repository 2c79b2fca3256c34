package cli

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestKVPut_ValueFromStdinTooLarge(t *testing.T) {
	r := runner{in: strings.Repeat("x", 4*catalog.MaxValueBytes)}
	r.fails(t, command.ExitFailure, []string{"TOO_LARGE", "value on standard input", "524288"}, "kv", "put", "k", "-")
}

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
		ifHeld = catalog.Compare{Key: words[1], Revision: catalog.Some(catalog.Revision(token))}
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
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 3)
	c := r.newClient(t)

	write := func(token uint64, ifHeld catalog.Compare) error {
		_, err := c.Do(t.Context(), catalog.Txn{Compares: []catalog.Compare{ifHeld}, Ops: []catalog.Op{
			{Key: "resource", Value: strconv.AppendUint(nil, token, 10)},
		}})
		return err
	}

	first := startLocked(t, r, "10s")
	token, ifHeld, pid := first.awaitHeld()
	first.signal(syscall.SIGSTOP) // at once, because a running holder ends its command if the cluster stalls
	if err := write(token, ifHeld); err != nil {
		t.Errorf("the lock holder's write failed: %v", err)
	}

	second := startLocked(t, r, "1m")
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
	testkit.Slow(t)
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
	testkit.Slow(t)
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
	testkit.Slow(t)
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

func TestSessionList_ShowsHoldersAndWaiters(t *testing.T) {
	t.Parallel()
	r, d := newDev(t, 1)
	c := d.Nodes[0].Client()
	holder, err := c.OpenSession(testkit.Context(t), time.Minute)
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"jobs", "jobs/a"} {
		if _, err := holder.Lock(testkit.Context(t), name); err != nil {
			t.Fatal(err)
		}
	}

	r.background(t, "lock", "jobs/a", "--ttl", "2m", "--", "true")
	const age = ` \(requested (\dm)?\d+s ago\)`
	process := ` +\S.* on .+, process ` + strconv.Itoa(os.Getpid()) + `\n`
	want := regexp.MustCompile(`^SESSION.*\n.* 1m0s .* 2 +lock jobs` + age + `,lock jobs/a` + age + ` +-` + process +
		`.* 2m0s .* 1 +- +lock jobs/a` + age + process + `$`)
	testkit.AwaitState(t, "a holder and a waiter", func() (bool, string) {
		out := r.must(t, "session", "list")
		return want.MatchString(out), out
	})
}

func TestLock_NamesHolderOnTerminal(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, d := newDev(t, 1)
	holder, err := d.Nodes[0].Client().OpenSession(testkit.Context(t), time.Minute)
	if err != nil {
		t.Fatal(err)
	}

	for _, flags := range [][]string{nil, {"--wait", "10m"}} {
		l, err := holder.Lock(testkit.Context(t), "job")
		if err != nil {
			t.Fatal(err)
		}

		var errs syncBuffer
		inv := r.invocation(io.Discard, &errs)
		inv.AtTerminal = true
		args := append([]string{"lock", "job", "--endpoints", strings.Join(r.endpoints, ",")}, flags...)
		code := make(chan int, 1)
		go func() { code <- run(t.Context(), inv, append(args, "--", "true")) }()
		testkit.AwaitState(t, "a notice", func() (bool, string) { return errs.String() != "", "" })
		if err := l.Unlock(testkit.Context(t)); err != nil {
			t.Fatal(err)
		}

		if got := <-code; got != 0 {
			t.Errorf("lock %q: exit code = %d, want 0", flags, got)
		}
		wantLines(t, errs.String(), `\Anotice: waiting for lock job: held by node n1 on .+, process \d+\n\z`)
	}
}

func TestKVPut_TTL(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "kv", "put", "long", "1", "--ttl", "1h")
	r.fails(t, command.ExitFailure, []string{"VERSION_CONFLICT"}, "kv", "put", "long", "2", "--ttl", "1h",
		"--expect-version", "0")
	if out := r.must(t, "session", "list", "--all"); strings.Count(out, "kv put") != 1 {
		t.Errorf("sessions after a successful and a failed put:\n%swant one", out)
	}
	r.must(t, "kv", "put", "short", "1", "--ttl", "3s")
	testkit.AwaitState(t, "only the short key to expire", func() (bool, string) {
		out := r.must(t, "kv", "list")
		return !strings.Contains(out, "short") && strings.Contains(out, "long"), out
	})
}

func TestKVDelete_PrefixOfManyKeys(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, d := newDev(t, 1)
	const keys = state.MaxPrefixDeletes + 128
	for first := 0; first < keys; first += 128 {
		var txn catalog.Txn
		for i := range 128 {
			txn.Ops = append(txn.Ops, catalog.Op{Key: "p/" + strconv.Itoa(first+i)})
		}
		if _, err := d.Nodes[0].Client().Do(testkit.Context(t), txn); err != nil {
			t.Fatal(err)
		}
	}

	r.must(t, "kv", "txn", "--put", "p=1", "--put", "q=1")
	if out := r.must(t, "kv", "delete", "p/", "--prefix"); !strings.Contains(out, "\n"+strconv.Itoa(keys)+" ") {
		t.Errorf("kv delete printed:\n%swant %d deleted keys", out, keys)
	}
	if n := d.Nodes[0].Node().State().Counts().Keys; n != 2 {
		t.Errorf("%d keys remain, want the 2 keys without the prefix", n)
	}
}

// startWrapper runs "stave lock" as a process, and waits for the first line of the script's output.
// The returned pipe reaches EOF once every process of the job has exited.
func startWrapper(t *testing.T, r runner, lock, killAfter, script string) (*exec.Cmd, io.Reader) {
	t.Helper()
	out, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = out.Close() })

	cmd := r.process("lock", lock, "--ttl", "1m", "--kill-after", killAfter, "--", "sh", "-c", script)
	cmd.Stdout = in
	cmd.Dir = t.TempDir()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})

	_ = in.Close()
	_ = out.SetReadDeadline(time.Now().Add(time.Minute))
	lines := bufio.NewReader(out)
	if _, err := lines.ReadString('\n'); err != nil {
		t.Fatalf("the job did not start: %v", err)
	}
	return cmd, lines
}

// The job includes a grandchild that ignores every signal that it can.
func TestLock_JobExitsWithWrapper(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	for _, s := range []syscall.Signal{
		syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGABRT, syscall.SIGKILL,
	} {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			if signal.Ignored(s) {
				t.Skip("the test runs under nohup")
			}

			wrapper, out := startWrapper(t, r, s.String(), "50ms", `(trap '' HUP INT QUIT TERM; echo; exec sleep 300); true`)
			if runtime.GOOS != "linux" {
				r.must(t, "session", "list") // give the wrapper time to report the job to its watchdog
			}
			if err := wrapper.Process.Signal(s); err != nil {
				t.Fatal(err)
			}
			if _, err := io.Copy(io.Discard, out); err != nil {
				t.Errorf("the job is still running: %v", err)
			}
		})
	}
}

// The wrapper dies as early as possible: the job's first action is to kill it.
func TestLock_WrapperKilledAtStart(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("the watchdog needs /proc to find a job that has just started")
	}
	r, _ := newDev(t, 1)
	for i := range 10 {
		_, out := startWrapper(t, r, strconv.Itoa(i), "1s", `echo; kill -s KILL $PPID; exec sleep 300`)
		if _, err := io.Copy(io.Discard, out); err != nil {
			t.Fatalf("the job is still running: %v", err)
		}
	}
}

// Scripts rely on leading their process group, for example in "kill -- -$$".
func TestLock_CommandLeadsItsGroup(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "lock", "k", "--", "sh", "-c", `kill -s 0 -- -$$`)
}

// A grandchild process exits slowly. The next holder of the lock must see the grandchild's last
// write.
func TestLock_WaitsForProcessGroup(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	const slow = `(trap 'sleep 0.5; touch finished; exit' TERM; echo; touch started; while :; do sleep 0.05; done)`
	for name, script := range map[string]string{
		"signaled": slow + "; true",
		"exited":   slow + " & until test -e started; do sleep 0.01; done",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			wrapper, _ := startWrapper(t, r, name, "20s", script)
			if name == "signaled" {
				if err := wrapper.Process.Signal(syscall.SIGTERM); err != nil {
					t.Fatal(err)
				}
			}
			r.must(t, "lock", name, "--", "test", "-e", filepath.Join(wrapper.Dir, "finished"))
		})
	}
}

// A short --wait must not cause a failure if the lock is free.
func TestLock_ShortWait(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	startWrapper(t, r, "busy", "1s", "echo; exec sleep 300")
	for _, wait := range []string{"0", "1ms"} {
		r.must(t, "lock", "free", "--wait", wait, "--", "true")
		r.fails(t, command.ExitFailure, []string{"lock not acquired within"}, "lock", "busy", "--wait", wait, "--", "true")
	}
}
