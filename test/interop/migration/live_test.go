package migration

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/relay"
)

// live is a ZooKeeper ensemble behind relays, and the Stave cluster that replaces it.
type live struct {
	t             *testing.T
	source, stave *ensemble.Ensemble
	relays        *relay.Relays
	toStave       *relay.Relays // used only by the application
	// endpoints and attributes are those of the stave command.
	endpoints  string
	attributes *syscall.SysProcAttr
}

func startLive(t *testing.T, version ensemble.Version, manual bool) *live {
	t.Helper()
	return newLive(t, ensemble.Config{
		Version:           version,
		ZooKeeperSettings: []string{fmt.Sprintf("reconfigEnabled=%t", !manual)},
		JVMProperties: []string{
			"zookeeper.DigestAuthenticationProvider.superDigest=" + zk.DigestACL(0, "super", "password")[0].ID,
		},
	})
}

func newLive(t *testing.T, source ensemble.Config) *live {
	t.Helper()
	source.System = ensemble.ZooKeeper
	source.Nodes = 3
	l := &live{t: t, source: start(t, source)}

	l.stave = start(t, ensemble.Config{System: ensemble.Stave, Nodes: 3})
	l.endpoints = strings.Join([]string{l.stave.APIAddr(0), l.stave.APIAddr(1), l.stave.APIAddr(2)}, ",")
	l.relays = testkit.Must(relay.Start(l.source.Addrs()))(t)
	t.Cleanup(l.relays.Close)

	l.toStave = testkit.Must(relay.Start(l.stave.Addrs()))(t)
	t.Cleanup(l.toStave.Close)
	return l
}

// command runs "stave zookeeper ARGS", and calls onLine for each line of progress.
func (l *live) command(onLine func(line string, p *os.Process), args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), 3*time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, testkit.Must(ensemble.StaveBinary(ctx))(l.t),
		slices.Concat([]string{"zookeeper"}, args, []string{"--endpoints", l.endpoints})...)
	cmd.SysProcAttr = l.attributes
	lines := bufio.NewScanner(testkit.Must(cmd.StderrPipe())(l.t))
	var out, progress bytes.Buffer
	cmd.Stdout = &out
	if err := cmd.Start(); err != nil {
		return "", err
	}

	for started := time.Now(); lines.Scan(); {
		l.t.Logf("%s %5.2fs: %s", args[0], time.Since(started).Seconds(), lines.Text())
		fmt.Fprintln(&progress, lines.Text())
		if onLine != nil {
			onLine(lines.Text(), cmd.Process)
		}
	}

	err := cmd.Wait()
	return progress.String() + out.String(), err
}

// migrate runs the command, and follows its instructions. It calls fault once, after the first line that starts with
// the given text.
func (l *live) migrate(after string, fault func(*os.Process), flags ...string) (string, error) {
	args := []string{
		"migrate", "--from", strings.Join(l.relays.Addrs(), ","), "--zookeeper-digest-file", l.superuserFile(),
		"--session-wait", "0",
	}
	return l.command(func(line string, p *os.Process) {
		if fault != nil && strings.HasPrefix(line, after) {
			fault(p)
			fault = nil
		}
		if strings.HasPrefix(line, "step 1 of 2") {
			l.relays.Block()
		} else if strings.HasPrefix(line, "step 2 of 2") {
			l.stopSource()
		}
	}, append(args, flags...)...)
}

func (l *live) superuserFile() string {
	file := filepath.Join(l.t.TempDir(), "super")
	testkit.NoError(l.t, os.WriteFile(file, []byte(superuser), 0o600))
	return file
}

// stopSource kills ZooKeeper, but keeps its ports reserved.
func (l *live) stopSource() {
	for i := range 3 {
		l.source.Kill(i)
	}
}

func (l *live) mustImport() {
	l.t.Helper()
	l.stopSource()
	testkit.Must(l.command(nil, "import", l.source.DataDir(0), l.source.DataDir(1), l.source.DataDir(2)))(l.t)
}

