package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testdisk"
)

// Status returns the status of a node.
func (c *Cluster) Status(ctx context.Context, id string) (Status, error) {
	if id == ArchiveHost {
		return statusOf(ctx, c.archive, testdisk.Counts{})
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return c.backend.status(ctx, id)
}

// Statuses returns the status of each running node that responds.
func (c *Cluster) Statuses(ctx context.Context) map[string]Status {
	var mu sync.Mutex
	var wg sync.WaitGroup
	out := map[string]Status{}
	for _, id := range c.Running() {
		c.mu.Lock()
		paused := c.paused[id]
		c.mu.Unlock()
		if paused {
			continue
		}

		wg.Go(func() {
			if st, err := c.Status(ctx, id); err == nil {
				mu.Lock()
				defer mu.Unlock()
				out[id] = st
				c.updateMeter(id, st)
			}
		})
	}

	wg.Wait()
	leader := findLeader(out)
	c.mu.Lock()
	defer c.mu.Unlock()

	if leader != "" {
		if c.leader != "" && c.leader != leader {
			c.counts["leader-change"]++
		}
		c.leader = leader
	}
	return out
}

func findLeader(all map[string]Status) string {
	leader := ""
	term := uint64(0)
	for id, st := range all {
		if st.Role == "leader" && st.Term >= term {
			leader = id
			term = st.Term
		}
	}
	return leader
}

// Leader returns the leader with the highest term, or "" if there is no leader.
func (c *Cluster) Leader(ctx context.Context) string { return findLeader(c.Statuses(ctx)) }

// AwaitLeader waits until there is a leader and returns its ID. If except is not empty, the leader
// must be a different node.
func (c *Cluster) AwaitLeader(ctx context.Context, except string) (leader string, err error) {
	err = Until(ctx, time.Minute, func(ctx context.Context) string {
		all := c.Statuses(ctx)
		leader = findLeader(all)
		if leader != "" && leader != except {
			return ""
		}
		return fmt.Sprintf("no leader: %v", all)
	})
	return leader, err
}

// Difference describes how the states of the running nodes and the archive differ. It returns "" if
// they are identical. For unmodified binaries, it compares only the revisions.
func (c *Cluster) Difference(ctx context.Context) string {
	all := c.Statuses(ctx)
	for _, id := range c.Running() {
		if _, ok := all[id]; !ok {
			return id + " is not responding"
		}
	}

	if c.archive != nil {
		st, err := c.Status(ctx, ArchiveHost)
		if err != nil {
			return err.Error()
		}
		all[ArchiveHost] = st
	}

	var lines []string
	distinct := map[string]bool{}
	for id, st := range all {
		what := fmt.Sprintf("revision %d", st.Revision)
		if !c.cfg.isUnmodified() {
			what += fmt.Sprintf(" hash %016x", st.Hash)
		}
		distinct[what] = true
		lines = append(lines, id+": "+what)
	}

	if len(distinct) <= 1 {
		return ""
	}

	slices.Sort(lines)
	return strings.Join(lines, "; ")
}

// AwaitEqual waits until all running nodes have the same state. The states are rarely equal while
// clients are writing, so stop the clients first.
func (c *Cluster) AwaitEqual(ctx context.Context, within time.Duration) error {
	if err := Until(ctx, within, c.Difference); err != nil {
		return fmt.Errorf("nodes did not converge: %w", err)
	}
	return nil
}

// AwaitApplied waits until every running node has applied the highest revision that any node had at
// the time of the call.
func (c *Cluster) AwaitApplied(ctx context.Context, within time.Duration) error {
	var latest catalog.Revision
	for _, st := range c.Statuses(ctx) {
		latest = max(latest, st.Revision)
	}

	err := Until(ctx, within, func(ctx context.Context) string {
		all := c.Statuses(ctx)
		for _, id := range c.Running() {
			st, ok := all[id]
			if !ok {
				return id + " is not responding"
			}
			if st.Revision < latest {
				return fmt.Sprintf("%s is at revision %d, want %d", id, st.Revision, latest)
			}
		}
		return ""
	})
	if err != nil {
		return fmt.Errorf("nodes did not catch up: %w", err)
	}
	return nil
}

// meter accumulates a node's counters across restarts. Each process counts from zero.
type meter struct {
	last                     Status
	installed, full, stalled int64 // totals of earlier processes
	goroutines, files        int   // peak values
}

func (c *Cluster) updateMeter(id string, st Status) {
	c.mu.Lock()
	defer c.mu.Unlock()

	m := c.meters[id]
	if m == nil {
		m = &meter{}
		c.meters[id] = m
	}
	restarted := st.Installed < m.last.Installed || st.Full < m.last.Full || st.Stalled < m.last.Stalled
	if restarted {
		m.installed += m.last.Installed
		m.full += m.last.Full
		m.stalled += m.last.Stalled
	}

	m.last = st
	m.goroutines = max(m.goroutines, st.Goroutines)
	m.files = max(m.files, st.Files)
}

// Meters contains the counters of all nodes, summed across restarts, as of the last call to
// Statuses.
type Meters struct {
	// Installed counts installed snapshots. Full counts the writes that hit a full disk, and
	// Stalled counts the writes that hit a stalled disk.
	Installed, Full, Stalled int64
	// Goroutines and Files are the highest goroutine and open file counts seen in a single process.
	// They are 0 in the sim backend.
	Goroutines, Files int
}

// Meters returns the combined counters of all nodes.
func (c *Cluster) Meters() Meters {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out Meters
	for _, m := range c.meters {
		out.Installed += m.installed + m.last.Installed
		out.Full += m.full + m.last.Full
		out.Stalled += m.stalled + m.last.Stalled
		out.Goroutines = max(out.Goroutines, m.goroutines)
		out.Files = max(out.Files, m.files)
	}
	return out
}
