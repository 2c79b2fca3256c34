package zkmigrate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
	"github.com/stavedb/stave/stavetest"
)

// loaded returns a command that has read Stave's record, and done nothing else yet.
func loaded(t *testing.T, to *Stave) *migration {
	t.Helper()
	m := testkit.Must(loadMigration(t.Context(), to, MigrateOptions{Log: t.Logf, From: []string{"zk:2181"}}))(t)
	t.Cleanup(m.names.Close)
	return m
}

func TestClaim_KeepsTheRecordOfANewerFence(t *testing.T) {
	inCluster(t, func(t *testing.T, _ *stavetest.Cluster, to *Stave) {
		first := loaded(t, to)
		second := loaded(t, to) // it reads a snapshot, or waits at its prompt
		first.record.From = first.options.From
		testkit.Must(0, runSteps(t.Context(), first.claim, first.recordStopping))(t)
		err := runSteps(t.Context(), second.claim, second.flush)
		if loaded(t, to).phase() != cutover.PhaseFencing {
			t.Fatal("Stave has forgotten the fence, so no command can finish or remove it")
		}
		wantError(t, err, catalog.ErrVersionConflict, "cut-over")
		testkit.Must(0, first.stopNow(t.Context()))(t)
	})
}

func TestFinish_IsNotConfusedWithAnotherCommandsStep(t *testing.T) {
	inCluster(t, func(t *testing.T, _ *stavetest.Cluster, to *Stave) {
		first := loaded(t, to)
		first.record.From = first.options.From
		testkit.Must(0, runSteps(t.Context(), first.claim, first.stopNow))(t)
		second := loaded(t, to) // a command that only has to finish does not claim the import
		testkit.Must(0, first.recordStopping(t.Context()))(t)
		if err := second.serve(t.Context()); !errors.Is(err, errTakenOver) {
			t.Errorf("serve() = %v; want an error, because Stave does not serve", err)
		}
	})
}

// The command loses sight of ZooKeeper, which acknowledges a write and is then stopped.
func TestMigrate_DoesNotServeAfterLosingSight(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		_, err := z.cutOver(map[string]func(){"step 2": func() {
			z.mu.Lock()
			z.isMute = true
			z.mu.Unlock()
			z.openSession()
			time.AfterFunc(3*time.Second, z.stopLeader)
		}})
		wantError(t, err, catalog.ErrUnavailable, "cannot confirm that ZooKeeper has stopped")
		z.wantClosed()

		_, err = z.cutOver(nil)
		wantError(t, err, catalog.ErrUnavailable, "stave zookeeper import")

		z.mu.Lock()
		z.isMute = false
		z.mu.Unlock()
		stop := z.listen(z.quorum, z.lead)
		if s := testkit.Must(z.cutOver(map[string]func(){"step 2": stop}))(t); s.Sessions != 2 {
			t.Errorf("Stave serves %d sessions, but ZooKeeper has acknowledged 2", s.Sessions)
		}
	})
}

func TestMigrate_AssumeStoppedOnlyReplacesMissingEvidence(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		assuming := func(at map[string]func()) error {
			o := z.options(at)
			o.AssumeStopped = true
			_, err := Migrate(t.Context(), z.to, o)
			return err
		}
		wantError(t, assuming(nil), catalog.ErrInvalidArgument, "omit it")

		ctx, kill := context.WithCancel(t.Context())
		if _, err := Migrate(ctx, z.to, z.options(map[string]func(){"step 2": kill})); err == nil {
			t.Fatal("the command was not interrupted")
		}
		z.stopLeader()
		testkit.Must(0, assuming(nil))(t)
	})
}

