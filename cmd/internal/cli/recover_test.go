package cli

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

func wantText(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

// All nodes are reverted to images of different instants, so that the two older ones are rejected. The test then
// follows the advice of the errors.
func TestRecover_NodesRevertedToDifferentInstants(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var awaitRestore atomic.Bool
		c := stavetest.NewEmbeddedCluster(t, 3, func(ctx context.Context, h *stavetest.Host) error {
			cfg := h.NodeConfig()
			cfg.AwaitRestore = awaitRestore.Load()
			server, err := stave.Start(ctx, cfg)
			if err != nil {
				return err
			}
			defer server.Close()

			select {
			case <-server.Done():
				return server.Err()
			case <-ctx.Done():
				return nil
			}
		})
		r := runner{endpoints: c.Endpoints(), dial: c.Dial, defaultTimeouts: true}
		nodeDir := func(id string) string { return filepath.Join(c.Dir(id), "node") }
		r.must(t, "tablet", "register", "1", "--listener", "10.0.0.1:9123", "--ttl", "5m")

		images := t.TempDir()
		for _, id := range c.IDs() {
			r.must(t, "kv", "put", "image", id)
			time.Sleep(15 * time.Second)
			c.Stop(id)
			testkit.NoError(t, os.CopyFS(filepath.Join(images, id), os.DirFS(nodeDir(id))))
			c.Restart(id)
			time.Sleep(15 * time.Second)
		}
		for _, id := range c.IDs() {
			c.Crash(id)
		}
		for _, id := range c.IDs() {
			testkit.NoError(t, os.RemoveAll(nodeDir(id)))
			testkit.NoError(t, os.CopyFS(nodeDir(id), os.DirFS(filepath.Join(images, id))))
		}

		c.Restart("n3")
		for _, id := range []string{"n1", "n2", "n1"} { // the second start of n1 finds its directory retired
			c.Restart(id)
			err := c.AwaitExit(id)
			if err == nil {
				t.Fatalf("%s stopped without an error", id)
			}
			wantText(t, err.Error(), "older copy", "stave replace "+id, "stave recover")
		}

		memberCommands := [][]string{
			{"replace", "n1", "--wait", "1m"},
			{"cluster", "remove", "n1"},
			{"replace", "n1", "--server", "1", "--wait", "1m"},
		}
		wantHints := func() {
			t.Helper()
			for _, args := range memberCommands {
				r.fails(t, command.ExitUnavailable, []string{"stave recover"}, args...)
			}
		}
		wantHints()
		planWithSurvivor := r.must(t, "recover", "--dry-run")
		c.Stop("n3")
		wantHints()
		planWithoutNodes := r.run(t.Context(), "recover", "--dry-run").out
		for _, plan := range []string{planWithSurvivor, planWithoutNodes} {
			wantText(t, plan, "even if it no longer starts", "stave recover DIR", "--await-restore", "AdoptFrom")
		}

		args := []string{"recover", "--lost", "1", "--allow-empty", "-o", "json"}
		for _, id := range c.IDs() {
			old := nodeDir(id) + ".old"
			testkit.NoError(t, os.Rename(nodeDir(id), old))
			args = append(args, old)
		}
		offline := decode[recoveryReport](t, r.must(t, append(args, "--dry-run")...))

		awaitRestore.Store(true)
		for _, id := range c.IDs() {
			c.Restart(id)
		}
		done := decode[recoveryReport](t, r.must(t, append(args, "--yes")...))
		if done.Source != nodeDir("n3")+".old" || done.AdoptFrom == "" || done.AdoptFrom != offline.AdoptFrom {
			t.Errorf("the report is %+v, want the directory of n3 and the Raft group of the dry run, %+v", done, offline)
		}

		wantText(t, r.must(t, "kv", "get", "image"), "n3")
		r.must(t, "kv", "put", "image", "recovered")
	})
}
