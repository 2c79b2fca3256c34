package cli

import (
	"flag"
	"os"
	"os/exec"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// TestMain runs the stave CLI instead of the tests if programEnv is set.
func TestMain(m *testing.M) {
	if _, program := os.LookupEnv(programEnv); program {
		os.Exit(Main())
	}
	if err := flag.Set("test.parallel", "16"); err != nil { // the tests mostly wait
		panic(err)
	}
	testkit.SpeedUp()
	os.Exit(m.Run())
}

// programEnv is the environment variable that makes this test binary run as "stave".
const programEnv = "STAVE_TEST_PROGRAM"

// nodeProcess returns a command that runs this test binary as a node.
func nodeProcess(_ string, args ...string) *exec.Cmd {
	self, err := os.Executable()
	if err != nil {
		panic(err)
	}
	return exec.Command(self, args...)
}