func TestSummarize_SilenceIsUnknown(t *testing.T) {
	const up, down, unknown = cutover.Up, cutover.Down, cutover.Unknown
	voter := func(id int64, quorum, election cutover.Presence) voterProbe {
		return voterProbe{
			server: server{id: id}, quorumPort: portProbe{presence: quorum}, electionPort: portProbe{presence: election},
		}
	}
	stopped := voter(0, down, down)
	follower := voter(1, down, up)
	silent := voter(2, unknown, unknown)
	second := &leadership{id: 1}
	third := &leadership{id: 2}

	for name, c := range map[string]struct {
		voters     []voterProbe
		lastLeader *leadership
		want       [3]cutover.Presence
	}{
		"stopped":              {[]voterProbe{stopped, stopped, stopped}, nil, [3]cutover.Presence{down, down, down}},
		"no route":             {[]voterProbe{silent, silent, silent}, nil, [3]cutover.Presence{unknown, unknown, unknown}},
		"one is silent":        {[]voterProbe{stopped, stopped, silent}, nil, [3]cutover.Presence{unknown, down, unknown}},
		"it could be the vote": {[]voterProbe{stopped, follower, silent}, nil, [3]cutover.Presence{unknown, unknown, up}},
		"fenced":               {[]voterProbe{follower, follower, silent}, second, [3]cutover.Presence{down, up, up}},
		"silent leader":        {[]voterProbe{follower, follower, silent}, third, [3]cutover.Presence{unknown, up, up}},
	} {
		p := summarize(c.voters, c.lastLeader)
		if got := [3]cutover.Presence{p.leader, p.majority, p.servers}; got != c.want {
			t.Errorf("%s: the leader, the majority and the servers are %v, want %v", name, got, c.want)
		}
	}
}

func TestMigrate_NamesTheSessionsThatDoNotResume(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		z.openSession()
		const first, second = 1<<56 + 1<<32 + 1, 1<<56 + 1<<32 + 2
		resume := func() {
			conn := testkit.Must(z.to.Dial(t.Context(), "n1:2181"))(t)
			session := testzk.Session{ID: first, Password: zkdata.Password(first), Timeout: time.Minute}
			t.Cleanup(testkit.Must(testzk.Connect(conn, session))(t).Close)
		}

		o := z.options(map[string]func(){"step 2": z.stopLeader, "Stave is serving": resume})
		o.SessionWait = time.Millisecond
		got := testkit.Must(Migrate(t.Context(), z.to, o))(t).Resumed
		if got.Sessions != 1 || len(got.Missing) != 1 || got.Missing[0].ID != fmt.Sprintf("%#x", second) {
			t.Errorf("the report is %+v, want one resumed session, and %#x missing", got, second)
		}
	})
}

// A session that has resumed during a revoked cut-over must resume again.
func TestMigrate_ForgetsTheResumptionsOfARevokedCutOver(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		const id = 1<<56 + 1<<32 + 1
		resume := func() {
			conn := testkit.Must(z.to.Dial(t.Context(), "n1:2181"))(t)
			session := testzk.Session{ID: id, Password: zkdata.Password(id), Timeout: time.Minute}
			t.Cleanup(testkit.Must(testzk.Connect(conn, session))(t).Close)
		}
		testkit.Must(z.cutOver(map[string]func(){"step 2": z.stopLeader, "Stave is serving": resume}))(t)

		o := z.options(nil)
		o.Goal = cutover.GoalAbort
		_, err := Migrate(t.Context(), z.to, o)
		wantError(t, err, catalog.ErrUnavailable, "--cut-over --assume-stopped")

		z.stopLeader = z.listen(z.quorum, z.lead)
		o = z.options(map[string]func(){"step 2": z.stopLeader})
		o.SessionWait = time.Millisecond
		_, err = Migrate(t.Context(), z.to, o)
		wantError(t, err, catalog.ErrUnavailable, "no client has found it")
	})
}

func TestMigrate_FailsIfNoSessionResumes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		o := z.options(map[string]func(){"step 2": z.stopLeader})
		o.SessionWait = time.Millisecond
		_, err := Migrate(t.Context(), z.to, o)
		wantError(t, err, catalog.ErrUnavailable, "no client has found it")
	})
}

func TestMigrate_WaitsForALeaderWhoseElectionPortIsUnreachable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		var stopped atomic.Bool
		testkit.Must(Migrate(t.Context(), z.to, z.options(map[string]func(){"step 2": func() {
			time.AfterFunc(2*time.Second, func() { stopped.Store(true); z.stopLeader() })
		}})))(t)
		if !stopped.Load() {
			t.Error("Stave serves although ZooKeeper's leader is running")
		}
	})
}

func TestFence_NeedsAMajorityOfElectionPorts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		m := testkit.Must(loadMigration(t.Context(), z.to, z.options(nil)))(t)
		defer m.names.Close()
		for _, voter := range m.ensemble.voters[:2] {
			wantError(t, m.ensemble.checkElectionPorts(t.Context(), m.names), catalog.ErrUnavailable, voter.election)
			z.listen(voter.election, func(net.Conn) {})
		}
		testkit.Must(0, m.ensemble.checkElectionPorts(t.Context(), m.names))(t)
	})
}

