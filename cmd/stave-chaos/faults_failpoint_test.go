package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/consensus/failpoint"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// small configures nodes to take snapshots, remove snapshots and compact their logs frequently.
var small = cluster.Config{SnapshotThreshold: 40, SnapshotInterval: 20 * time.Millisecond}

// Each failpoint is reached in one of four situations: on the first start of a data directory,
// under load, when a directory with snapshots is reopened, or on a lagging follower.
var (
	firstStart = []string{
		failpoint.IdentityWritten, failpoint.IdentityDone, failpoint.BootstrapBegin, failpoint.BootstrapDone,
		failpoint.StableBegin, failpoint.StableWritten, failpoint.StableDone, failpoint.SegmentWritten,
		failpoint.MetaBegin, failpoint.MetaDone,
	}
	underLoad = []string{
		failpoint.AppendBegin, failpoint.AppendDone, failpoint.DeleteBegin, failpoint.DeleteDone,
		failpoint.MetaBegin, failpoint.MetaDone,
		failpoint.SegmentWritten, failpoint.SnapshotCreated, failpoint.SnapshotSum, failpoint.SnapshotWritten,
		failpoint.SnapshotDone,
		failpoint.SnapshotReap, failpoint.StableBegin, failpoint.StableWritten, failpoint.StableDone,
	}
	openAgain = []string{failpoint.RestoreBegin, failpoint.RestoreDone, failpoint.SnapshotAside}
	lagging   = []string{
		failpoint.RestoreDone, failpoint.EmptyBegin, failpoint.EmptyDone, failpoint.SnapshotWritten,
	}
)

// arm configures a node to kill itself the nth time that it reaches the given failpoint. The
// setting takes effect when the node next starts.
func (p *processes) arm(id, step string, nth int) {
	p.env[id] = fmt.Sprintf("STAVE_FAILPOINT=%s:%d", step, nth)
}

// awaitCrash waits until an armed node has killed itself.
func (p *processes) awaitCrash(id string) {
	p.t.Helper()
	if how := p.exit(id); how != "signal: killed" {
		p.t.Fatalf("%s exited with %s, want signal: killed", id, how)
	}
	delete(p.env, id)
}

func TestFaults_Failpoints_AllCovered(t *testing.T) {
	all := slices.Concat(firstStart, underLoad, openAgain, lagging)
	for _, name := range failpoint.Names() {
		if !slices.Contains(all, name) {
			t.Errorf("no test covers failpoint %s", name)
		}
	}
}

// A single node keeps every acknowledged write if it is killed at any step of bootstrapping,
// writing, taking or removing a snapshot, or reopening its directory.
func TestFaults_Failpoints_SingleNode(t *testing.T) {
	long(t)
	program := build(t, "stave_failpoints")
	rnd := seeded(t)
	cfg := small
	cfg.Nodes = 1
	run := func(name, phase string, prepare func(c *processes, l *load), nth int) {
		t.Run(phase+"/"+name, func(t *testing.T) {
			c := newProcesses(t, program, cfg)
			l := &load{size: 40 << 10}
			cl := c.client()
			l.run(cl, 3)
			defer l.stop()

			if prepare != nil {
				testkit.NoError(t, c.Start("n1"))
				prepare(c, l)
			}

			c.arm("n1", name, nth)
			testkit.NoError(t, c.Start("n1"))
			c.awaitCrash("n1")
			c.open()
			l.await(t, 20)
			l.stop()
			l.verify(t, cl)
		})
	}

	for _, name := range firstStart {
		run(name, "first start", nil, 1)
	}

	written := func(c *processes, l *load) {
		l.await(c.t, 120)
		testkit.AwaitState(c.t, "two snapshots", func() (bool, string) {
			files := c.stateFiles("n1")
			return len(files) >= 2, fmt.Sprint(files)
		})
		testkit.NoError(t, c.Kill("n1"))
	}

	for _, name := range underLoad {
		nth := 1 + rnd.IntN(3)
		if name == failpoint.StableBegin || name == failpoint.StableDone || name == failpoint.SegmentWritten {
			nth = 1
		}
		run(name, "under load", written, nth)
	}

	for _, name := range openAgain {
		run(name, "reopen", func(c *processes, l *load) {
			written(c, l)
			if name == failpoint.SnapshotAside { // this failpoint is reached only if the newest snapshot is unreadable
				testkit.NoError(t, os.Truncate(slices.MaxFunc(c.stateFiles("n1"), func(a, b string) int {
					return indexOf(a) - indexOf(b)
				}), 10))
			}
		}, 1)
	}
}

// stateFiles returns the files of a node's complete snapshots.
func (p *processes) stateFiles(id string) []string {
	list, err := filepath.Glob(filepath.Join(p.SnapshotDir(id), "*[0-9]", "state.bin"))
	testkit.NoError(p.t, err)
	return list
}

func indexOf(stateFile string) int {
	var term, index int
	_, _ = fmt.Sscanf(filepath.Base(filepath.Dir(stateFile)), "%d-%d-", &term, &index)
	return index
}

// A follower that is killed at any step of installing a snapshot catches up after it restarts.
func TestFaults_Failpoints_Lagging(t *testing.T) {
	long(t)
	program := build(t, "stave_failpoints")
	cfg := small
	for _, name := range lagging {
		t.Run(name, func(t *testing.T) {
			c := newProcesses(t, program, cfg)
			c.open()
			l := &load{size: 1 << 10}
			l.run(c.client(), 4)
			defer l.stop()

			l.await(t, 30)
			one, err := c.Select(t.Context(), "follower")
			testkit.NoError(t, err)
			id := one[0]
			testkit.NoError(t, c.Kill(id))
			l.await(t, 400)
			c.arm(id, name, 1)
			testkit.NoError(t, c.Start(id))
			c.awaitCrash(id)
			c.open(id)
			l.await(t, 20)
			l.stop()
			l.verify(t, c.client(id))
		})
	}
}
