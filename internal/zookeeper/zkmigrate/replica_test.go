package zkmigrate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
	"github.com/stavedb/stave/stavetest"
)

var openACL = []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}

func inCluster(t *testing.T, test func(*testing.T, *stavetest.Cluster, *Stave)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := stavetest.NewCluster(t, 3, func(cfg *stave.Config) { cfg.ZooKeeper.Addr = cfg.ID + ":2181" })
		test(t, c, &Stave{Client: c.Client(), Dial: c.Dial})
	})
}

// wantTree compares Stave's znodes and sessions with a tree.
func wantTree(t *testing.T, c *stavetest.Cluster, want *zkdata.Tree) {
	t.Helper()
	got := Exported(c.Server(c.Leader()).Node().State())
	for path, n := range want.Nodes() {
		if !znode.IsZooKeeperPath(path) && !sameNode(n, got.Node(path)) {
			t.Fatalf("znode %s is %.200s, want %.200s", path, fmt.Sprint(got.Node(path)), fmt.Sprint(n))
		}
	}
	ids := func(t *zkdata.Tree) []int64 { return slices.Sorted(maps.Keys(maps.Collect(t.Sessions()))) }
	if got.Len() != want.Len() || !slices.Equal(ids(got), ids(want)) {
		t.Fatalf("Stave has %d znodes and the sessions %x, want %d and %x", got.Len(), ids(got), want.Len(), ids(want))
	}
}

// mutate makes a random change that keeps the tree consistent. With few names, a path often changes its mode.
func mutate(r *rand.Rand, t *zkdata.Tree) {
	t.Zxid++
	path := ""
	for range 1 + r.IntN(3) {
		path += []string{"/a", "/a-", "/b"}[r.IntN(3)]
	}

	above, _ := znode.Parent(path)
	parent := t.Node(above)
	if parent == nil {
		return
	} else if session, _, _ := t.Mode(parent); session != 0 {
		return
	}

	n := &zkdata.Node{ACL: openACL, Czxid: t.Zxid, Version: r.Int32(), Sequence: r.Int32N(3), UpdateTime: 1}
	if size := []int{-1, 0, 10, 10, 10, batchBytes + 1}[r.IntN(6)]; size >= 0 {
		n.Data = bytes.Repeat([]byte{byte(t.Zxid)}, size)
	}

	switch kind := r.IntN(8); kind {
	case 0, 1:
		for below := range t.Nodes() {
			if strings.HasPrefix(below+"/", path+"/") {
				t.Put(below, nil)
			}
		}
		n.Owner = -int64(t.Zxid) << 20
		if kind == 0 {
			return
		}
		t.PutSession(n.Owner, 30_000)
	case 2:
		if ids := slices.Sorted(maps.Keys(maps.Collect(t.Sessions()))); len(ids) > 0 {
			t.Apply(&zkdata.Txn{Type: zkdata.TxnCloseSession, Session: ids[0], Zxid: t.Zxid})
		}
	case 3:
		n.Owner = znode.StoredOwner(0, true, 0)
	case 4:
		n.Owner = znode.StoredOwner(0, false, 1)
	}
	t.Put(path, n)
}

func TestReplica_ConvergesThroughInterruptions(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
		seed := testkit.Seed(t)
		r := rand.New(rand.NewPCG(seed, 0))
		tree := zkdata.NewTree()
		var previous *replica
		for round := range 8 {
			for range 20 { // changes while no command runs
				mutate(r, tree)
			}

			command := newReplica(to, t.Logf)
			testkit.Must(command.load(t.Context()))(t)
			command.replace(tree)
			testkit.Must(0, runSteps(t.Context(), command.claim, command.compare))(t)
			if previous != nil && !errors.Is(previous.stopNow(t.Context()), catalog.ErrVersionConflict) {
				t.Fatal("a command can write after another one has taken over")
			}

			for range 3 {
				for range 15 {
					mutate(r, tree)
				}
				leader := c.Leader()
				if round%3 == 0 { // the outage outlasts the client's own retries
					c.Isolate(leader)
					c.Isolate(c.IDs()[(slices.Index(c.IDs(), leader)+1)%3])
					time.AfterFunc(40*time.Second, c.Heal)
				}
				testkit.Must(0, command.stopNow(t.Context()))(t)
				wantTree(t, c, tree)
			}

			previous = command
			for range 20 { // a command that dies after its first step
				mutate(r, tree)
			}

			changes, _ := command.takeChanges()
			first, _ := cut(changes, 5)
			testkit.Must(0, command.executeStep(t.Context(), first))(t)
		}
	})
}

