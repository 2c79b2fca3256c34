package raftlog

import (
	"log"
	"os"
)

// Raft-wal imports coreos/pkg/capnslog, which replaces the output of the program's standard
// logger as soon as it is imported. Stave can be embedded into other programs, so this
// function restores the logger: packages that are initialised later, such as main, find Go's
// defaults.
func init() {
	log.SetFlags(log.LstdFlags)
	log.SetOutput(os.Stderr)
}
