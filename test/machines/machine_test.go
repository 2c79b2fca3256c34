package machines

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

func machine(number int) admin.Machine {
	id := fmt.Sprint("n", number)
	return admin.Machine{Node: id, RaftAddr: id + ":7601", Server: catalog.Some(catalog.ServerID(number))}
}

// interrupted runs a procedure with a time limit that grows in small steps, so that it is interrupted in every
// step that takes time.
func (c *cluster) interrupted(procedure func(context.Context) error) {
	c.t.Helper()
	for limit := 100 * time.Millisecond; ; limit += limit / 4 {
		ctx := c.within(limit)
		err := procedure(ctx)
		if err == nil {
			return
		}
		if ctx.Err() == nil || limit > time.Minute {
			c.t.Fatalf("with a limit of %s: %v", limit, err)
		}
	}
}

// expectMachines checks that the cluster is healthy, and consists of exactly the given machines.
func (c *cluster) expectMachines(numbers ...int) {
	c.t.Helper()
	cl := c.Client()
	var health admin.Health
	defer func() {
		if c.t.Failed() {
			c.t.Logf("health: %+v", health)
		}
	}()
	c.eventually("the cluster is healthy", func() bool {
		var err error
		health, err = admin.New(cl).Health(c.t.Context())
		return err == nil && len(health.Problems) == 0
	})

	members, err := admin.New(cl).Members(c.t.Context())
	c.check(err)
	servers, _, err := cl.Servers(c.t.Context())
	c.check(err)
	isVoter := func(m admin.Member, n int) bool { return m.ID == machine(n).Node && m.Voter }
	isServer := func(s *catalog.Server, n int) bool { return int(s.ID) == n && s.Tag == catalog.NoTag }
	if !slices.EqualFunc(members, numbers, isVoter) || !slices.EqualFunc(servers, numbers, isServer) {
		c.t.Fatalf("the members are %+v and there are %d tablet servers, want the machines %v",
			members, len(servers), numbers)
	}
}

func TestReplaceMachine_WithOtherIDs(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		time.Sleep(5 * time.Second)

		c.Wipe("n2")
		c.AddHost("n4", c.program)
		a := admin.New(c.Client())
		c.interrupted(func(ctx context.Context) error { return a.ReplaceMachine(ctx, machine(2), machine(4)) })
		c.expectMachines(1, 3, 4)
		rows.Check()
	})
}

// The old lease is still valid when the call starts, and must not pass for the new server's.
func TestReplaceMachine_WithSameIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		time.Sleep(time.Second)

		c.Wipe("n2")
		a := admin.New(c.Client())
		err := a.ReplaceMachine(c.within(5*time.Second), machine(2), machine(2))
		expectError(t, err, "add n2=n2:7601")

		c.Restart("n2")
		c.interrupted(func(ctx context.Context) error { return a.ReplaceMachine(ctx, machine(2), machine(2)) })
		health, err := a.Health(t.Context())
		if err != nil || slices.ContainsFunc(health.Problems, func(p admin.Problem) bool { return p.Node == "" }) {
			t.Errorf("after the replacement, the health is %+v, %v", health, err)
		}
		c.expectMachines(1, 2, 3)
		rows.Check()
	})
}

func TestRemoveMachine_Running(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 4)
		rows := c.startRows()
		time.Sleep(5 * time.Second)

		a := admin.New(c.Client())
		err := a.RemoveMachine(c.within(20*time.Second), machine(4))
		expectError(t, err, "stop its machine now")

		c.Stop("n4")
		c.check(a.RemoveMachine(c.within(time.Minute), machine(4)))
		c.check(a.RemoveMachine(c.within(time.Minute), machine(4)))
		c.expectMachines(1, 2, 3)
		rows.Check()
	})
}

func TestRemoveMachine_Mistakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		a := admin.New(c.Client())
		for want, m := range map[string]admin.Machine{
			"has a replication factor of 3":     machine(3),
			"neither a node ID nor":             {},
			"tablet server 7 is not registered": {Node: "n3", Server: machine(7).Server},
			"of node n3, not n7":                {Node: "n7", Server: machine(3).Server},
		} {
			err := a.RemoveMachine(c.within(time.Minute), m)
			if !errors.Is(err, catalog.ErrInvalidArgument) || !strings.Contains(err.Error(), want) {
				t.Errorf("RemoveMachine(%+v) = %v, want %q", m, err, want)
			}
		}
		c.expectMachines(1, 2, 3)
	})
}