func TestMigrate_ResumesWithTransactionsFromAfterTheInterruption(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		ctx, kill := context.WithCancel(t.Context())
		if _, err := Migrate(ctx, z.to, z.options(map[string]func(){"step 2": kill})); err == nil {
			t.Fatal("the command was not interrupted")
		}
		z.openSession() // a client was not blocked
		options := z.options(map[string]func(){"step 2": z.stopLeader})
		if s := testkit.Must(Migrate(t.Context(), z.to, options))(t); s.Sessions != 2 {
			t.Errorf("Stave serves %d sessions, but ZooKeeper has acknowledged 2", s.Sessions)
		}
	})
}

func TestMigrate_DoesNotCallAServingEnsembleMigrated(t *testing.T) {
	t.Parallel()
	for name, empty := range map[string]bool{"Stave is in use": false, "Stave is empty": true} {
		t.Run(name, func(t *testing.T) {
			z := newTCPSource(t)
			z.mu.Lock()
			if empty {
				z.history = nil
			}
			z.mu.Unlock()

			for range 2 {
				testkit.Must(Migrate(t.Context(), z.to, z.options(map[string]func(){"step 2": z.stopLeader})))(t)
			}

			z.listen(z.quorum, z.lead) // a rollback, or an accidental restart
			_, err := Migrate(t.Context(), z.to, z.options(nil))
			if empty { // a new migration starts with a session
				wantError(t, err, catalog.ErrUnavailable, "connect to ZooKeeper")
			} else {
				wantError(t, err, catalog.ErrZnodeConflict, "has a leader again")
			}
		})
	}
}

func TestImport_FillsAClusterThatWasEmptied(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
		tree := zkdata.NewTree()
		tree.PutSession(1<<56, 10_000)
		tree.Put("/held", &zkdata.Node{ACL: openACL, Owner: 1 << 56})
		for range 2 {
			testkit.Must(Import(t.Context(), &zkdata.Loaded{Tree: tree}, to, ImportOptions{Log: t.Logf}))(t)
			wantTree(t, c, tree)
			time.Sleep(time.Minute) // the session expires
		}
	})
}

func TestImport_RejectsFilesThatAreOlderThanTheMirror(t *testing.T) {
	inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
		older := zkdata.NewTree()
		newer := zkdata.NewTree()
		mirror := newReplica(to, t.Logf)
		older.Zxid, newer.Zxid = 1<<32+1, 1<<32+2
		newer.Put("/acknowledged", &zkdata.Node{ACL: openACL, Czxid: newer.Zxid})
		mirror.replace(newer)
		testkit.Must(0, runSteps(t.Context(), mirror.claim, mirror.flush))(t)
		_, err := Import(t.Context(), &zkdata.Loaded{Tree: older}, to, ImportOptions{Log: t.Logf})
		wantTree(t, c, newer)
		wantError(t, err, catalog.ErrZnodeConflict, "0x100000002")
		testkit.Must(
			Import(t.Context(), &zkdata.Loaded{Tree: older}, to, ImportOptions{Log: t.Logf, AllowIncomplete: true}),
		)(
			t,
		)
		wantTree(t, c, older)
	})
}

func TestMigrate_OnlyRenewsSessionsWhileClientsAreBlocked(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()

		m := testkit.Must(loadMigration(ctx, z.to, z.options(nil)))(t)
		defer m.names.Close()
		var tasks sync.WaitGroup
		defer tasks.Wait()
		defer cancel()

		tasks.Go(func() { m.observe(ctx) })
		renews := func(want int) error {
			return pollUntil(ctx, pollInterval, func() bool {
				m.probeBlocked(ctx)
				_ = m.catchUp(ctx)
				z.mu.Lock()
				defer z.mu.Unlock()
				return z.renewed == want
			})
		}

		testkit.Must(0, renews(1))(t)
		z.listen(z.client, func(conn net.Conn) { // it was only an election
			_, _ = io.ReadFull(conn, make([]byte, len("srvr")))
			_, _ = io.WriteString(conn, "Zxid: 0x0\nMode: leader\n")
		})

		if renews(0) != nil {
			t.Error("ZooKeeper serves, but the sessions of failed clients cannot expire")
		}
	})
}

