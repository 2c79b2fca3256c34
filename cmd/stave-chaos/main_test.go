// These tests cover the stave-chaos command, and clusters with faults that it does not
// inject. They also check that the test suite detects deliberate bugs (mutants).

package main

import (
	"flag"
	"os"
	"testing"

	"github.com/stavedb/stave/cmd/internal/chaos"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// TestMain doubles as the main function of the workers, nodes and tablet servers that tests start.
func TestMain(m *testing.M) {
	chaos.RunIfChild()
	if err := flag.Set("test.parallel", "8"); err != nil { // the tests spend most of their time waiting
		panic(err)
	}
	testkit.SpeedUp()
	os.Exit(m.Run())
}