func TestRemoveMachine_TaggedServerIsNoCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 4)
		_, err := c.Client().Do(t.Context(), catalog.TagServer{IDs: []catalog.ServerID{1}, Tag: catalog.TemporaryOffline})
		c.check(err)

		err = admin.New(c.Client()).RemoveMachine(c.within(time.Minute), machine(4))
		expectError(t, err, "only 2 other tablet servers")
	})
}

// Only one of the two can go. With both tagged, no partition could be created.
func TestRemoveMachine_TwoOperators(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 4)

		// The calls share a connection, so they proceed in step.
		a := admin.New(c.Client())
		_, err := a.Members(t.Context())
		c.check(err)

		var operators sync.WaitGroup
		for _, number := range []int{3, 4} {
			ctx := c.within(5 * time.Second)
			operators.Go(func() {
				if err := a.RemoveMachine(ctx, machine(number)); err == nil {
					t.Errorf("machine %d was removed while it was running", number)
				}
			})
		}
		operators.Wait()

		servers, _, err := c.Client().Servers(t.Context())
		c.check(err)
		if servers[2].Tag != catalog.NoTag && servers[3].Tag != catalog.NoTag {
			t.Error("both tablet servers are tagged")
		}
	})
}

// Each server has reported its node, so the mistake changes nothing.
func TestRemoveMachine_IDsOfTwoMachines(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 4)
		rows := c.startRows()
		time.Sleep(ttl)

		mixed := admin.Machine{Node: "n3", Server: machine(4).Server}
		err := admin.New(c.Client()).RemoveMachine(c.within(20*time.Second), mixed)
		expectError(t, err, "tablet server 4 runs in the process of node n4, not n3")
		c.expectMachines(1, 2, 3, 4)
		rows.Check()
	})
}

// The tablet server comes back by itself, so naming it only makes the call wait for its rows.
func TestReplaceMachine_NodeOnly(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		a := admin.New(c.Client())
		node := admin.Machine{Node: "n2", NodeOnly: true}
		expectError(t, a.ReplaceMachine(c.within(time.Minute), node, node), "n2 is running")

		c.Wipe("n2")
		expectError(t, a.ReplaceMachine(c.within(10*time.Second), node, node), "add n2=n2:7601")
		expectError(t, a.ReplaceMachine(c.within(10*time.Second), node, node), "add n2=n2:7601")

		c.Restart("n2")
		c.check(a.ReplaceMachine(c.within(time.Minute), node, node))
		c.expectMachines(1, 2, 3)
		rows.Check()
	})
}

// The old tablet server must not pass for the new one, which cannot register while the old one runs.
func TestReplaceMachine_SameServerIDIsStillRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		c.AddHost("n4", func(ctx context.Context, h *stavetest.Host) error {
			node, err := stave.Start(ctx, h.NodeConfig())
			if err != nil {
				return err
			}
			<-ctx.Done()
			return node.Close()
		})
		time.Sleep(ttl)

		replacement := machine(4)
		replacement.Server = machine(2).Server
		a := admin.New(c.Client())
		expectError(t, a.ReplaceMachine(c.within(time.Minute), machine(2), replacement), "node n2 is running")

		c.Stop("n4")
		c.check(a.RemoveMember(c.within(time.Minute), "n4")) // it has joined by itself
		c.expectMachines(1, 2, 3)
	})
}

// The new tablet server could not register, and would take its node down with it.
func TestReplaceMachine_HadTheOnlyCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		c.check(c.Client().CreateTable(t.Context(), "kv.single", client.TableSpec{
			Columns: []catalog.NewColumn{{Name: "key", Type: "STRING"}}, Buckets: 3, ReplicationFactor: 1,
		}))
		time.Sleep(ttl)

		c.Crash("n2")
		err := admin.New(c.Client()).ReplaceMachine(c.within(20*time.Second), machine(2), machine(2))
		expectError(t, err, "tablet server 2 has the only copy of 1 bucket,")

		c.Restart("n2")
		c.expectMachines(1, 2, 3)
	})
}