// A leader that has committed nothing yet gives its clients the zxid at which its epoch starts. They restore their
// watches with that zxid, and would miss a change that has a lower one.
func TestMigrate_ContinuesAboveTheLeadersEpoch(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		z.mu.Lock()
		z.epoch = 2 << 32
		z.mu.Unlock()
		s := testkit.Must(Migrate(t.Context(), z.to, z.options(map[string]func(){"step 2": z.stopLeader})))(t)
		if s.Zxid != "0x200000000" {
			t.Errorf("Stave continues after zxid %s, want 0x200000000", s.Zxid)
		}
	})
}

func TestMigrate_ExitsAfterATakeoverWhileZooKeeperIsDown(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		ctx, cancel := context.WithTimeout(t.Context(), 6*reportInterval)
		defer cancel()

		abort := z.options(nil)
		abort.Goal = cutover.GoalAbort
		abort.AssumeRestored = true
		m := testkit.Must(loadMigration(ctx, z.to, z.options(nil)))(t)
		defer m.names.Close()

		err := withTasks(ctx, func(ctx context.Context, tasks *taskGroup) error {
			m.commandCtx = ctx
			m.tasks = tasks
			testkit.Must(0, runSteps(ctx, m.startMirror, m.awaitMirror))(t)
			z.stopLeader()
			testkit.Must(Migrate(ctx, z.to, abort))(t)
			return m.keepReporting(ctx)
		})
		if !errors.Is(err, errTakenOver) {
			t.Errorf("the mirror returned %v, want %v", err, errTakenOver)
		}
	})
}

func TestProbePort_DespiteDNS(t *testing.T) {
	t.Parallel()
	l := testkit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer l.Close()

	var failing atomic.Bool
	names := newNames(func(ctx context.Context, _ string) ([]string, error) {
		if failing.Swap(true) {
			return nil, errors.New("server misbehaving")
		}
		return []string{"127.0.0.1"}, platform.Sleep(ctx, probeTimeout+100*time.Millisecond)
	})
	defer names.Close()

	addr := strings.Replace(l.Addr().String(), "127.0.0.1", "zk.test", 1)
	for probe := range 2 {
		if probePort(t.Context(), names, addr).presence != cutover.Up {
			t.Errorf("probe %d found no running voter", probe)
		}
	}
}

// The operator sees that no session resumes, and aborts in another terminal.
func TestMigrate_NoticesAnAbortWhileItWaitsForSessions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		abort := func() {
			z.listen(z.quorum, z.lead)
			o := z.options(nil)
			o.Goal = cutover.GoalAbort
			testkit.Must(Migrate(t.Context(), z.to, o))(t)
		}

		o := z.options(map[string]func(){
			"step 2": z.stopLeader, "Stave is serving": abort,
			"%d of %d sessions resumed": func() { t.Error("the command counts deleted sessions as resumed") },
		})
		o.SessionWait = time.Minute
		if _, err := Migrate(t.Context(), z.to, o); !errors.Is(err, errTakenOver) {
			t.Errorf("the cut-over returned %v, want %v", err, errTakenOver)
		}
	})
}

func TestMigrate_AbortsAMirrorWhileZooKeeperServes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		r := newReplica(z.to, t.Logf)
		testkit.Must(r.load(t.Context()))(t)
		testkit.NoError(t, r.claim(t.Context()))
		testkit.NoError(t, r.advance(t.Context(), znode.StepWrite, cutover.PhaseMirroring))

		o := z.options(nil)
		o.Goal = cutover.GoalReopen
		if s := testkit.Must(Migrate(t.Context(), z.to, o))(t); !s.Serving {
			t.Error("the import is still in progress")
		}
	})
}

// The guide says to replace --cut-over with --abort, which keeps --manual.
func TestMigrate_ManualAbortKeepsTheCopyWhileZooKeeperIsDown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		o := z.options(map[string]func(){"step 2": z.stopLeader})
		o.Manual = true
		testkit.Must(Migrate(t.Context(), z.to, o))(t)

		o.Goal = cutover.GoalAbort
		_, err := Migrate(t.Context(), z.to, o)
		wantError(t, err, catalog.ErrUnavailable, "start a majority")
		if s := testkit.Must(z.to.readSummary(t.Context()))(t); s.Sessions != 1 {
			t.Errorf("Stave has %d sessions, want 1", s.Sessions)
		}
	})
}