// A step that waits for an earlier one can be canceled, however long that one waits for Stave.
func TestReplica_CancelsQueuedStep(t *testing.T) {
	inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
		command := newReplica(to, t.Logf)
		testkit.NoError(t, command.claim(t.Context()))
		for _, id := range c.IDs() {
			c.Crash(id)
		}

		firstCtx, cancelFirst := context.WithCancel(t.Context())
		first := make(chan error)
		go func() { first <- command.recordStopping(firstCtx) }()
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := command.recordStopping(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the queued step returned %v, want its context's error", err)
		}

		cancelFirst()
		<-first
	})
}

func TestReplica_ReplacesLargeZnodes(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
		tree := zkdata.NewTree()
		command := newReplica(to, t.Logf)
		for i := range 40 {
			tree.Put(fmt.Sprint("/", i), &zkdata.Node{ACL: openACL, Data: make([]byte, 450<<10)})
		}
		command.replace(tree)
		testkit.Must(0, runSteps(t.Context(), command.claim, command.stopNow))(t)
		wantTree(t, c, tree)
		command.replace(zkdata.NewTree()) // one step cannot delete this much
		testkit.Must(0, runSteps(t.Context(), command.recordStopping, command.flush))(t)
		testkit.Must(0, command.advance(t.Context(), znode.StepAbort, cutover.PhaseNone))(t)
		wantTree(t, c, zkdata.NewTree())
	})
}

func TestImport_SessionsResumeOnlyAfterwards(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
		const id, lost = -0x0123456789abcdef, 0x0100000000000001
		tree := zkdata.NewTree()
		tree.Zxid = 5<<32 + 9
		tree.PutSession(id, 12_000)
		tree.PutSession(lost, 12_000)
		tree.Put("/held", &zkdata.Node{ACL: openACL, Owner: id, Czxid: 5 << 32, Mzxid: 5 << 32})
		tree.Put("/lost", &zkdata.Node{ACL: openACL, Owner: lost})
		resume := func(id int64, password []byte) (*testzk.Conn, error) {
			conn := testkit.Must(c.Dial(t.Context(), "n1:2181"))(t)
			z, err := testzk.Connect(conn, testzk.Session{ID: id, Password: password, Timeout: 12 * time.Second})
			if err == nil {
				t.Cleanup(z.Close)
			}
			return z, err
		}

		early := newReplica(to, t.Logf)
		early.replace(tree)
		testkit.Must(0, runSteps(t.Context(), early.claim, early.flush))(t)
		time.Sleep(time.Minute)
		for _, session := range []int64{0, id, 77} {
			if _, err := resume(session, zkdata.Password(session)); err == nil || errors.Is(err, testzk.ErrExpired) {
				t.Fatalf("connecting as session %d during the import returned %v, want a closed connection", session, err)
			}
		}

		for range 2 {
			testkit.Must(Import(t.Context(), &zkdata.Loaded{Tree: tree}, to, ImportOptions{Log: t.Logf}))(t)
		}

		time.Sleep(10 * time.Second)
		unread := testkit.Must(resume(id, zkdata.Password(id)))(t) // as if this response were lost
		unread.Close()
		z := testkit.Must(resume(id, zkdata.Password(id)))(t)
		var stat testzk.Stat
		testzk.Decode(testkit.Must(z.Do(testzk.SetData("/held", nil, testzk.Any)))(t).Body, &stat)
		if stat.Owner != id || stat.Mzxid <= int64(tree.Zxid) {
			t.Errorf("Stat = %+v, want owner %d and a zxid above %d", stat, int64(id), tree.Zxid)
		}

		// A watch that was set at the source's last zxid reports the change.
		watches := testzk.Watches{Data: []string{"/held"}, Children: []string{"/"}}
		testkit.Must(z.Do(testzk.SetWatches(int64(tree.Zxid), watches)))(t)
		time.Sleep(10 * time.Second)
		if f := testkit.Must(z.Do(testzk.Exists("/lost", false)))(t); f.Code != int32(znode.NoNode) || len(z.Events) != 2 {
			t.Errorf("code = %d and events = %v, want the other session to expire, and two events", f.Code, z.Events)
		}
		if _, err := resume(id, zkdata.Password(id)); !errors.Is(err, testzk.ErrExpired) {
			t.Errorf("resuming with ZooKeeper's password returned %v, want it to be replaced", err)
		}
		testkit.Must(resume(id, z.Session.Password))(t)
	})
}

