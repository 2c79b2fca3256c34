package tablet_test

import (
	"flag"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
)

var usePush = flag.Bool("push", false, "replicate by push instead of fetch")

func replication() tabletserver.Replication {
	if *usePush {
		return tabletserver.Push
	}
	return tabletserver.Fetch
}

// requireFetch skips a test of package replog.
func requireFetch(t *testing.T) {
	t.Helper()
	if *usePush {
		t.Skip("it only applies to fetch replication")
	}
}

// quickPushTests has the tests that depend most on the way in which messages are sent.
var quickPushTests = []string{
	"TestReshard_KeepsRows",
	"TestLoad_OutageIsLimited",
	"TestHealth_LeaderIsolatedDuringAppendStepsDown",
	"TestHealth_SlowFollowerDoesNotKeepRejoining",
	"TestExchange_LostCommitIsRepeated",
}

// TestPush runs the tests of this package again with the flag -push.
func TestPush(t *testing.T) {
	if *usePush {
		t.Skip("this is the second run")
	}
	t.Parallel()

	pattern := testkit.QuickOrFull(strings.Join(quickPushTests, "|"), "Test")
	threads := strconv.Itoa(runtime.GOMAXPROCS(0)) // the race detector needs one in virtual time
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-push", "-test.run", pattern, "-test.cpu", threads)
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%v; repeat a test with 'go test ./tablet -run NAME -push':\n%s", err, output)
	}
}