// Neither server has the only copy, so the replacement starts. It then has nobody to copy the rows from.
func TestReplaceMachine_OtherCopyIsLostToo(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 5)
		c.check(c.Client().CreateTable(t.Context(), "kv.pairs", client.TableSpec{
			Columns: []catalog.NewColumn{{Name: "key", Type: "STRING"}}, Buckets: 40, ReplicationFactor: 2,
		}))
		time.Sleep(ttl)

		c.Wipe("n2")
		c.Wipe("n3")
		a := admin.New(c.Client())
		expectError(t, a.ReplaceMachine(c.within(20*time.Second), machine(2), machine(2)), "add n2=n2:7601")

		c.Restart("n2")
		expectError(t, a.ReplaceMachine(c.within(time.Minute), machine(2), machine(2)), "run 'stave recover'")
	})
}

// Recover unregisters the tablet server, but leaves the lost node a voter.
func TestReplaceMachine_AfterRecover(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		c.Wipe("n2")

		a := admin.New(c.Client())
		mistyped := admin.Machine{Node: "n2", Server: machine(7).Server}
		expectError(t, a.RemoveMachine(c.within(time.Minute), mistyped), "tablet server 7 is not registered")

		_, err := a.Recover(c.within(10*time.Second), admin.Recovery{Lost: []catalog.ServerID{2}})
		expectError(t, err, "start the replacements")

		// The abandoned replicas have nowhere to go yet.
		err = a.RemoveMachine(c.within(time.Minute), admin.Machine{Server: machine(2).Server})
		expectError(t, err, "needs 3 tablet servers")

		c.AddHost("n4", c.program)
		c.check(a.ReplaceMachine(c.within(time.Minute), admin.Machine{Node: "n2", NodeOnly: true}, machine(4)))
		c.expectMachines(1, 3, 4)
		rows.Check()
	})
}

// loseTwoMachines wipes n2 and n3, and restarts all three in a cluster that awaits a restore. It returns the recovery.
func (c *cluster) loseTwoMachines() admin.Recovery {
	c.Wipe("n2")
	c.Wipe("n3")
	c.Stop("n1")

	var snapshot bytes.Buffer
	nodeDir := filepath.Join(c.Dir("n1"), "node")
	c.check(stave.BackupDirectory(c.t.Context(), nodeDir, &snapshot))
	saved, err := admin.ReadSource("n1", bytes.NewReader(snapshot.Bytes()))
	c.check(err)
	c.check(os.RemoveAll(nodeDir))

	c.awaitRestore.Store(true)
	c.adoptFrom.Store(&saved.GroupID)
	for _, id := range c.IDs() {
		c.Restart(id)
	}
	return admin.Recovery{
		Sources: []admin.Source{saved}, Lost: []catalog.ServerID{2, 3},
		Restore: admin.RestoreOptions{GracePeriod: catalog.Some(ttl)},
	}
}

func TestRecover_TwoOfThreeMachines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		time.Sleep(10 * time.Second)

		recovery := c.loseTwoMachines()
		a := admin.New(c.Client())
		c.interrupted(func(ctx context.Context) error {
			_, err := a.Recover(ctx, recovery)
			return err
		})
		c.expectMachines(1, 2, 3)
		rows.Check()
	})
}

