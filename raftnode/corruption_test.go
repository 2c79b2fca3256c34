package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// snapshotDirs returns a node's snapshot directories, newest first.
func snapshotDirs(t *testing.T, cfg Config) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(cfg.Dir, "snapshots", "snapshots", "*-*-*"))
	if err != nil {
		t.Fatal(err)
	}

	slices.SortFunc(found, func(a, b string) int {
		var x, y [3]uint64
		for path, v := range map[string]*[3]uint64{a: &x, b: &y} {
			if _, err := fmt.Sscanf(filepath.Base(path), "%d-%d-%d", &v[0], &v[1], &v[2]); err != nil {
				t.Fatal(err)
			}
		}
		return slices.Compare(y[:], x[:])
	})
	return found
}

// withSnapshots makes a single node take two snapshots while retaining the log entries after the
// older one. It then stops the node and returns the node's state.
func withSnapshots(t *testing.T, c *cluster) *state.State {
	t.Helper()
	n := c.leader()
	for i := range 150 {
		c.propose(n, catalog.PutKV{Key: fmt.Sprint("k", i), Value: []byte("v")})
		time.Sleep(4 * time.Millisecond)
	}

	time.Sleep(time.Second)
	for !n.startedOnce() {
		time.Sleep(100 * time.Millisecond)
	}

	st := n.fsm.State()
	c.stop("n1")
	if got := len(snapshotDirs(t, c.config("n1"))); got != 2 {
		t.Fatalf("found %d snapshots, want 2", got)
	}
	return st
}

func flip(t *testing.T, path string) {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	data[len(data)/2] ^= 4
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

var corruptions = []struct {
	name string
	do   func(t *testing.T, dir string)
}{
	{"content flipped", func(t *testing.T, dir string) { flip(t, filepath.Join(dir, "state.bin")) }},
	{"content truncated", func(t *testing.T, dir string) { mustDo(t, os.Truncate(filepath.Join(dir, "state.bin"), 100)) }},
	{"content missing", func(t *testing.T, dir string) { mustDo(t, os.Remove(filepath.Join(dir, "state.bin"))) }},
	{"meta flipped", func(t *testing.T, dir string) { flip(t, filepath.Join(dir, "meta.json")) }},
	{"meta missing", func(t *testing.T, dir string) { mustDo(t, os.Remove(filepath.Join(dir, "meta.json"))) }},
	{"sum flipped", func(t *testing.T, dir string) { flip(t, filepath.Join(dir, "meta.sum")) }},
	{"sum missing", func(t *testing.T, dir string) { mustDo(t, os.Remove(filepath.Join(dir, "meta.sum"))) }},
}

// If the newest snapshot is corrupt and the log contains all entries after the older snapshot, the
// corrupt snapshot is quarantined. No data is lost, and a health issue is reported until an
// operator deletes the quarantined snapshot.
func TestOpen_CorruptSnapshotQuarantined(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, compacting)
		want := withSnapshots(t, c)
		whole := c.config("n1").Dir
		for i, d := range corruptions {
			cfg := c.config("n1")
			cfg.Dir = filepath.Join(c.dir, fmt.Sprint("copy", i))
			copyDir(t, whole, cfg.Dir)
			newest := snapshotDirs(t, cfg)[0]
			d.do(t, newest)
			n, err := Open(c.timeout(time.Minute), cfg)
			if err != nil {
				t.Errorf("%s: %v", d.name, err)
				continue
			}

			st, err := n.Read(c.timeout(time.Minute), Linearizable)
			if err != nil || st.Counts().Keys != want.Counts().Keys {
				t.Errorf("%s: got %d keys, want %d (error: %v)", d.name, st.Counts().Keys, want.Counts().Keys, err)
			}

			health := fmt.Sprint(n.Status().Health)
			if !strings.Contains(health, "DATA_DIRECTORY") || !strings.Contains(health, filepath.Base(newest)) {
				t.Errorf("%s: health issues = %s, want DATA_DIRECTORY for the newest snapshot", d.name, health)
			}

			mustDo(t, os.RemoveAll(filepath.Join(cfg.Dir, "snapshots", "damaged")))
			time.Sleep(2 * time.Second)
			if h := n.Status().Health; len(h) > 0 {
				t.Errorf("%s: health issues = %v after the directory was deleted, want none", d.name, h)
			}
			if !n.isReady() {
				t.Errorf("%s: node is not ready", d.name)
			}
			mustDo(t, n.Close())
		}
	})
}

