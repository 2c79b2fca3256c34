package patroni

import (
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/test/interop/internal/venv"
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
	bin := testkit.Must(venv.Install(t.Context(), "testdata/requirements.txt"))(t)
	return filepath.Join(bin, "patroni")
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