// Every other way to accept the loss leaves the buckets without a leader, and a later recovery still gets their rows.
func TestRecover_AfterOtherSteps(t *testing.T) {
	testkit.Slow(t)
	steps := map[string]func(c *cluster){
		"the replacements have registered": func(*cluster) { time.Sleep(5 * ttl) },
		"a lost server was abandoned": func(c *cluster) {
			time.Sleep(5 * ttl)
			c.Stop("n3")
			time.Sleep(2 * ttl)
			_, err := c.Client().Do(c.t.Context(), catalog.UnregisterServer{ID: 3, Abandon: true})
			c.check(err)
			c.Restart("n3")
		},
	}
	for name, step := range steps {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startCluster(t, 3)
				rows := c.startRows()
				time.Sleep(5 * time.Second)

				recovery := c.loseTwoMachines()
				c.WaitReady()
				a := admin.New(c.Client())
				_, err := a.Restore(c.within(time.Minute), recovery.Sources[0].Snapshot, recovery.Restore)
				expectError(t, err, "run 'stave recover'")

				interrupted, interrupt := context.WithCancel(c.within(time.Minute))
				a.Progress = func(string) { interrupt() }
				if result, _ := a.Recover(interrupted, recovery); result.Restore == nil {
					t.Fatal("the recovery was interrupted before its restore")
				}

				step(c)
				_, err = admin.New(c.Client()).Recover(c.within(time.Minute), admin.Recovery{})
				c.check(err)
				c.expectMachines(1, 2, 3)
				rows.Check()
			})
		})
	}
}

// The replacements cannot register until the lost servers are abandoned. If they exited, the nodes would have no quorum.
func TestRecover_LostServersHadOnlyCopies(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		c.check(c.Client().CreateTable(t.Context(), "kv.single", client.TableSpec{
			Columns: []catalog.NewColumn{{Name: "key", Type: "STRING"}}, Buckets: 3, ReplicationFactor: 1,
		}))
		rows := c.startRows()
		time.Sleep(ttl)

		recovery := c.loseTwoMachines()
		recovery.AllowEmpty = true
		result, err := admin.New(c.Client()).Recover(c.within(time.Minute), recovery)
		if err != nil || result.Emptied != 2 {
			t.Fatalf("Recover = %+v, %v; want two empty buckets", result, err)
		}
		rows.Check()
	})
}

// The operator lists the survivor as lost, and it is the last one to start.
func TestRecover_WrongServerIsListed(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		time.Sleep(5 * time.Second)

		recovery := c.loseTwoMachines()
		c.WaitReady()
		c.Stop("n1")
		a := admin.New(c.Client())
		_, err := a.Recover(c.within(20*time.Second), recovery)
		expectError(t, err, "tablet server 1 has not registered")

		recovery.Lost = []catalog.ServerID{1, 2}
		_, err = a.Recover(c.within(time.Minute), recovery)
		expectError(t, err, "no surviving tablet server has a complete copy")

		c.Restart("n1")
		c.eventually("tablet server 1 registers", func() bool {
			servers, _, err := c.Client().Servers(t.Context())
			return err == nil && servers[0].Live
		})
		result, err := a.Recover(c.within(time.Minute), recovery)
		if err != nil || result.Emptied > 0 {
			t.Fatalf("Recover = %+v, %v", result, err)
		}
		rows.Check()
	})
}

// The nodes keep their quorum, and the replacement has other IDs and starts late.
func TestRecover_WaitsForReplacement(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		c.Wipe("n2")

		a := admin.New(c.Client())
		recovery := admin.Recovery{Lost: []catalog.ServerID{2}}
		ctx := c.within(10 * time.Second)
		_, err := a.Recover(ctx, recovery)
		if err == nil || ctx.Err() == nil {
			t.Fatalf("Recover = %v, without waiting for a replacement", err)
		}

		c.AddHost("n4", c.program)
		c.check(a.AddMember(c.within(time.Minute), "n4", "n4:7601"))
		_, err = a.Recover(c.within(time.Minute), recovery)
		c.check(err)
		rows.Check()
	})
}

// rollBack reverts the nodes to images, while the tablet servers keep their directories. It returns a backup of the
// forgotten history.
func (c *cluster) rollBack() admin.Source {
	images := c.t.TempDir()
	restartAll := func(meanwhile func(id, nodeDir string)) {
		for _, id := range c.IDs() {
			c.Crash(id)
		}
		for _, id := range c.IDs() {
			meanwhile(id, filepath.Join(c.Dir(id), "node"))
		}
		for _, id := range c.IDs() {
			c.Restart(id)
		}
	}

	restartAll(func(id, nodeDir string) { c.check(os.CopyFS(filepath.Join(images, id), os.DirFS(nodeDir))) })
	time.Sleep(20 * time.Second)

	var forgotten []admin.Source
	restartAll(func(id, nodeDir string) {
		var snapshot bytes.Buffer
		c.check(stave.BackupDirectory(c.t.Context(), nodeDir, &snapshot))
		forgotten = append(forgotten, testkit.Must(admin.ReadSource(id, bytes.NewReader(snapshot.Bytes())))(c.t))
		c.check(os.RemoveAll(nodeDir))
		c.check(os.CopyFS(nodeDir, os.DirFS(filepath.Join(images, id))))
	})

	c.eventually("the rollback is reported", c.isRolledBack)
	return testkit.Must(admin.MostRecent(forgotten))(c.t)
}

