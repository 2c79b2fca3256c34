package cli

import (
	"path/filepath"
	"strings"
	"testing"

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
	for _, listed := range []bool{true, false} { // the second restore keeps the cluster's access list
		o := fresh.run(t.Context(), "snapshot", "restore", file, "--yes", "--as-copy", "--timeout", "1m")
		if o.code != command.ExitOK || strings.Contains(o.errs, "stave access revoke alice --token "+token.ID) != listed {
			t.Errorf("exit code %d, output %q; want token listed: %v", o.code, o.errs, listed)
		}
	}
}