func TestImport_ReportsProblemsBeforeWriting(t *testing.T) {
	inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
		tree := zkdata.NewTree()
		acl := func(scheme, id string) []znode.ACL {
			return []znode.ACL{{Permissions: 1, Identity: znode.Identity{Scheme: scheme, ID: id}}}
		}
		tree.Put("/custom", &zkdata.Node{ACL: acl("custom", "x")})
		tree.Put("/kerberos", &zkdata.Node{ACL: acl("sasl", "ann@REALM")})
		tree.Put("/sha256", &zkdata.Node{ACL: acl("digest", "ann:n4bQgYhMfWWaL+qgxVrQFaO/TxsrC4Is0V1sFbDwCgg=")})
		tree.Put("/ip", &zkdata.Node{ACL: acl("ip", "10.0.0.0/8")})
		tree.Put("/large", &zkdata.Node{ACL: openACL, Data: make([]byte, znode.MaxDataBytes+1)})
		tree.Put("/medium", &zkdata.Node{ACL: openACL, Data: make([]byte, 2<<20)})
		tree.Put("/zookeeper/quota/a", &zkdata.Node{ACL: openACL})
		tree.PutSession(1<<56, 4000)
		testkit.Must(to.Client.Do(t.Context(), catalog.SetLimits{Limits: catalog.Limits{ZnodeBytes: 1 << 20}}))(t)
		var text strings.Builder
		_, err := Import(
			context.Background(),
			&zkdata.Loaded{Tree: tree},
			to,
			ImportOptions{Log: func(format string, args ...any) {
				fmt.Fprintf(&text, format+"\n", args...)
			}},
		)

		fmt.Fprint(&text, err)
		for _, want := range []string{
			"7 problems", "skipACL", "/custom", "Kerberos", "/sha256", "another address", "/large", "znode quota",
			"quotas", "timeout below",
		} {
			if !strings.Contains(text.String(), want) {
				t.Errorf("the output lacks %q:\n%s", want, &text)
			}
		}

		if phase := testkit.Must(to.readImportState(t.Context()))(t).GetPhase(); phase != 0 {
			t.Errorf("the import has started: %s", phase)
		}
	})
}

func TestEnsemble_FenceNeedsTheRealMajority(t *testing.T) {
	for n := 2; n <= 9; n++ {
		text := "server.99=[::1]:1:2:observer;0.0.0.0:2181\nversion=100000000\n"
		for i := range n {
			text += fmt.Sprintf("server.%d=zk%d:2888:3888|other:1:2:participant\n", i, i)
		}

		e := testkit.Must(parseEnsemble(text, ""))(t)
		fenced := testkit.Must(parseEnsemble(strings.Join(e.withFence([]string{"stave:2181"}), "\n"), ""))(t)
		if e.isFenced() || !fenced.isFenced() || e.version != 1<<32 ||
			!slices.Equal(fenced.clientAddrs(), []string{"[::1]:2181"}) {
			t.Fatalf("parsed %+v, and %+v with a fence", e, fenced)
		}

		quorum := (len(fenced.voters)+len(fenced.fence))/2 + 1
		if needed := quorum - len(fenced.activeFence()); quorum <= n || needed != n/2+1 {
			t.Errorf("with %d voters, the quorum is %d, of which %d are real; want their majority", n, quorum, needed)
		}
	}

	for _, text := range []string{"server.1=0.0.0.0:2888:3888", "server.1=a:1:2\ngroup.1=1"} {
		if testkit.Must(parseEnsemble(text, "zk1"))(t).fenceObstacle == "" {
			t.Errorf("%q can be reconfigured", text)
		}
	}
}

