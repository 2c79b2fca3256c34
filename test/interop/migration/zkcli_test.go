package migration

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

const zkCliScript = `create /app hello
create -s /app/item- first
create -e /app/leader me
create -c /app/container
create -t 600000 /app/ttl
create /app again
ls /app
ls -R /app
get -s /app
set -v 0 /app world
set -v 0 /app stale
stat /app
getAllChildrenNumber /app
getEphemerals /app
sync /app
addauth digest ann:password
whoami
create /app/private secret auth::cdrwa
getAcl /app/private
setAcl /app/private world:anyone:w
get /app/private
setAcl /app/private world:anyone:r
delete /app
deleteall /app
get /app
ls /
get -w /zookeeper/quota
removewatches /zookeeper/quota -a
quit
`

// zkCliVariable matches the output lines that differ between servers or that are printed by another
// thread.
var zkCliVariable = regexp.MustCompile(
	`^(Connecting to|[cmp]Zxid|[cm]time|WATCHER::|WatchedEvent|Welcome to|JLine support|$)`)

// zkCli runs the script, and returns the lines that do not depend on the server.
func zkCli(t *testing.T, system ensemble.System) (lines []string) {
	t.Helper()
	e := start(t, ensemble.Config{System: system})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	noLog := filepath.Join(t.TempDir(), "logback.xml")
	if err := os.WriteFile(noLog, []byte(`<configuration><root level="OFF"/></configuration>`), 0o644); err != nil {
		t.Fatal(err)
	}

	classPath := testkit.Must(ensemble.ZooKeeperClassPath(ctx, ensemble.ZooKeeper39))(t)
	cmd := exec.CommandContext(ctx, "java", append(testproc.SmallJVM("128m"), "-Dlogback.configurationFile="+noLog,
		"-cp", classPath.String(), "org.apache.zookeeper.ZooKeeperMain",
		"-server", e.ConnectString(), "-waitforconnection")...)
	cmd.Stdin = strings.NewReader(zkCliScript)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("zkCli on %s: %v\n%s", system, err, out)
	}
	return slices.DeleteFunc(strings.Split(string(out), "\n"), zkCliVariable.MatchString)
}

func TestZkCli_PrintsTheSameAsWithZooKeeper(t *testing.T) {
	summary.Verdict(t, "zkCli prints the same as with ZooKeeper")
	want := strings.Join(zkCli(t, ensemble.ZooKeeper), "\n")
	got := strings.Join(zkCli(t, ensemble.Stave), "\n")
	if got != want || !strings.Contains(got, "Created /app/item-0000000000") {
		t.Errorf("with Stave, zkCli printed\n%s\n\nwith ZooKeeper, it printed\n%s", got, want)
	}
}
