package cli

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestSnapshotRestore_ListsRestoredTokens(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "backup.stave")
	cert := filepath.Join(dir, "n1")
	runner{}.must(t, "cert", "ca", "--dir", dir)
	runner{}.must(t, "cert", "node", "n1", "--dir", dir)
	start := func(flags ...string) runner {
		args := append(oneNode(t, "n1", filepath.Join(t.TempDir(), "data")), "--certs-dir", cert)
		runner{}.background(t, append(args, flags...)...)
		return runner{endpoints: []string{flagOf(args, "--api-addr")}}.withCerts(cert)
	}

	old := start()
	fresh := start("--await-restore", "--initial-operator", "alice")
	old.must(t, "access", "grant", "alice", "operator", "--timeout", "1m")
	token := decode[issuedToken](t, old.must(t, "access", "token", "alice", "-o", "json"))
	old.must(t, "snapshot", "save", file)

	// The context ends first if the command waits for a read, which the new cluster cannot serve.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, listed := range []bool{true, false} { // the second restore keeps the cluster's access list
		o := fresh.run(ctx, "snapshot", "restore", file, "--yes", "--as-copy", "--timeout", "1h")
		if o.code != command.ExitOK || strings.Contains(o.errs, "stave access revoke alice --token "+token.ID) != listed {
			t.Errorf("exit code %d, output %q; want token listed: %v", o.code, o.errs, listed)
		}
	}
}

func TestRecover_SecuredSnapshotRequiresTLS(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "backup.stave")
	cert := filepath.Join(dir, "n1")
	runner{}.must(t, "cert", "ca", "--dir", dir)
	runner{}.must(t, "cert", "node", "n1", "--dir", dir)
	backups := filepath.Join(dir, "backups")
	args := append(oneNode(t, "n1", t.TempDir()), "--certs-dir", cert)
	runner{}.background(t, args...)
	original := runner{endpoints: []string{flagOf(args, "--api-addr")}}.withCerts(cert)
	original.must(t, "access", "grant", "alice", "operator", "--timeout", "1m")
	original.must(t, "snapshot", "save", file)

	// The nodes could read the backup, but must not pass it on to anonymous callers.
	id := message[pb.StatusResponse](t, original.must(t, "cluster", "status", "-o", "json")).GetCluster().GetClusterId()
	testkit.NoError(t, os.Mkdir(backups, 0o700))
	testkit.NoError(t, os.Link(file, filepath.Join(backups, id+"-20260101T000000Z-1.stave")))

	args = append(oneNode(t, "n1", t.TempDir()), "--await-restore", "--backup-to", backups)
	runner{}.background(t, args...)
	open := runner{endpoints: []string{flagOf(args, "--api-addr")}}
	recovery := []string{"recover", file, "--yes", "--timeout", "1m"}
	open.fails(t, command.ExitFailure, []string{"anyone could read it", "--skip-backups"}, recovery...)

	recovery = append(recovery, "--skip-backups")
	drill := []string{"snapshot", "restore", file, "--as-copy", "--yes"}
	for _, args := range [][]string{recovery, drill} {
		open.fails(t, command.ExitFailure, []string{"open to anyone", "--without-access-control"}, args...)
	}
	open.must(t, append(recovery, "--without-access-control")...)
}