// The probes see a new leader for a while, but the observer never gets to follow it.
func TestMigrate_DoesNotServeAfterALeaderThatItHasNotFollowed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		_, err := z.cutOver(map[string]func(){"step 2": func() {
			z.stopLeader()
			stop := z.listen(z.quorum, func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) })
			z.openSession()
			time.AfterFunc(3*time.Second, stop)
		}})
		wantError(t, err, catalog.ErrUnavailable, "cannot confirm that ZooKeeper has stopped")
		z.wantClosed()
	})
}

// A process that exits can close the observer's connection before its listener. The dialer simulates that listener.
func TestMigrate_ServesIfTheLeadersPortClosesLast(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		var m *migration
		var isLingering atomic.Bool
		exit := func() {
			z.stopLeader()
			hasNoLink := func() bool { return m.currentObservation().link == nil }
			testkit.NoError(t, pollUntil(t.Context(), pollInterval, hasNoLink))
			isLingering.Store(true)
		}

		m = testkit.Must(loadMigration(t.Context(), z.to, z.options(map[string]func(){"step 2": exit})))(t)
		m.names.Close()
		m.names = dnscache.New(net.DefaultResolver.LookupHost, func(ctx context.Context, addr string) (net.Conn, error) {
			isProbe := ctx.Value(probeKey{}) != nil
			if isProbe && addr == z.quorum && isLingering.Swap(false) {
				conn, _ := net.Pipe()
				return conn, nil
			}
			return z.dial(ctx, addr)
		})
		defer m.names.Close()

		err := withTasks(t.Context(), func(ctx context.Context, tasks *taskGroup) error {
			m.commandCtx = ctx
			m.tasks = tasks
			return m.run(context.WithValue(ctx, probeKey{}, true))
		})
		testkit.NoError(t, err)
		if isLingering.Load() {
			t.Error("no probe has found the port")
		}
	})
}

// probeKey marks the context of the command's steps, which the observer does not inherit.
type probeKey struct{}

func TestMigrate_DoesNotServeAfterAShortLivedSuccessor(t *testing.T) {
	for name, oldPortLingers := range map[string]bool{"alone": false, "beside the exiting leader": true} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				z := newFakeSource(t)
				successor := testkit.Must(parseEnsemble(z.config, ""))(t).voters[1]
				_, err := z.cutOver(map[string]func(){"step 2": func() {
					z.stopLeader()
					if oldPortLingers {
						z.listenUntilProbed(z.quorum)
					}
					z.listenUntilProbed(successor.quorum)
				}})
				wantError(t, err, catalog.ErrUnavailable, "cannot confirm that ZooKeeper has stopped")
				z.wantClosed()
			})
		})
	}
}

func TestProbeVotersAfterExit_RepeatsASlowRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := server{id: 1, quorum: "10.0.0.1:2888", election: "10.0.0.1:3888"}
		distant := server{id: 2, quorum: "10.0.0.2:2888", election: "10.0.0.2:3888"}
		exit := time.Now().Add(exitTime / 2)

		names := dnscache.New(net.DefaultResolver.LookupHost, func(_ context.Context, addr string) (net.Conn, error) {
			if addr == distant.election {
				time.Sleep(2 * exitTime)
			}
			if addr == leader.quorum && time.Now().Before(exit) {
				conn, _ := net.Pipe()
				return conn, nil
			}
			return nil, syscall.ECONNREFUSED
		})
		defer names.Close()

		e := ensemble{voters: []server{leader, distant}}
		voters := e.probeVotersAfterExit(t.Context(), names, leader.id)
		if got := voters[0].quorumPort.presence; got != cutover.Down {
			t.Errorf("the leader's port is %v, want %v", got, cutover.Down)
		}
	})
}

func TestMigrate_DoesNotTrustALeaderThatHasHadARival(t *testing.T) {
	for _, step := range []string{"step 1", "step 2"} {
		t.Run(step, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				z := newFakeSource(t)
				rival := testkit.Must(parseEnsemble(z.config, ""))(t).voters[1]
				_, err := z.cutOver(map[string]func(){
					step:          func() { z.listenUntilProbed(rival.quorum) },
					"do not stop": z.stopLeader,
				})
				wantError(t, err, catalog.ErrUnavailable, "cannot confirm that ZooKeeper has stopped")
				z.wantClosed()
			})
		})
	}
}

