package raftlog

import (
	"log"
	"os"
)

// raft-wal imports coreos/pkg/capnslog, which redirects the standard logger as a side effect of
// being imported. Because Stave can be embedded in other applications, this function restores the
// logger, so that packages that are initialized later, such as main, see Go's defaults.
func init() {
	log.SetFlags(log.LstdFlags)
	log.SetOutput(os.Stderr)
}
