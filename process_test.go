package stave_test

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/tablet"
)

// A node keeps working after its host changes the working directory, and uses neither the temporary
// directory nor the default logger.
func TestStart_IgnoresProcessState(t *testing.T) {
	home, elsewhere := t.TempDir(), t.TempDir()
	t.Chdir(home)
	t.Setenv("TMPDIR", filepath.Join(home, "missing"))
	var logged bytes.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug})))
	synctest.Test(t, func(t *testing.T) {
		ca := certs.Issue{Dir: "certs", ValidFor: 1000 * time.Hour, Overwrite: true}
		must(0, ca.CA())(t)
		credentials := must(certs.Open(certs.InDir(must(ca.Node("n1", []string{"n1"}))(t))))(t)
		s := start(t, stave.Config{
			Dir: "data", TLS: credentials, Backup: stave.BackupConfig{Dir: "backups"}, SnapshotThreshold: 1,
		})
		ts := must(tablet.Start(t.Context(), s.Client(),
			tablet.Config{Addr: "h:1", Store: tablet.SharedStore{}, TTL: time.Minute}))(t)
		must(0, os.Chdir(elsewhere))(t) //nolint:usetesting // t.Chdir above restores the directory

		must(s.Client().Put(t.Context(), "k", nil))(t)
		time.Sleep(10 * time.Minute)
		must(s.Client().Put(t.Context(), "k", nil))(t)
		must(credentials.Refresh())(t)
		if health := s.Node().Status().Health; len(health) > 0 {
			t.Errorf("health issues = %v, want none", health)
		}
		must(0, s.Close())(t)
		<-ts.Done()
	})
	if files := must(os.ReadDir(filepath.Join(home, "backups")))(t); len(files) != 1 {
		t.Errorf("backup files = %v, want 1", files)
	}
	if files := must(os.ReadDir(elsewhere))(t); len(files) > 0 || logged.Len() > 0 {
		t.Errorf("the new working directory has files %v and the default logger received %q, want neither", files, &logged)
	}
}