func (l *live) mustMigrate(flags ...string) {
	l.t.Helper()
	testkit.Must(l.migrate("", nil, flags...))(l.t)
}

func (l *live) killLeader(e *ensemble.Ensemble) {
	ctx, cancel := context.WithTimeout(l.t.Context(), time.Second)
	defer cancel()
	if i, err := e.Leader(ctx); err == nil { // a stopped ZooKeeper has none
		e.Kill(i)
	}
}

// application has sessions that write, own ephemeral znodes and watch. It knows the addresses of both systems.
type application struct {
	t     *testing.T
	conns []*zk.Conn
	ids   []int64
	stop  func()

	mu           sync.Mutex
	acknowledged []string
	watched      int32 // the latest version of /app that the watcher has seen
}

func (l *live) startApplication() *application {
	t := l.t
	a := &application{t: t}
	ctx, cancel := context.WithCancel(t.Context())
	var tasks sync.WaitGroup
	a.stop = func() { cancel(); tasks.Wait() }
	t.Cleanup(a.stop)

	for i := range 4 {
		c, _, err := zk.Connect(slices.Concat(l.relays.Addrs(), l.toStave.Addrs()), 40*time.Second,
			zk.WithLogger(log.New(io.Discard, "", 0)))
		t.Cleanup(testkit.Must(c, err)(t).Close)
		if i == 0 {
			testkit.Must(c.Create("/app", nil, 0, zk.WorldACL(zk.PermAll)))(t)
		}
		testkit.Must(c.Create(fmt.Sprint("/app/member-", i), nil, zk.FlagEphemeral, zk.WorldACL(zk.PermAll)))(t)
		a.conns = append(a.conns, c)
		a.ids = append(a.ids, c.SessionID())
	}

	for _, c := range a.conns[1:] {
		tasks.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				r, err := c.Multi(&zk.SetDataRequest{Path: "/app", Version: -1},
					&zk.CreateRequest{Path: "/app/row-", Flags: zk.FlagSequence, Acl: zk.WorldACL(zk.PermAll)})
				if err == nil {
					a.mu.Lock()
					a.acknowledged = append(a.acknowledged, r[1].String)
					a.mu.Unlock()
				}
			}
		})
	}

	go func() { // it only reads again after an event, so a lost event leaves it behind
		for t.Context().Err() == nil {
			if _, stat, event, err := a.conns[0].GetW("/app"); err == nil {
				a.mu.Lock()
				a.watched = stat.Version
				a.mu.Unlock()
				<-event
			}
		}
	}()

	a.awaitWrites()
	return a
}