func (c *cluster) isRolledBack() bool {
	health, _ := admin.New(c.Client()).Health(c.t.Context())
	return slices.ContainsFunc(health.Problems, func(p admin.Problem) bool { return p.Code == "ROLLED_BACK" })
}

func TestRecover_RolledBackWithBackup(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		time.Sleep(5 * time.Second)
		recovery := admin.Recovery{Sources: []admin.Source{c.rollBack()}}
		recovery.Restore.SaveTo = t.TempDir()

		a := admin.New(c.Client())
		interrupted, interrupt := context.WithCancel(c.within(time.Minute))
		a.Progress = func(string) { interrupt() }
		if result, _ := a.Recover(interrupted, recovery); result.Restore == nil {
			t.Fatal("the recovery was interrupted before its restore")
		}

		_, err := admin.New(c.Client()).Recover(c.within(2*time.Minute), recovery)
		c.check(err)
		c.expectMachines(1, 2, 3)
		rows.Check()
	})
}

// The operator takes a while to confirm, and keys are still being written.
func TestRecover_RolledBackKeepsItsKeys(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		c.rollBack()

		writeKey := func(admin.RecoveryPlan) error {
			_, err := c.Client().Put(t.Context(), "during the prompt", nil)
			return err
		}
		_, err := admin.New(c.Client()).Recover(c.within(2*time.Minute), admin.Recovery{Approve: writeKey})
		c.check(err)

		_, _, err = c.Client().Get(t.Context(), "during the prompt")
		c.check(err)
		c.expectMachines(1, 2, 3)
	})
}

// No bucket recovers after a rollback, so a recovery that started before its report must not wait for them.
func TestRecover_NoticesRollback(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		c.Crash("n3")

		rollBack := sync.OnceFunc(func() {
			c.Restart("n3")
			c.rollBack()
		})
		a := admin.New(c.Client())
		a.Progress = func(string) { rollBack() }

		ctx := c.within(10 * time.Minute)
		_, err := a.Recover(ctx, admin.Recovery{Lost: []catalog.ServerID{7}})
		expectError(t, err, "rolled back")
		if ctx.Err() != nil {
			t.Error("the recovery waited until its deadline")
		}
	})
}

func TestRecover_ReportsWhyItStillWaits(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		c.Crash("n3")

		var last string
		a := admin.New(c.Client())
		a.Progress = func(message string) { last = message }
		_, err := a.Recover(c.within(time.Minute), admin.Recovery{Lost: []catalog.ServerID{7}})
		const cause = "tablet server 3 has not registered"
		expectError(t, err, cause)
		if !strings.Contains(last, cause) {
			t.Errorf("the last progress message is %q, want %q", last, cause)
		}
	})
}

func TestRecover_NeedsClusterThatAwaitsRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stavetest.NewCluster(t, 1).Client()
		var snapshot bytes.Buffer
		if _, err := admin.New(c).Backup(t.Context(), &snapshot, admin.BackupOptions{}); err != nil {
			t.Fatal(err)
		}

		source := testkit.Must(admin.ReadSource("backup", bytes.NewReader(snapshot.Bytes())))(t)
		_, err := admin.New(c).Recover(t.Context(), admin.Recovery{Sources: []admin.Source{source}})
		expectError(t, err, "does not await a restore")
	})
}

