package consensus

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// newDiskCluster gives every replica a disk that can hang.
func newDiskCluster(t *testing.T, size int, tune func(*Config)) (*cluster, map[string]*testdisk.Disk) {
	disks := map[string]*testdisk.Disk{}
	for i := range size {
		disks[fmt.Sprintf("n%d", i+1)] = &testdisk.Disk{}
	}
	return newCluster(t, size, func(cfg *Config) {
		cfg.Faults = disks[cfg.ID]
		if tune != nil {
			tune(cfg)
		}
	}), disks
}

// Open and Close return in time if the disk hangs during Raft startup.
func TestReplica_CloseWhileOpeningOnHangingDisk(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		disk := &testdisk.Disk{}
		disk.Affect(raftlog.OpAppend, raftlog.OpDelete, raftlog.OpSet) // the stores open, but Raft cannot start
		repair := disk.Hang()
		cfg := c.config("n9", "n9")
		cfg.InitialCluster = map[string]string{"n9": "n9:7001"}
		cfg.Faults = disk
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		began := time.Now()
		time.AfterFunc(15*time.Second, repair) // let the bubble exit
		if err := New(cfg).Open(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Open() = %v, want context.DeadlineExceeded", err)
		}
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("closing took %s, want at most 10s", took)
		}

		repair()
		synctest.Wait() // the replica is still writing to the directory
	})
}

// A few large entries trigger a snapshot, even though their count is far below the threshold.
func TestReplica_SnapshotByBytes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) {
			cfg.Snapshots = SnapshotPolicy{Threshold: 10_000, Bytes: 1 << 20, Interval: 50 * time.Millisecond}
		})
		l := c.leader()
		c.write(l, strings.Repeat("a", 100_000), 5)
		time.Sleep(time.Second)
		if end, _ := l.snaps.Newest(); end != 0 {
			t.Errorf("500 KB of entries triggered a snapshot at index %d, want no snapshot yet", end)
		}
		c.write(l, strings.Repeat("b", 100_000), 10)
		c.until("a snapshot is taken", func() bool {
			end, _ := l.snaps.Newest()
			return end > 0
		})
	})
}

// A node takes snapshots even if it always restarts before a full snapshot interval has elapsed.
// Otherwise, its log and its startup time would grow without limit.
func TestReplica_SnapshotBetweenCrashes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const interval = 10 * time.Second
		c := newCluster(t, 1, func(cfg *Config) { cfg.Snapshots = SnapshotPolicy{Threshold: 10, Interval: interval} })
		for range 5 {
			c.write(c.leader(), "a", 10)
			time.Sleep(interval / 2)
			if end, _ := c.replicas["n1"].snaps.Newest(); end > 0 {
				return
			}
			c.stop("n1")
			c.start("n1", "n1")()
		}
		t.Error("no snapshot was taken in five runs")
	})
}

// If the disk fails or hangs while a replica is opening, Open returns the disk error or the
// context's cause. hashicorp/raft writes its term at startup, and that write blocks until the
// stores are closed.
func TestReplica_OpenOnFailingDisk(t *testing.T) {
	for name, want := range map[string]error{"broken": syscall.EIO, "hanging": context.DeadlineExceeded} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, nil)
				l := c.leader()
				if err := propose(l, "first", time.Second); err != nil {
					t.Fatal(err)
				}

				c.stop("n1")
				cfg := c.config("n1", "n1")
				disk := &testdisk.Disk{}
				cfg.Faults = disk
				if name == "hanging" {
					repair := disk.Hang()
					defer repair()
				} else {
					disk.Fail(syscall.EIO)
				}

				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()

				hangs := time.AfterFunc(time.Minute, func() { panic("Open did not return") }) // otherwise a failing test would hang
				err := New(cfg).Open(ctx)
				hangs.Stop()
				if !errors.Is(err, want) {
					t.Errorf("Open() = %v, want %v", err, want)
				}
			})
		})
	}
}

// For every kind of directory corruption, the error explains how to give the node a new directory.
func TestReplica_CorruptDirectoryErrorExplainsRecovery(t *testing.T) {
	for name, corrupt := range map[string]func(dir string) error{
		"identity empty":   func(dir string) error { return os.WriteFile(filepath.Join(dir, identityFile), nil, 0o600) },
		"identity missing": func(dir string) error { return os.Remove(filepath.Join(dir, identityFile)) },
		"log missing":      func(dir string) error { return os.RemoveAll(filepath.Join(dir, logDir)) },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, nil)
				c.stop("n1") // stop immediately, although the node may already have voted
				cfg := c.config("n1", "n1")
				if err := corrupt(cfg.Dir); err != nil {
					t.Fatal(err)
				}
				err := New(cfg).Open(t.Context())
				if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "stave replace n1") {
					t.Errorf("Open() = %v, want ErrCorrupt with the command to replace the node", err)
				}
			})
		})
	}
}

func TestReplica_ReportsRepairedStableStore(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		c.write(c.leader(), "a", 1)
		c.stop("n1")
		testkit.NoError(t, os.WriteFile(filepath.Join(c.dir, "n1", logDir, raftlog.StableFiles[0]), []byte("garbage"), 0o600))

		for _, want := range []bool{true, false} {
			c.start("n1", "n1")()
			if got := reportsDirectory(c.leader()); got != want {
				t.Errorf("the directory is reported: %t, want %t", got, want)
			}
			c.stop("n1")
		}
	})
}