func (a *application) await(what string, condition func() bool) {
	a.t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		a.mu.Lock()
		done := condition()
		a.mu.Unlock()
		if done {
			return
		} else if time.Now().After(deadline) {
			a.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func (a *application) awaitWrites() {
	a.t.Helper()
	goal := 0
	a.await("", func() bool { goal = len(a.acknowledged) + 30; return true })
	a.await("acknowledged writes", func() bool { return len(a.acknowledged) >= goal })
}

// check verifies that the ensemble has every acknowledged write and every session.
func (a *application) check(e *ensemble.Ensemble) {
	t := a.t
	t.Helper()
	a.awaitWrites()
	a.stop()
	c := connect(t, e)
	defer c.Close()

	testkit.Must(c.Sync("/app"))(t)
	children, stat, err := c.Children("/app")
	slices.Sort(testkit.Must(children, err)(t))
	slices.Sort(a.acknowledged)
	for i, path := range a.acknowledged {
		_, exists := slices.BinarySearch(children, path[len("/app/"):])
		duplicate := i > 0 && path == a.acknowledged[i-1]
		if !exists || duplicate {
			t.Errorf("the acknowledged znode %s is missing, or was created twice", path)
		}
	}

	if rows := len(children) - len(a.ids); rows != int(stat.Version) {
		t.Errorf("there are %d rows, but the counter in the same transactions is %d", rows, stat.Version)
	}

	for i, id := range a.ids {
		a.await("a connection", func() bool { return a.conns[i].State() == zk.StateHasSession })
		_, member, err := c.Get(fmt.Sprint("/app/member-", i))
		testkit.Must(member, err)(t)
		if member.EphemeralOwner != id || a.conns[i].SessionID() != id {
			t.Errorf("session %#x became %#x, and its znode belongs to %#x", id, a.conns[i].SessionID(), member.EphemeralOwner)
		}
	}
	a.await("the last watch event", func() bool { return a.watched == stat.Version })
}

func (l *live) wantSourceStopped() {
	l.t.Helper()
	for _, addr := range l.source.Addrs() {
		if out, _ := ensemble.Command(l.t.Context(), addr, "srvr"); strings.Contains(out, "Mode:") {
			l.t.Errorf("ZooKeeper at %s is still serving", addr)
		}
	}
}

func TestMigrate_SurvivesKillsAtEveryStep(t *testing.T) {
	versions := []ensemble.Version{ensemble.ZooKeeper39, ensemble.ZooKeeper38}
	steps := []string{
		"receiving a snapshot", "mirroring", "fencing ZooKeeper", "ZooKeeper is fenced", "ZooKeeper has stopped",
		"Stave has every transaction", "step 1", "Stave has every transaction up to", "step 2",
	}
	for i, step := range steps {
		for j, victim := range []string{"command", "Stave", "ZooKeeper"} {
			t.Run(step+"/"+victim, func(t *testing.T) {
				if testing.Short() {
					t.Skip("it takes half a minute")
				}

				l := startLive(t, versions[(i+j)%2], i >= slices.Index(steps, "step 1"))
				l.mustMigrate("--once")
				a := l.startApplication()
				struck := false
				_, err := l.migrate(step, func(p *os.Process) {
					struck = true
					if victim == "command" {
						_ = p.Kill()
					} else {
						l.killLeader(map[string]*ensemble.Ensemble{"Stave": l.stave, "ZooKeeper": l.source}[victim])
					}
				}, "--cut-over", "--yes")
				if !struck {
					t.Fatalf("the command did not reach the step: %v", err)
				}
				if err != nil {
					t.Logf("running the command again after: %v", err)
					out, err := l.migrate("", nil, "--cut-over", "--yes")
					if wasUnwatched := step == "step 2" && victim == "command"; wasUnwatched {
						wantFailure(t, "stave zookeeper import")(out, err)
						l.mustImport()
					} else {
						testkit.NoError(t, err)
					}
				}

				l.wantSourceStopped()
				a.check(l.stave)
			})
		}
	}
}

// restartSource restarts all ZooKeeper servers, and reports whether they serve again.
func (l *live) restartSource(timeout time.Duration) bool {
	l.stopSource()
	ctx, cancel := context.WithTimeout(l.t.Context(), timeout)
	defer cancel()
	err := l.source.Restart(ctx)
	if err != nil && !errors.Is(err, context.DeadlineExceeded) {
		l.t.Fatal(err)
	}
	return err == nil
}

func TestMigrate_InterruptedCutOver(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes two minutes")
	}

	for name, recovery := range map[string]func(*live, *application){
		"finished after a restart of ZooKeeper": func(l *live, a *application) {
			if l.restartSource(10 * time.Second) {
				l.t.Fatal("the fence did not survive a restart")
			}
			l.mustMigrate("--cut-over", "--yes")
			l.wantSourceStopped()
			a.check(l.stave)
			if out, err := l.migrate("", nil, "--abort"); err == nil {
				l.t.Errorf("a finished migration was aborted: %s", out)
			}
		},
		"aborted": func(l *live, a *application) {
			time.Sleep(3 * time.Second) // the leader loses its quorum
			l.mustMigrate("--abort")
			a.check(l.source) // it also knows Stave's addresses
			l.wantStaveClosed()
			if !l.restartSource(time.Minute) {
				l.t.Error("ZooKeeper does not serve after a restart")
			}
		},
		"undone by editing files": func(l *live, a *application) {
			for i := range 3 {
				l.source.Kill(i)
				for _, name := range testkit.Must(filepath.Glob(filepath.Join(l.source.DataDir(i), "zoo.cfg.dynamic*")))(l.t) {
					lines := slices.DeleteFunc(strings.Split(string(testkit.Must(os.ReadFile(name))(l.t)), "\n"),
						func(line string) bool { return strings.HasPrefix(line, "server.100000") })
					err := os.WriteFile(name, []byte(strings.Join(lines, "\n")), 0o600)
					if strings.HasSuffix(name, ".next") {
						err = os.Remove(name)
					}
					testkit.Must(name, err)(l.t)
				}
			}

			if !l.restartSource(time.Minute) {
				l.t.Fatal("ZooKeeper does not serve")
			}

			a.awaitWrites()
			l.mustMigrate("--cut-over", "--yes")
			l.wantSourceStopped()
			a.check(l.stave)
		},
		"finished from the files": func(l *live, a *application) {
			l.mustImport()
			l.mustImport()
			a.check(l.stave)
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := startLive(t, ensemble.ZooKeeper39, false)
			l.mustMigrate("--once")
			a := l.startApplication()
			if _, err := l.migrate("ZooKeeper is fenced", func(p *os.Process) { _ = p.Kill() }, "--cut-over",
				"--yes"); err == nil {
				t.Fatal("the command was not interrupted")
			}
			recovery(l, a)
		})
	}
}

