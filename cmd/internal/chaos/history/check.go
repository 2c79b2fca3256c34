package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// checker holds the state for checking one history.
type checker struct {
	*Report
	history   *History
	reference *Replay // nil if there is no reference log
	// found contains the problems that the current checker has found.
	found []string
	// firstRevisions maps each write to the first revision at which the log contains it.
	firstRevisions map[writeID]uint64
	// values maps the unique value of each znode write to the revision that executed the write.
	values map[string]uint64
}

// writeID identifies a write across its retries.
type writeID struct {
	client   catalog.ClientID
	sequence uint64
}

// maxProblems is the maximum number of problems that each checker reports.
const maxProblems = 20

func (c *checker) failf(format string, args ...any) {
	if len(c.found) < maxProblems {
		c.found = append(c.found, fmt.Sprintf(format, args...))
	}
}

// conclude adds the current checker's result to the report. The format string describes what was
// checked.
func (c *checker) conclude(name, format string, args ...any) {
	c.Add(name, fmt.Sprintf(format, args...), c.found...)
	c.found = nil
}

// concludeOrSkip is like conclude, but marks the checker as skipped if the item count is 0.
func (c *checker) concludeOrSkip(items int, name, format string, args ...any) {
	if items == 0 {
		c.Skip(name, "the workloads produced nothing to check")
		return
	}
	c.conclude(name, format, args...)
}

// Check shuts down the cluster and runs all checkers on a history. The load must have stopped.
func Check(target *cluster.Cluster, h *History) *Report {
	h.endRows(context.Background(), false)
	err := target.Finish()
	h.Events = target.Events()
	h.Virtual = target.Kind() == cluster.Sim
	if target.Archived() {
		logs, readErr := cluster.ReadLog(target.LogDir(cluster.ArchiveHost))
		h.Log = logs[:min(uint64(len(logs)), target.Applied())]
		if readErr == nil && len(h.Log) == 0 {
			readErr = errors.New("the archive has not applied any entries")
		}
		err = errors.Join(err, readErr)
	}

	c := h.check(target.Counts())
	c.Meters = target.Meters()
	if c.reference != nil {
		c.checkNodeLogs(target)
		c.checkSnapshots(target)
		c.conclude("logs", "%d log entries and %d snapshot files on the nodes' disks", c.LogEntries, c.Snapshots)
	}

	if dir := target.SharedDir(); dir != "" {
		c.checkSharedFiles(dir)
	}

	for _, line := range target.FatalLogLines() {
		c.failf("%s", line)
	}

	if err != nil {
		c.failf("%v", err)
	}

	c.conclude("processes", "no panic, divergence or unexpected exit")
	return c.Report
}

// Check runs the checkers that do not need the cluster's files. If the history has no reference
// log, some checkers are skipped and others run a weaker check.
func (h *History) Check() *Report { return h.check(nil).Report }

func (h *History) check(faults map[string]int) *checker {
	c := h.newChecker(faults)
	if len(h.Log) > 0 {
		c.checkReplay()
	}

	c.checkObjects()
	c.checkRealTime()
	c.concludeOrSkip(c.Acked, "real-time", "revisions follow the order of %d acknowledged calls", c.Acked)
	if c.reference == nil {
		for _, name := range []string{"replay", "invariants", "hashes", "exactly-once"} {
			c.Skip(name, "needs the reference log")
		}
		allocated := c.checkIDs()
		c.concludeOrSkip(allocated, "ids", "none of %d IDs was allocated twice", allocated)
		c.checkBank()
		c.checkWatchesWithoutLog()
	} else {
		c.checkHashes()
		c.conclude("hashes", "%d state hashes equal the replay, and terms never decrease", c.Hashes)
		c.checkOutcomes()
		c.checkAllocations()
		c.checkIDs()
		c.conclude("exactly-once", "%d duplicates in the log, %d unknown outcomes", c.Repeats, c.Unknown)
		c.checkWatchesWithLog()
	}

	c.concludeOrSkip(c.Watches, "watches", "%d events in %d watches", c.WatchSteps, c.Watches)
	if h.Rows != nil {
		c.checkServedRows()
	} else {
		c.checkRows()
	}
	c.checkClients()
	c.checkAvailability()
	return c
}

// checkClients reports what the callers checked themselves.
func (c *checker) checkClients() {
	c.Workloads = slices.Sorted(slices.Values(c.history.Workloads))
	switch {
	case len(c.Workloads) > 0:
		c.Add("clients", "the checks of the workloads "+strings.Join(c.Workloads, ", "), c.history.Errors...)
	case c.Calls+len(c.history.Errors) > 0:
		c.Add("clients", "the checks that callers made during the run", c.history.Errors...)
	default:
		c.Skip("clients", "no workload ran")
	}
}

func (h *History) newChecker(faults map[string]int) *checker {
	return &checker{
		Report: h.newReport(faults), history: h, firstRevisions: map[writeID]uint64{}, values: map[string]uint64{},
	}
}

// checkBank checks the account totals that callers have read. It runs only if there is no reference log,
// because the replay already checks these totals.
func (c *checker) checkBank() {
	reads := 0
	for i := range c.history.Ops {
		if op := &c.history.Ops[i]; op.Read != nil && op.Read.Value == "bank/" {
			reads++
			mayBeClosed := op.Read.Sum == 0 && len(c.history.Restores) > 0
			if op.Read.Sum != accounts*deposit && !mayBeClosed {
				c.failf("caller %d read a total of %d at revision %d, want %d", op.Caller, op.Read.Sum, op.Revision,
					accounts*deposit)
			}
		}
	}
	c.concludeOrSkip(reads, "transactions", "%d reads of all accounts have the same total", reads)
}