// If the newest snapshot is corrupt and nothing can replace it, Open fails with an error that
// identifies the snapshot. This happens if both snapshots are corrupt, or if the log no longer
// contains all entries after the older snapshot.
func TestOpen_CorruptSnapshotRejected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, compacting)
		withSnapshots(t, c)
		whole := c.config("n1").Dir
		tests := []struct {
			name, want string
			do         func(t *testing.T, cfg Config, dirs []string)
		}{
			{"both", "is also corrupt", func(t *testing.T, _ Config, dirs []string) { corruptions[0].do(t, dirs[1]) }},
			{"no older", "there is no older snapshot", func(t *testing.T, _ Config, dirs []string) {
				mustDo(t, os.RemoveAll(dirs[1]))
			}},
			{"short log", "the log contains only", func(t *testing.T, cfg Config, _ []string) {
				s, err := raftlog.Open(raftlog.Config{Dir: filepath.Join(cfg.Dir, "raft"), Verify: fsm.VerifyEntry})
				mustDo(t, err)
				first, err := s.FirstIndex()
				mustDo(t, err)
				last, err := s.LastIndex()
				mustDo(t, err)
				mustDo(t, s.DeleteRange(first, last-5))
				mustDo(t, s.Close())
			}},
		}

		for i, tt := range tests {
			cfg := c.config("n1")
			cfg.Dir = filepath.Join(c.dir, fmt.Sprint("copy", i))
			copyDir(t, whole, cfg.Dir)
			dirs := snapshotDirs(t, cfg)
			corruptions[0].do(t, dirs[0])
			tt.do(t, cfg, dirs)
			n, err := Open(c.timeout(time.Minute), cfg)
			if err == nil {
				err = errors.Join(errors.New("opened"), n.Close())
			}
			if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), tt.want) ||
				!strings.Contains(err.Error(), filepath.Base(dirs[0])) {
				t.Errorf("%s: %v", tt.name, err)
			}
		}
	})
}

// A node that has a snapshot fails to open if any of the following was deleted: its log, the only
// segment after the snapshot, or its stable store.
func TestOpen_LogDeletedBehindSnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, compacting)
		withSnapshots(t, c)
		whole := c.config("n1").Dir
		for i, g := range []string{"wal/*.wal", "wal", "stable-?.db"} {
			cfg := c.config("n1")
			cfg.Dir = filepath.Join(c.dir, fmt.Sprint("copy", i))
			copyDir(t, whole, cfg.Dir)
			files, err := filepath.Glob(filepath.Join(cfg.Dir, "raft", g))
			if err != nil || len(files) == 0 {
				t.Fatalf("Glob(%s) matched %d files with error %v, want at least one file", g, len(files), err)
			}

			for _, f := range files {
				mustDo(t, os.RemoveAll(f))
			}

			n, err := Open(c.timeout(time.Minute), cfg)
			if err == nil {
				err = errors.Join(errors.New("opened"), n.Close())
			}
			if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "stave cluster remove n1") {
				t.Errorf("Open without %s = %v, want ErrCorrupt with the command to replace the node", g, err)
			}
		}
	})
}

// A node stops if its directory is removed or replaced while it is running. The other nodes keep
// working.
func TestNode_DirectoryRemoved(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		n := c.leader()
		c.propose(n, catalog.CreateDatabase{Name: "shop"})
		mustDo(t, os.Rename(n.cfg.Dir, n.cfg.Dir+".moved"))
		select {
		case <-n.Done():
		case <-time.After(5 * time.Second):
			t.Fatal("the node kept running after its directory was removed or replaced")
		}

		if err := n.Err(); !errors.Is(err, ErrDirGone) || !strings.Contains(err.Error(), n.cfg.Dir) {
			t.Errorf("node stopped with an unexpected error: %v", err)
		}

		c.propose(c.leaderExcept(n.cfg.ID), catalog.CreateDatabase{Name: "after"})
		mustDo(t, n.Close())
		delete(c.nodes, n.cfg.ID)
		mustDo(t, os.Rename(n.cfg.Dir+".moved", n.cfg.Dir))
		c.start(n.cfg.ID)
		c.caughtUp(c.nodes[n.cfg.ID], c.leaderExcept(n.cfg.ID))
		c.converge()
	})
}