func TestAbort_AssumeRestoredEmptiesStaveWithoutZooKeeper(t *testing.T) {
	for _, phase := range []cutover.Phase{cutover.PhaseMirroring, cutover.PhaseFencing} {
		t.Run(string(phase), func(t *testing.T) { abortWithoutZooKeeper(t, phase) })
	}
}

func abortWithoutZooKeeper(t *testing.T, phase cutover.Phase) {
	inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
		tree := zkdata.NewTree()
		interrupted := newReplica(to, t.Logf)
		tree.PutSession(1<<56, 30_000)
		tree.Put("/held", &zkdata.Node{ACL: openACL, Owner: 1 << 56})
		interrupted.replace(tree)
		interrupted.record = cutover.Record{Phase: phase, From: []string{"127.0.0.1:1"}}
		testkit.Must(0, runSteps(t.Context(), interrupted.claim, interrupted.flush))(t)

		o := MigrateOptions{Goal: cutover.GoalAbort, Log: t.Logf}
		_, err := Migrate(t.Context(), to, o)
		wantError(t, err, catalog.ErrUnavailable, "Stave keeps its copy")
		wantTree(t, c, tree)

		o.AssumeRestored = true
		if s := testkit.Must(Migrate(t.Context(), to, o))(t); s.Serving {
			t.Error("the empty cluster serves")
		}
		wantTree(t, c, zkdata.NewTree())

		o.Goal = cutover.GoalReopen
		if s := testkit.Must(Migrate(t.Context(), to, o))(t); !s.Serving {
			t.Error("the import is still in progress")
		}
	})
}

// Sessions that end change the digest, which Stave must still know if the abort is followed by another attempt.
func TestAbort_UntilTheFirstWrite(t *testing.T) {
	inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
		const id, lost = 1 << 56, 2 << 56
		tree := zkdata.NewTree()
		tree.PutSession(id, 30_000)
		tree.PutSession(lost, 4000)
		tree.Put("/app", &zkdata.Node{ACL: openACL, Data: []byte("data")})
		tree.Put("/app/lost", &zkdata.Node{ACL: openACL, Owner: lost})
		cutOverAndResume := func() *testzk.Conn {
			r := newReplica(to, t.Logf)
			testkit.Must(r.load(t.Context()))(t)
			r.replace(tree)
			r.record = cutover.Record{From: []string{"127.0.0.1:1"}}
			testkit.Must(0, runSteps(t.Context(), r.claim, r.compare, r.stopNow))(t)
			testkit.Must(0, r.advance(t.Context(), znode.StepFinish, cutover.PhaseServing))(t)

			conn := testkit.Must(c.Dial(t.Context(), "n1:2181"))(t)
			session := testzk.Session{ID: id, Password: zkdata.Password(id), Timeout: time.Minute}
			z := testkit.Must(testzk.Connect(conn, session))(t)
			t.Cleanup(z.Close)
			return z
		}
		abort := MigrateOptions{Goal: cutover.GoalAbort, AssumeRestored: true, Log: t.Logf}

		reader := cutOverAndResume()
		time.Sleep(10 * time.Second)
		if f := testkit.Must(reader.Do(testzk.Delete("/app/lost", testzk.Any)))(t); f.Code != int32(znode.NoNode) {
			t.Fatalf("deleting an expired znode returned the code %d", f.Code)
		}
		testkit.Must(Migrate(t.Context(), to, abort))(t)
		if _, err := reader.Do(testzk.Exists("/", false)); err == nil {
			t.Error("a client is still served after the abort")
		}

		writer := cutOverAndResume()
		testkit.Must(writer.Do(testzk.SetData("/app", nil, testzk.Any)))(t)
		_, err := Migrate(t.Context(), to, abort)
		wantError(t, err, catalog.ErrZnodeConflict, "stave zookeeper export")
		testkit.Must(writer.Do(testzk.Exists("/", false)))(t)
	})
}

// stopNow is flushAndStop in the form that runSteps takes.
func (r *replica) stopNow(ctx context.Context) error {
	_, err := r.flushAndStop(ctx)
	return err
}
