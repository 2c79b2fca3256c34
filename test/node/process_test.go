package node

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/tablet"
)

// A node keeps working after its host changes the working directory, and uses neither the temporary
// directory nor the default logger.
func TestStart_IgnoresProcessState(t *testing.T) {
	testkit.Slow(t)
	home := t.TempDir()
	elsewhere := t.TempDir()
	t.Chdir(home)
	t.Setenv("TMPDIR", filepath.Join(home, "missing"))
	var logged bytes.Buffer
	defer slog.SetDefault(slog.Default())

	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug})))
	synctest.Test(t, func(t *testing.T) {
		ca := certs.Issue{Dir: "certs", ValidFor: 1000 * time.Hour, Overwrite: true}
		testkit.Must(0, ca.CA())(t)
		credentials := testkit.Must(certs.Open(certs.InDir(testkit.Must(ca.Node("n1", []string{"n1"}))(t))))(t)
		s := start(t, stave.Config{
			Dir: "data", TLS: credentials, Backup: stave.BackupConfig{Dir: "backups"}, SnapshotThreshold: 1,
		})

		ts := testkit.Must(tablet.Start(t.Context(), s.Client(),
			tablet.Config{Addr: "h:1", Store: tablet.SharedStore{}, TTL: time.Minute}))(t)
		testkit.Must(0, os.Chdir(elsewhere))(t) //nolint:usetesting // t.Chdir above restores the directory

		testkit.Must(s.Client().Put(t.Context(), "k", nil))(t)
		time.Sleep(10 * time.Minute)
		testkit.Must(s.Client().Put(t.Context(), "k", nil))(t)
		testkit.Must(credentials.Refresh())(t)
		if health := s.Node().Status().Health; len(health) > 0 {
			t.Errorf("health issues = %v, want none", health)
		}

		testkit.Must(0, s.Close())(t)
		<-ts.Done()
	})

	if files := testkit.Must(os.ReadDir(filepath.Join(home, "backups")))(t); len(files) != 1 {
		t.Errorf("backup files = %v, want 1", files)
	}
	if files := testkit.Must(os.ReadDir(elsewhere))(t); len(files) > 0 || logged.Len() > 0 {
		t.Errorf("the new working directory has files %v and the default logger received %q, want neither", files, &logged)
	}
}

// Relative paths mean what they mean to the operating system, also if the working directory was
// entered through a link that is later replaced.
func TestStart_LinkedWorkingDirectory(t *testing.T) {
	testkit.Slow(t)
	root := t.TempDir()
	release := filepath.Join(root, "releases", "1")
	current := filepath.Join(root, "current")
	testkit.Must(0, os.MkdirAll(release, 0o700))(t)
	testkit.Must(0, os.Symlink(release, current))(t)
	t.Chdir(current)
	synctest.Test(t, func(t *testing.T) {
		ca := certs.Issue{Dir: "../certs", ValidFor: 1000 * time.Hour, Overwrite: true}
		testkit.Must(0, ca.CA())(t)
		credentials := testkit.Must(certs.Open(certs.InDir(testkit.Must(ca.Node("n1", []string{"n1"}))(t))))(t)
		s := start(t, stave.Config{
			Dir: "../data", TLS: credentials, Backup: stave.BackupConfig{Dir: "backups"}, SnapshotThreshold: 1,
		})
		testkit.Must(0, os.Remove(current))(t)
		testkit.Must(s.Client().Put(t.Context(), "k", nil))(t)
		time.Sleep(10 * time.Minute)
		testkit.Must(credentials.Refresh())(t)
		testkit.Must(0, s.Close())(t)
	})

	for _, dir := range []string{"../data", "backups"} {
		if len(testkit.Must(os.ReadDir(dir))(t)) == 0 {
			t.Errorf("%s is empty", dir)
		}
	}
}

// Calls, long-running or new, report why the node stopped.
func TestServer_ClientReportsWhyNodeStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		dir := filepath.Join(t.TempDir(), "data")
		s := testkit.Must(stave.Start(ctx, stave.Config{Dir: dir}))(t)
		defer s.Close()

		c := s.Client()
		cfg := tablet.Config{Addr: "h:1", Store: tablet.SharedStore{}}
		running := testkit.Must(tablet.Start(ctx, c, cfg))(t)
		session := testkit.Must(c.OpenSession(ctx, time.Minute))(t)
		lock := testkit.Must(session.Lock(ctx, "a"))(t)
		cache := testkit.Must(c.OpenCache(ctx, ""))(t)
		testkit.Must(0, os.RemoveAll(dir))(t)
		<-s.Done()
		<-running.Done()

		errs := map[string]error{"Server.Err": running.Err(), "Session.Err": session.Err(), "Unlock": lock.Unlock(ctx)}
		_, errs["tablet.Start"] = tablet.Start(ctx, c, cfg)
		_, errs["Put"] = c.Put(ctx, "k", nil)
		_, _, errs["Get"] = c.Get(ctx, "k")
		_, _, errs["KeyValues"] = c.KeyValues(ctx, "")
		_, errs["Watch"] = c.Watch(ctx, client.WatchOptions{})
		_, errs["OpenRouter"] = c.OpenRouter(ctx, "a.b")
		_, errs["OpenSession"] = c.OpenSession(ctx, time.Minute)
		_, errs["Cache.Get"] = cache.Get("k")
		for call, err := range errs {
			if !errors.Is(err, client.ErrClosed) || !errors.Is(err, raftnode.ErrDirGone) {
				t.Errorf("%s: error = %v, want ErrClosed and ErrDirGone", call, err)
			}
		}
	})
}
