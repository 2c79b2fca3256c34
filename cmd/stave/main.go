// Command stave is the Stave server and command-line client. Run "stave help" for a list of
// subcommands.
//
// The exit code is 0 on success, 1 if the request was rejected or failed locally, 2 for a usage
// error, 3 if the cluster is unavailable and nothing was changed, and 4 if the outcome of a write
// is unknown.
package main

import (
	"os"

	"github.com/stavedb/stave/cmd/internal/cli"
)

func main() { os.Exit(cli.Main()) }