// The last process has no quorum when it stops. Neither that nor the next start waits for a timeout.
func TestStopInTurn(t *testing.T) {
	testkit.Slow(t)
	configs := map[string]func(h *stavetest.Host) tablet.Config{
		"local disks": func(h *stavetest.Host) tablet.Config {
			store := &tabletserver.Store{Dir: filepath.Join(h.Dir(), "tablet")}
			return tablet.Config{Dir: store.Dir, Logs: store.Logs()}
		},
		"shared storage": func(h *stavetest.Host) tablet.Config {
			return tablet.Config{Store: tablet.SharedStore{}, ShutdownFile: filepath.Join(h.Dir(), "shutdown")}
		},
	}
	for name, configure := range configs {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { stopInTurn(t, configure) })
		})
	}
}

func stopInTurn(t *testing.T, configure func(*stavetest.Host) tablet.Config) {
	started := make(chan struct{}, 3)
	c := stavetest.NewEmbeddedCluster(t, 3, func(ctx context.Context, h *stavetest.Host) error {
		node, err := stave.Start(ctx, h.NodeConfig())
		if err != nil {
			return err
		}
		defer node.Close()

		cfg := configure(h)
		cfg.ID = catalog.ServerID(h.Index())
		cfg.Addr = h.Name() + ":80"
		ts, err := tablet.Start(ctx, node.Client(), cfg)
		if err != nil {
			return err
		}
		started <- struct{}{}
		<-ctx.Done()
		return ts.Close()
	})

	// The last process stops at once, or after its lease has lapsed.
	for _, delay := range []time.Duration{0, 15 * time.Second, 0} {
		start := time.Now()
		for range 3 {
			<-started
		}
		if took := time.Since(start); took > 3*time.Second {
			t.Errorf("the start took %s", took)
		}

		for i, id := range c.IDs() {
			if i == 2 {
				time.Sleep(delay)
			}
			start := time.Now()
			c.Stop(id)
			if took := time.Since(start); took > 3*time.Second {
				t.Errorf("stopping %s took %s", id, took)
			}
		}

		for _, id := range c.IDs() {
			moveFiles(t, filepath.Join(c.Dir(id), "tablet"))
			c.Restart(id)
		}
	}
}

// moveFiles gives the files of a directory new identities, so that their locks prove nothing, as after a reboot.
func moveFiles(t *testing.T, dir string) {
	if _, err := os.Stat(dir); err != nil {
		return
	}
	old := filepath.Join(t.TempDir(), "old")
	if err := os.Rename(dir, old); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(dir, os.DirFS(old)); err != nil {
		t.Fatal(err)
	}
}

// After an interruption, the old node no longer has a server by which a caller could find it.
func TestReplaceMachine_WaitsForRowsOfNewNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		time.Sleep(time.Second)

		c.Wipe("n2")
		c.AddHost("n4", c.program)
		var report strings.Builder
		a := admin.New(c.Client())
		c.check(a.ReplaceMachine(c.within(time.Minute), machine(2), machine(4)))

		a.Progress = func(line string) { report.WriteString(line) }
		c.check(a.ReplaceMachine(c.within(time.Minute), admin.Machine{Node: "n2"}, admin.Machine{Node: "n4"}))
		if !strings.Contains(report.String(), "tablet server 4 is running, and has all of its rows") {
			t.Errorf("the report is %q, want it to confirm the rows of tablet server 4", &report)
		}

		mistyped := admin.Machine{Server: machine(7).Server}
		expectError(t, a.ReplaceMachine(c.within(time.Minute), mistyped, mistyped), "tablet server 7 is not registered")
		rows.Check()
	})
}

func TestReplaceMachine_AcceptsAbandonedServer(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rows := c.startRows()
		time.Sleep(time.Second)
		c.Wipe("n2")

		a := admin.New(c.Client())
		_, err := a.Recover(c.within(10*time.Second), admin.Recovery{Lost: []catalog.ServerID{2}})
		expectError(t, err, "start the replacements")

		expectError(t, a.ReplaceMachine(c.within(5*time.Second), machine(2), machine(2)), "add n2=n2:7601")
		c.Restart("n2")
		c.check(a.ReplaceMachine(c.within(time.Minute), machine(2), machine(2)))
		c.expectMachines(1, 2, 3)
		rows.Check()
	})
}
