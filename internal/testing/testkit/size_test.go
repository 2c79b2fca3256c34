package testkit

import (
	"flag"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// sampleEnv makes TestSlow_Sample call Slow. It is set in the processes that the test below starts.
const sampleEnv = "STAVE_TEST_SLOW_SAMPLE"

var _ = flag.Bool("sample", false, "a flag of this package, for a test")

func TestSlow_Sample(t *testing.T) {
	if os.Getenv(sampleEnv) != "" {
		Slow(t)
	}
}

func TestSlow_SkipsOnlyInPlainRun(t *testing.T) {
	for _, c := range []struct {
		name, full, flag string
		wantRun          bool
	}{
		{"plain", "", "-test.count=1", false},
		{"full", "1", "-test.count=1", true},
		{"selected", "", "-test.run=TestSlow_Sample", true},
		{"flag of the package", "", "-sample", true},
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.skip="+t.Name(), c.flag)
		cmd.Env = append(cmd.Environ(), sampleEnv+"=1", fullEnv+"="+c.full)
		out := string(Must(cmd.CombinedOutput())(t))

		if hasRun := strings.Contains(out, "--- PASS: TestSlow_Sample"); hasRun != c.wantRun {
			t.Errorf("%s: the test has run = %t, want %t:\n%s", c.name, hasRun, c.wantRun, out)
		}
	}
}