// logBuffer collects the nodes' log output.
type logBuffer struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// A snapshot that is corrupted while the node is running is reported when a follower needs it, and
// is replaced by a new snapshot.
func TestNode_SnapshotCorruptedWhileRunning(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		var logged logBuffer
		c := newCluster(t, 3, func(cfg *Config) {
			compacting(cfg)
			cfg.Logger = slog.New(slog.NewTextHandler(&logged, nil))
		})
		n := c.leader()
		late := c.followers()[0].cfg.ID
		c.stop(late)
		c.writeKeys(n, "k", 200)
		time.Sleep(2 * time.Second)
		n = c.leader()
		newest := snapshotDirs(t, n.cfg)[0]
		flip(t, filepath.Join(newest, "state.bin"))
		c.start(late)
		deadline := time.Now().Add(20 * time.Second)
		for !strings.Contains(logged.String(), "snapshot is corrupt") ||
			!strings.Contains(logged.String(), filepath.Base(newest)) {
			if time.Now().After(deadline) {
				t.Fatal("the corruption was not reported")
			}
			time.Sleep(time.Millisecond)
		}

		c.writeKeys(n, "more", 30) // hashicorp/raft does not take a snapshot without new entries
		c.caughtUp(c.nodes[late], n)
		c.converge()
		if h := n.Status().Health; len(h) > 0 {
			t.Errorf("unexpected health issues: %v", h)
		}
	})
}

// Whatever happens to a file, a node that keeps running must be able to restart.
func TestNode_NoticesChangedFiles(t *testing.T) {
	testkit.Slow(t)
	for name, change := range map[string]func(path string, older []byte) error{
		"removed":     func(path string, _ []byte) error { return os.Remove(path) },
		"truncated":   func(path string, _ []byte) error { return os.Truncate(path, 0) },
		"overwritten": func(path string, older []byte) error { return os.WriteFile(path, older, 0o600) },
		"replaced": func(path string, older []byte) error {
			return errors.Join(os.WriteFile(path+".new", older, 0o600), os.Rename(path+".new", path))
		},
	} {
		for _, pattern := range []string{
			"*.json", "raft/*.db", "raft/wal/*", "snapshots/*/*/state.bin", "snapshots/*/*/meta.json", "snapshots/*/*/meta.sum",
		} {
			t.Run(name+" "+strings.ReplaceAll(pattern, "/", " "), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					c := newCluster(t, 1, compacting)
					n := c.leader()
					older := map[string][]byte{}
					files := func() []string {
						paths, _ := filepath.Glob(filepath.Join(n.cfg.Dir, pattern))
						return paths
					}

					for _, path := range files() {
						older[path], _ = os.ReadFile(path)
					}

					c.writeKeys(n, "before", 100)
					time.Sleep(3 * time.Second)
					if len(files()) == 0 || n.Err() != nil {
						t.Fatalf("the files are %v, and the node's error is %v", files(), n.Err())
					}

					for _, path := range files() {
						mustDo(t, change(path, older[path]))
					}

					time.Sleep(3 * time.Second)
					if errors.Is(n.Err(), ErrDirGone) {
						_ = n.Close() // it may fail to write to the changed file
						delete(c.nodes, n.cfg.ID)
						return
					}

					c.stop(n.cfg.ID)
					c.start(n.cfg.ID)
					if keys := c.leader().State().Counts().Keys; keys != 100 {
						t.Errorf("after a restart, the node has %d keys, want 100", keys)
					}
				})
			})
		}
	}
}

// Open rejects a directory that has lost its log, or has lost its term and vote. Otherwise, the
// node could be missing entries that it acknowledged, or could vote twice in a term.
func TestOpen_ForgottenTerm(t *testing.T) {
	for _, lost := range []string{"stable-?.db", "wal"} {
		t.Run(lost, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 1, nil)
				n := c.leader()
				c.propose(n, catalog.CreateDatabase{Name: "shop"})
				deadline := time.Now().Add(10 * time.Second)
				for !n.startedOnce() && time.Now().Before(deadline) {
					time.Sleep(10 * time.Millisecond)
				}

				c.stop("n1")
				cfg := c.config("n1")
				files, err := filepath.Glob(filepath.Join(cfg.Dir, "raft", lost))
				if err != nil || len(files) == 0 {
					t.Fatalf("Glob(%s) matched %d files with error %v, want at least one file", lost, len(files), err)
				}

				for _, f := range files {
					if err := os.RemoveAll(f); err != nil {
						t.Fatal(err)
					}
				}

				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				again, err := Open(ctx, cfg)
				if err == nil {
					err = errors.Join(errors.New("opened"), again.Close())
				}
				if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "stave cluster remove n1") {
					t.Errorf("Open without %s = %v, want ErrCorrupt with the command to replace the node", lost, err)
				}
			})
		})
	}
}

