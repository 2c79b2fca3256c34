package cluster

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// LogDir returns the directory of a node's Raft log.
func (c *Cluster) LogDir(id string) string { return filepath.Join(c.nodeDir(id), "raft") }

// SnapshotDir returns the directory of a node's snapshots.
func (c *Cluster) SnapshotDir(id string) string {
	return filepath.Join(c.nodeDir(id), "snapshots", "snapshots")
}

// Logs returns the path of each node's log file, by node ID. The file of a node that has never run
// does not exist.
func (c *Cluster) Logs() map[string]string {
	out := map[string]string{}
	for _, id := range c.servers() {
		out[id] = c.cfg.logFile(id)
	}
	if c.cfg.Lake {
		out[ClientHost] = c.cfg.logFile(ClientHost)
	}
	return out
}

// fatalPatterns lists the strings that must never appear in a node's log.
var fatalPatterns = []string{
	"panic:", "DATA RACE", "fatal error:", "CORRUPT_LOG", "DIVERGED", "goroutine 1 [", "it keeps committed rows",
	tabletserver.MisuseMessage,
}

// RowLoss is the kind of event that starts a fault which may lose acknowledged rows.
const RowLoss = "row-loss"

// FatalLogLines returns the lines of the node logs that indicate a bug, such as panics, and a line
// for each unexpected exit.
func (c *Cluster) FatalLogLines() []string {
	patterns := slices.Clone(fatalPatterns)
	if c.Counts()[RowLoss] == 0 {
		patterns = append(patterns, "discarding committed records")
	}

	hosts := c.hosts()
	if c.cfg.Simulation { // its operator's mistakes make nodes exit
		hosts = c.Tablets()
	}

	out := c.backend.unexpectedExits()
	for _, id := range hosts {
		text, err := os.ReadFile(c.cfg.logFile(id))
		if err != nil {
			continue // the host has no log
		}
		for line := range strings.Lines(string(text)) {
			if slices.ContainsFunc(patterns, func(w string) bool { return strings.Contains(line, w) }) {
				out = append(out, id+": "+strings.TrimSpace(line))
			}
		}
	}
	return out
}
