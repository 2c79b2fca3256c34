package testhistory

import (
	"context"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/test/jepsen/testcluster"
)

// Time limits for a healed cluster.
const (
	writeWithin = 10 * time.Second
	equalWithin = 30 * time.Second
)

// Touch makes one write.
func Touch(ctx context.Context, cl *client.Client) error {
	_, err := cl.Do(ctx, catalog.PutKV{Key: "touch"})
	return err
}

// Revive ends all faults and starts the stopped nodes. It returns an error unless a
// write succeeds within 10 s: its own, or a write of the load in h.
func Revive(ctx context.Context, c *testcluster.Cluster, h *History) error {
	if err := c.Heal(); err != nil {
		return fmt.Errorf("heal: %w", err)
	}
	down, err := c.Select(ctx, "down")
	if err != nil {
		return err
	}
	if err := c.Start(down...); err != nil {
		return err
	}
	cl, err := c.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()
	began := time.Now()
	write, cancel := context.WithTimeout(ctx, writeWithin)
	defer cancel()
	if err := Touch(write, cl); err != nil && !h.WroteSince(began, writeWithin) {
		return fmt.Errorf("no write within %s of the heal: %w; %v", time.Since(began).Round(time.Millisecond), err, c.Statuses(ctx))
	}
	return nil
}

// AwaitApplied waits up to 30 s, while the load writes, until every node has the
// latest revision that one of them has now.
func AwaitApplied(ctx context.Context, c *testcluster.Cluster) error {
	return c.AwaitApplied(ctx, equalWithin)
}

// Converge calls Revive, and then waits up to 30 s until all nodes have the same state.
func Converge(ctx context.Context, c *testcluster.Cluster, h *History) error {
	if err := Revive(ctx, c, h); err != nil {
		return err
	}
	return c.AwaitEqual(ctx, equalWithin)
}

// Bites returns an error unless each of the named faults and effects occurred in the
// run.
func (r *Report) Bites(faults ...string) error {
	for _, f := range faults {
		n := r.Counts[f]
		switch f {
		case "installed":
			n = int(r.Meters.Installed)
		case "enospc":
			n = int(r.Meters.Full)
		case "stalled":
			n = int(r.Meters.Stalled)
		case "duplicate":
			n = r.Repeats
		case "compacted":
			n = r.Compacted
		case "unknown":
			n = r.Unknown
		case "events":
			n = r.WatchSteps
		case "refused":
			n = r.Refused
		}
		if n == 0 {
			return fmt.Errorf("the run did not have what it planned: no %s", f)
		}
	}
	return nil
}
