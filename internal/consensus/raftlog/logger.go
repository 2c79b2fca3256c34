package raftlog

import (
	"log"
	"log/slog"
	"os"
)

// raft-wal imports coreos/pkg/capnslog, which redirects the standard logger as a side effect of being imported.
// This function undoes as much of that as it can. A handler that an earlier package passed to slog.SetDefault is
// still known, and receives the standard logger's output again. Settings of package log itself are lost, and get
// Go's defaults.
func init() {
	log.SetFlags(log.LstdFlags)
	log.SetOutput(os.Stderr)
	slog.SetDefault(slog.Default())
}
