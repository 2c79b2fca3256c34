package patroni

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/test/interop/internal/checkout"
)

// findPostgreSQL returns the directory of PostgreSQL's binaries. Debian does not put it on PATH.
func findPostgreSQL(t *testing.T) string {
	debian, err := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	testkit.NoError(t, err)
	for _, name := range append([]string{"initdb"}, debian...) {
		if path, err := exec.LookPath(name); err == nil {
			path, err = filepath.EvalSymlinks(path)
			testkit.NoError(t, err)
			return filepath.Dir(path)
		}
	}
	t.Fatal("initdb is not on PATH or in /usr/lib/postgresql; on Debian, run: apt-get install postgresql")
	return ""
}

// installPatroni returns the path of Patroni in a cached virtual environment.
func installPatroni(t *testing.T) string {
	const requirements = "testdata/requirements.txt"
	content, err := os.ReadFile(requirements)
	testkit.NoError(t, err)
	var venv string
	testkit.NoError(t, checkout.Locked("patroni", func(cache string) error {
		venv = filepath.Join(cache, fmt.Sprintf("%.8x.venv", sha256.Sum256(content)))
		installed := filepath.Join(venv, "installed")
		if _, err := os.Stat(installed); err == nil {
			return nil
		}

		create := exec.CommandContext(t.Context(), "python3", "-m", "venv", "--clear", venv)
		if out, err := create.CombinedOutput(); err != nil {
			return fmt.Errorf("create %s: %w\n%s\non Debian, run: apt-get install python3-venv", venv, err, out)
		}

		pip := exec.CommandContext(t.Context(), filepath.Join(venv, "bin/pip"), "install", "-r", requirements)
		if out, err := pip.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w\n%s", pip, err, out)
		}
		return os.WriteFile(installed, nil, 0o644)
	}))
	return filepath.Join(venv, "bin/patroni")
}

// unprivileged returns the prefix of a command line that must not run as root, which PostgreSQL rejects. The
// command keeps root's access to files, because Python and the repository can be in root's home directory.
func unprivileged(t *testing.T) []string {
	if os.Geteuid() != 0 {
		return nil
	}
	if _, err := exec.LookPath("setpriv"); err != nil {
		t.Fatalf("%v; run the test as another user than root, or on Debian, run: apt-get install util-linux", err)
	}
	nobody, err := user.Lookup("nobody")
	testkit.NoError(t, err)
	return []string{
		"setpriv", "--reuid", nobody.Uid, "--regid", nobody.Gid, "--clear-groups", "--pdeathsig", "KILL",
		"--inh-caps", "+dac_override", "--ambient-caps", "+dac_override",
	}
}
