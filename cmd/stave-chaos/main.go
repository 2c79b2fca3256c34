// Command stave-chaos injects faults into a Stave cluster while clients use it, checks what the
// clients observed, and writes an HTML report. See docs/guides/jepsen.md.
//
// The exit code is 0 if no run failed, 1 if a run failed, 2 for a usage or script error, and 3 if
// every run was skipped or this machine does not support the backend.
package main

import (
	"os"

	"github.com/stavedb/stave/cmd/internal/chaos"
)

func main() { os.Exit(chaos.Main()) }
