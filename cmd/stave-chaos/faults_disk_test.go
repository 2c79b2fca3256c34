package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// ownDisks skips the test if nodes cannot be given their own file systems.
func ownDisks(t *testing.T) {
	t.Helper()
	if err := cluster.CanLosePower(); err != nil {
		t.Skip(err)
	}
}

// Every acknowledged write survives a power loss of one node or of all three, whenever it occurs.
// The test does not cover a disk that keeps flushed data in a volatile cache.
func TestFaults_PowerLoss(t *testing.T) {
	long(t)
	ownDisks(t)
	rnd := seeded(t)
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			cfg := small
			cfg.Nodes = size
			cfg.OwnDisks = 96
			c := newProcesses(t, "", cfg)
			cl := c.client()
			l := &load{size: 300}
			l.run(cl, 8)
			defer l.stop()

			for range rounds(t, 10) {
				c.open()
				l.await(t, 20)
				time.Sleep(time.Duration(rnd.IntN(700)) * time.Millisecond)
				testkit.NoError(t, c.PowerLoss(c.Nodes()...))
			}

			c.open()
			l.await(t, 20)
			l.stop()
			l.verify(t, cl)
			for _, id := range c.Nodes() {
				l.verify(t, c.client(id))
			}
		})
	}
}

// A leader whose disk hangs is replaced within 6 s. A leader whose disk is full is replaced as soon
// as its log needs space. The old leader cannot lead again until its disk recovers. After the disk
// recovers, the node catches up as a follower within 10 s.
func TestFaults_LeaderDiskFailure(t *testing.T) {
	long(t)
	ownDisks(t)
	for _, fault := range []string{"hang", "full"} {
		t.Run(fault, func(t *testing.T) {
			cfg := ownDefaults
			cfg.OwnDisks = 512 // the load must not fill the healthy disks, even on a fast machine
			c := newProcesses(t, "", cfg)
			c.open()
			l := &load{size: 2 << 10}
			l.run(c.client(), 8)
			defer l.stop()

			l.await(t, 100)
			lead := c.awaitLeader("")
			var cure func() error
			if fault == "hang" {
				testkit.NoError(t, c.Disk(testdisk.Frozen, lead))
				cure = func() error { return c.Disk(testdisk.Healthy, lead) }
			} else {
				ballast := fillDisk(t, filepath.Dir(c.LogDir(lead)))
				cure = func() error { return os.Remove(ballast) }
			}

			start := time.Now()
			other := c.awaitLeader(lead)
			took := time.Since(start)
			if fault == "hang" && took > 6*time.Second {
				t.Errorf("electing a new leader took too long: %s", took)
			}

			l.await(t, 50)
			// follower returns the status of the faulty node, which must not be the leader.
			follower := func() cluster.Status {
				st, _ := c.Status(t.Context(), lead) // a node that does not respond is not the leader
				if st.Role == "leader" {
					t.Fatal("the node with the faulty disk is the leader, want a follower")
				}
				return st
			}

			for faulty := time.Now(); time.Since(faulty) < 10*time.Second; time.Sleep(50 * time.Millisecond) {
				follower()
			}

			testkit.NoError(t, cure())
			cured := time.Now()
			testkit.AwaitState(t, "faulty node to catch up", func() (bool, string) {
				st := follower()
				now, err := c.Status(t.Context(), other)
				return err == nil && st.Ready && st.Revision+500 >= now.Revision,
					fmt.Sprintf("faulty node: %+v; other node: %+v; error: %v", st, now, err)
			})

			back := time.Since(cured)
			if back > 10*time.Second {
				t.Errorf("recovery took too long: %s", back)
			}

			t.Logf("new leader after %s, recovered after %s, longest write gap %s", took, back, l.gap(start))
			l.await(t, 50)
			l.stop()
			l.verify(t, c.client(lead))
			testkit.NoError(t, c.AwaitEqual(t.Context(), 10*time.Second))
		})
	}
}

// A node that was killed while a snapshot was filling its disk can restart.
func TestFaults_StartOnFullDisk(t *testing.T) {
	testkit.Slow(t)
	ownDisks(t)
	cfg := ownDefaults
	cfg.Nodes = 1
	cfg.OwnDisks = 64
	c := newProcesses(t, "", cfg)
	c.open()
	testkit.NoError(t, c.Kill("n1"))
	unfinished := filepath.Join(c.SnapshotDir("n1"), "2-10-1.tmp")
	testkit.NoError(t, os.Mkdir(unfinished, 0o700))
	fillDisk(t, unfinished)
	c.open()
}

// fillDisk fills a file system with a single file and returns the file name.
func fillDisk(t *testing.T, dir string) string {
	t.Helper()
	f, err := os.Create(filepath.Join(dir, "ballast"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close() // the disk is full

	for _, block := range []int{1 << 20, 4 << 10, 1} {
		for buf := make([]byte, block); err == nil; {
			_, err = f.Write(buf)
		}
		err = nil
	}
	return f.Name()
}
