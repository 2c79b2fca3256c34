// Command stave runs Stave nodes and talks to them: `stave help` lists the subcommands.
//
// Exit codes: 0 done, 1 refused, 2 wrong usage, 3 unavailable (nothing was
// changed), 4 the outcome of a write is unknown.
package main

import (
	"os"

	"github.com/stavedb/stave/internal/cli"
)

func main() { os.Exit(cli.Main()) }
