package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// After a loss of quorum, a new cluster starts at the old addresses. Running commands fail with
// RESTORED. If --follow-restore is set, they continue in the new cluster instead.
func TestFollowRestore(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	serverArgs := oneNode(t, "n1", dir)
	r, stop := serve(t, serverArgs)
	backup := filepath.Join(t.TempDir(), "backup.stave")
	r.must(t, "snapshot", "save", backup)
	commands := [][]string{
		{"watch", "--snapshot"},
		{"tablet", "register", "1", "--listener", "h:1", "--ttl", "3s", "--keep"},
		{"watch", "--snapshot", "--follow-restore"},
		{"tablet", "register", "2", "--listener", "h:2", "--ttl", "3s", "--keep", "--follow-restore"},
	}

	var all []*backgroundCommand
	for _, args := range commands {
		p := r.background(t, args...)
		all = append(all, p)
		testkit.AwaitState(t, strings.Join(args, " "), func() (bool, string) { return p.out.String() != "", p.errs.String() })
	}

	stop()
	testkit.NoError(t, os.RemoveAll(dir))
	runner{}.background(t, append(serverArgs, "--await-restore")...)
	for i, p := range all[:2] {
		testkit.AwaitState(t, "the exit of "+strings.Join(commands[i], " "), func() (bool, string) {
			return p.exited(), p.errs.String()
		})
		if code, text := p.wait(t), p.errs.String(); code != command.ExitFailure ||
			!strings.Contains(text, "error: RESTORED: ") {
			t.Errorf("%v exited with code %d, want a RESTORED error: %s", commands[i], code, text)
		}
	}

	r.must(t, "recover", backup, "--yes", "--grace-period", "0s")
	testkit.AwaitState(t, "the registration in the new cluster", func() (bool, string) {
		text := r.must(t, "tablet", "list", "-o", "json")
		return strings.Contains(text, `"server_id":2`) && !strings.Contains(text, `"server_id":1`), text +
			all[3].errs.String()
	})

	r.must(t, "database", "create", "after")
	testkit.AwaitState(t, "the watch in the new cluster", func() (bool, string) {
		text := all[2].out.String()
		return strings.Contains(text, "database after"), text + all[2].errs.String()
	})
	all[3].end(t) // before its server
}
