package cli

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/cmd/internal/cli/command"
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
	args := append(oneNode(t, "n1", t.TempDir()), "--certs-dir", cert)
	runner{}.background(t, args...)
	original := runner{endpoints: []string{flagOf(args, "--api-addr")}}.withCerts(cert)
	original.must(t, "access", "grant", "alice", "operator", "--timeout", "1m")
	original.must(t, "snapshot", "save", file)

	target := t.TempDir()
	runner{}.must(t, "recover", "drill", file, "--data-dir", target)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if o := (runner{}).run(ctx, oneNode(t, "n1", target)...); !strings.Contains(o.errs, "open to anyone") {
		t.Errorf("start the copy without TLS: exit code %d, output %q; want a rejection", o.code, o.errs)
	}

	args = append(oneNode(t, "n1", t.TempDir()), "--await-restore")
	runner{}.background(t, args...)
	open := runner{endpoints: []string{flagOf(args, "--api-addr")}}
	restore := []string{"snapshot", "restore", file, "--yes", "--timeout", "1m"}
	if o := open.run(t.Context(), restore...); !strings.Contains(o.errs, "--without-access-control") {
		t.Errorf("restore without TLS: exit code %d, output %q; want a rejection", o.code, o.errs)
	}
	open.must(t, append(restore, "--without-access-control")...)
}