func TestMigrate_RemembersARivalUntilALaterLeaderIsFollowed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		rival := testkit.Must(parseEnsemble(z.config, ""))(t).voters[1]

		isRestarted := false
		restartLeader := func() {
			z.stopLeader()
			z.mu.Lock()
			z.epoch += 1 << 32
			z.mu.Unlock()
			z.stopLeader = z.listen(z.quorum, z.lead)
			isRestarted = true
		}

		at := map[string]func(){}
		at["step 1"] = func() { z.listenUntilProbed(rival.quorum) }
		at["do not stop"] = z.openSession // the command returns to step 1
		at["ZooKeeper may have committed"] = func() { at["do not stop"] = restartLeader }
		at["step 2"] = func() { z.stopLeader() }

		testkit.Must(z.cutOver(at))(t)
		if !isRestarted {
			t.Error("Stave serves, although the command has only followed the leader that had a rival")
		}
	})
}

func TestMigrate_ServesIfTheLeaderSpellsItsAddressDifferently(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		z.mu.Lock()
		z.config = strings.ReplaceAll(z.config, "127.0.0.1", "[::ffff:127.0.0.1]")
		z.mu.Unlock()

		_, err := z.cutOver(map[string]func(){"step 2": z.stopLeader, "do not stop": z.stopLeader})
		testkit.NoError(t, err)
	})
}

// Each leader comes and goes between two rounds of probes.
func TestMigrate_DoesNotServeAfterALeaderThatOnlyTheObserverFound(t *testing.T) {
	for _, tc := range []struct {
		name  string
		voter int
		epoch znode.Zxid
	}{
		{"a successor", 1, 2 << 32},
		{"a successor that does not respond", 1, 0},
		{"the same server in a new epoch", 0, 2 << 32},
		{"the same leader", 0, 1 << 32},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				z := newFakeSource(t)
				addr := testkit.Must(parseEnsemble(z.config, ""))(t).voters[tc.voter].quorum
				_, err := z.cutOver(map[string]func(){"step 2": func() {
					z.stopLeader()
					z.leadUntilJoined(addr, tc.epoch)
					z.leadUntilJoined(z.quorum, 0) // wait for the observer's next attempt
				}})
				wantError(t, err, catalog.ErrUnavailable, "cannot confirm that ZooKeeper has stopped")
				z.wantClosed()
			})
		})
	}
}

func TestMigrate_ReportsTheSessionsAfterAnInterruption(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		z := newFakeSource(t)
		ctx, kill := context.WithCancel(t.Context())
		o := z.options(map[string]func(){"step 2": z.stopLeader, "Stave is serving": kill})
		o.SessionWait = time.Millisecond
		if _, err := Migrate(ctx, z.to, o); err == nil {
			t.Fatal("the command was not interrupted")
		}
		_, err := Migrate(t.Context(), z.to, o)
		wantError(t, err, catalog.ErrUnavailable, "no client has found it")
	})
}

func TestImport_NeedsEvidenceThatTheSourceHasStopped(t *testing.T) {
	z := newTCPSource(t)
	importFiles := func(config string, assumeStopped bool) error {
		tree := zkdata.NewTree()
		tree.Zxid = 1<<32 + 1
		tree.Put(configPath, &zkdata.Node{ACL: openACL, Data: []byte(config)})
		o := ImportOptions{Log: t.Logf, AssumeStopped: assumeStopped}
		_, err := Import(t.Context(), &zkdata.Loaded{Tree: tree}, z.to, o)
		return err
	}

	// Only Stave's record knows the ensemble.
	wantError(t, importFiles("", true), catalog.ErrZnodeConflict, "still has a leader")
	z.stopLeader()

	// A majority is in an election.
	voters := testkit.Must(parseEnsemble(z.config, ""))(t).voters
	z.listen(voters[0].election, func(net.Conn) {})
	stop := z.listen(voters[1].election, func(net.Conn) {})
	wantError(t, importFiles(z.config, true), catalog.ErrZnodeConflict, "still running")
	stop()

	// These names fail without a DNS query.
	const unknownHosts = "server.1=zk..a:2888:3888:participant\nserver.2=zk..b:2888:3888:participant\n"
	wantError(t, importFiles(unknownHosts, false), catalog.ErrZnodeConflict, "--assume-stopped")
	testkit.Must(0, importFiles(unknownHosts, true))(t)
}
