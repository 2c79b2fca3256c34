package stavetest_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/stavetest"
)

func put(t *testing.T, c *client.Client, key string) error {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	_, err := c.Put(ctx, key, nil)
	return err
}

func TestCluster_Isolate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := stavetest.NewCluster(t, 3)
		c := cl.Client()
		old := cl.Leader()
		cl.Isolate(old)
		if leader := cl.Leader(); leader == old || len(cl.Followers()) != 1 {
			t.Errorf("leader is %s and followers are %v after %s was isolated, want a new leader and 1 follower", leader,
				cl.Followers(), old)
		}

		if err := errors.Join(put(t, c, "a"), put(t, cl.Client(), "b")); err != nil {
			t.Errorf("write to the majority partition failed: %v", err)
		}
		if put(t, cl.Server(old).Client(), "c") == nil {
			t.Error("the isolated node accepted a write")
		}

		cl.IsolateClient(c)
		if put(t, c, "d") == nil {
			t.Error("a write from an isolated client succeeded, want an error")
		}

		cl.Heal()
		cl.WaitReady()
		if _, ok := cl.Server(old).Node().State().KeyValue("b"); !ok || put(t, c, "e") != nil {
			t.Error("the cluster did not recover")
		}
	})
}

func TestCluster_RestartKeepsData(t *testing.T) {
	for _, size := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			cl := stavetest.NewCluster(t, size)
			c := cl.Client()
			if err := put(t, c, "k"); err != nil {
				t.Fatal(err)
			}

			for _, id := range cl.IDs() {
				cl.Stop(id)
			}

			if err := put(t, c, "lost"); !errors.Is(err, catalog.ErrUnavailable) || cl.Server("n1") != nil {
				t.Errorf("write to a stopped cluster: error = %v, want UNAVAILABLE", err)
			}

			for _, id := range cl.IDs() {
				cl.Restart(id)
			}

			if _, _, err := c.KeyValue(t.Context(), "k"); err != nil {
				t.Errorf("read from a cluster of %d nodes failed: %v", size, err)
			}
		})
	}
}

func TestCluster_CrashKeepsCustomDir(t *testing.T) {
	for name, newDir := range map[string]func(*testing.T) string{
		"trailing slash": func(t *testing.T) string { return t.TempDir() + "/n1/" },
		"symbolic link": func(t *testing.T) string {
			link := filepath.Join(t.TempDir(), "n1")
			if err := os.Symlink(t.TempDir(), link); err != nil {
				t.Fatal(err)
			}
			return link
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := newDir(t)
				cl := stavetest.NewCluster(t, 1, func(cfg *stave.Config) { cfg.Dir = dir })
				if err := put(t, cl.Client(), "k"); err != nil {
					t.Fatal(err)
				}

				cl.Crash("n1")
				cl.Restart("n1")
				if _, _, err := cl.Client().KeyValue(t.Context(), "k"); err != nil || cl.Dir("n1") != dir {
					t.Errorf("read in %s: %v; want the key in %s", cl.Dir("n1"), err, dir)
				}
			})
		})
	}
}

// In virtual time, only timers advance the clock, so the result does not depend on the machine's
// speed.
func TestCluster_SingleNodeWaitsForNoTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		if err := put(t, stavetest.NewCluster(t, 1).Client(), "k"); err != nil || time.Since(start) > 30*time.Millisecond {
			t.Errorf("first write took %s and returned %v, want success within 30ms", time.Since(start), err)
		}
	})
}

func BenchmarkNewCluster(b *testing.B) {
	for b.Loop() {
		stavetest.NewCluster(b, 1)
	}
}