func TestMigrate_FallsBackToManualWithoutCredentials(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes half a minute")
	}
	l := startLive(t, ensemble.ZooKeeper39, false)
	if out, _ := l.migrate("", nil, "--cut-over", "--yes", "--zookeeper-digest-file", ""); !strings.Contains(out,
		"step 2 of 2") {
		t.Errorf("the cut-over was not manual:\n%s", out)
	}
}

func TestMigrate_RollsBackWithExport(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes a minute")
	}

	l := startLive(t, ensemble.ZooKeeper39, false)
	l.mustMigrate("--once")
	a := l.startApplication()
	l.mustMigrate("--cut-over", "--yes")
	a.check(l.stave)
	dir := t.TempDir()
	if out, err := l.command(nil, "export", dir); err == nil || !strings.Contains(out, "open ZooKeeper session") {
		t.Fatalf("the export returned %v, want it to fail while sessions are open", err)
	}

	for _, c := range a.conns {
		c.Close()
	}

	testkit.Must(l.command(nil, "export", dir))(t)
	back := start(t, ensemble.Config{System: ensemble.ZooKeeper, Nodes: 3})
	for i := range 3 {
		back.Kill(i)
		data := filepath.Join(back.DataDir(i), "version-2")
		testkit.Must(data, errors.Join(os.RemoveAll(data), os.CopyFS(back.DataDir(i), os.DirFS(dir))))(t)
	}

	testkit.Must(back, back.Restart(t.Context()))(t)
	wantSame(t, l.stave, back, "/")
	c := connect(t, back)
	_, before, err := c.Get("/app")
	if after := testkit.Must(c.Set("/app", nil, testkit.Must(before, err)(t).Version))(t); after.Mzxid <= before.Mzxid {
		t.Errorf("a write after the rollback has zxid %#x, want more than %#x", after.Mzxid, before.Mzxid)
	}
}

func TestMigrate_DoesNotFenceWithoutPermissionToWriteTheMarker(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes half a minute")
	}

	l := startLive(t, ensemble.ZooKeeper39, false)
	c := connect(t, l.source)
	testkit.Must(c.SetACL("/zookeeper/config", zk.WorldACL(zk.PermAll), -1))(t)
	for _, perms := range []int32{zk.PermAll, zk.PermRead} {
		testkit.Must(c.SetACL("/zookeeper/quota", zk.WorldACL(perms), -1))(t)
		out := testkit.Must(l.command(nil, "migrate", "--from", strings.Join(l.relays.Addrs(), ","), "--once"))(t)
		if manual := strings.Contains(out, "manual steps"); manual != (perms == zk.PermRead) {
			t.Errorf("with the permissions %d for /zookeeper/quota, the command printed:\n%s", perms, out)
		}
	}
}
