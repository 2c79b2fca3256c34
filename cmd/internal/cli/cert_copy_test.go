package cli

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestCertCopy(t *testing.T) {
	t.Parallel()
	r := runner{}
	ca := t.TempDir()
	to := t.TempDir()
	from := ca + "/n1"
	r.fails(t, command.ExitFailure, []string{from}, "cert", "copy", from, to)
	r.must(t, "cert", "ca", "--dir", ca)
	r.must(t, "cert", "node", "n1", "--dir", ca, "--days", "1")
	r.must(t, "cert", "copy", from, to)
	if info, err := os.Stat(to + "/tls.key"); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("the key is %v, %v; want mode 0600", info, err)
	}

	if err := os.WriteFile(from+"/tls.key", []byte("corrupt"), 0o600); err != nil {
		t.Fatal(err)
	}

	b := r.background(t, "cert", "copy", from, to, "--follow")
	testkit.AwaitState(t, "a warning",
		func() (bool, string) { return strings.Contains(b.errs.String(), "tls.key"), b.errs.String() })
	if _, err := certs.Open(certs.InDir(to)); err != nil {
		t.Errorf("a corrupt key was copied: %v", err)
	}

	r.must(t, "cert", "node", "n1", "--dir", ca, "--overwrite")
	testkit.AwaitState(t, "the renewed certificate", func() (bool, string) {
		c, err := certs.Open(certs.InDir(to))
		return err == nil && time.Until(c.Expiry()) > 48*time.Hour, b.errs.String()
	})

	if code := b.end(t); code != command.ExitOK {
		t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}
}