// A copy of a single node's directory contains every write acknowledged so far. The copy simulates
// what a kill at that moment would leave behind.
func TestNode_KilledAtAnyMoment(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, compacting)
		n := c.leader()
		dir := t.TempDir()
		const rounds = 12
		for i := range rounds {
			for k := range 15 {
				c.propose(n, catalog.PutKV{Key: fmt.Sprintf("%d-%d", i, k)})
				time.Sleep(7 * time.Millisecond)
			}
			synctest.Wait()
			copyDir(t, c.config("n1").Dir, filepath.Join(dir, fmt.Sprint(i)))
		}

		c.stop("n1")
		for i := range rounds {
			cfg := c.config("n1")
			cfg.Dir = filepath.Join(dir, fmt.Sprint(i))
			got, err := Open(c.timeout(time.Minute), cfg)
			if err != nil {
				t.Fatalf("directory copy %d: %v", i, err)
			}

			st, err := got.Read(c.timeout(time.Minute), Linearizable)
			if err != nil {
				t.Errorf("directory copy %d: %v", i, err)
			} else if keys := st.Counts().Keys; keys < (i+1)*15 {
				t.Errorf("copy %d has only %d of %d acknowledged keys", i, keys, (i+1)*15)
			}
			if err := got.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}

// A flipped byte anywhere in the directory never causes a panic or an incorrect value. The node
// fails to open, stops, or returns the data that was written. The only exception is corruption in
// the last raft-wal batch, which is indistinguishable from an interrupted write.
func TestOpen_FlippedByte(t *testing.T) {
	testkit.Slow(t)
	seed := testkit.Seed(t)
	inBubble(t, func(t *testing.T) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		c := newCluster(t, 1, compacting)
		n := c.leader()
		const keys = 60
		for i := range keys {
			c.propose(n, catalog.PutKV{Key: fmt.Sprint(i), Value: fmt.Append(nil, "value ", i)})
			time.Sleep(5 * time.Millisecond)
		}

		c.stop("n1")
		var files []string
		root := c.config("n1").Dir
		err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
			if info, _ := d.Info(); err == nil && !d.IsDir() && info.Size() > 0 {
				files = append(files, path)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}

		for i := range 40 {
			path := files[rnd.IntN(len(files))]
			flipped(t, c, path, keys, filepath.Join(c.dir, fmt.Sprint("flip", i)), rnd)
		}
	})
}

func flipped(t *testing.T, c *cluster, path string, keys int, dir string, rnd *rand.Rand) {
	t.Helper()
	cfg := c.config("n1")
	rel, err := filepath.Rel(cfg.Dir, path)
	if err != nil {
		t.Fatal(err)
	}

	copyDir(t, cfg.Dir, dir)
	cfg.Dir = dir
	data, err := os.ReadFile(filepath.Join(dir, rel))
	if err != nil {
		t.Fatal(err)
	}

	at := rnd.IntN(min(len(data), 64<<10)) // the rest of a large file is mostly empty
	data[at] ^= 1 << rnd.IntN(8)
	if err := os.WriteFile(filepath.Join(dir, rel), data, 0o600); err != nil {
		t.Fatal(err)
	}

	n, err := Open(c.timeout(time.Minute), cfg)
	if err != nil {
		return
	}

	st, err := n.Read(c.timeout(5*time.Second), Linearizable)
	if err == nil {
		if got := st.Counts().Keys; got < keys-1 {
			t.Errorf("%s, byte %d flipped: only %d of %d keys remain", rel, at, got, keys)
		}
		for kv := range st.KeyValues("") {
			if want := "value " + kv.Key; string(kv.Value) != want {
				t.Errorf("%s, byte %d flipped: key %s has the wrong value %q", rel, at, kv.Key, kv.Value)
			}
		}
	}
	_ = n.Close()
}
