package cluster

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// flapPeriod is how long the links of the flapping nemesis stay up or down. It is in the range of
// the election timeout, so that some outages cause an election and others do not.
const flapPeriod = 700 * time.Millisecond

// nemeses maps the name of each nemesis to its implementation. The ids argument contains the
// initial nodes in random order.
var nemeses = map[string]func(ctx context.Context, c *Cluster, ids []string) error{
	"random-halves": func(_ context.Context, c *Cluster, ids []string) error {
		return c.Partition(ids[:len(ids)/2], ids[len(ids)/2:])
	},
	"isolated-node": func(_ context.Context, c *Cluster, ids []string) error { return c.Isolate(ids[0], false) },
	"isolated-leader": func(ctx context.Context, c *Cluster, _ []string) error {
		leader, err := c.AwaitLeader(ctx, "")
		if err != nil {
			return err
		}
		return c.Isolate(leader, false)
	},
	"bridge":          func(_ context.Context, c *Cluster, ids []string) error { return c.Bridge(ids[0]) },
	"majorities-ring": func(_ context.Context, c *Cluster, ids []string) error { return c.Ring(ids) },
	"flapping":        func(_ context.Context, c *Cluster, ids []string) error { return c.Flap(ids[0], flapPeriod) },
	"kill":            func(_ context.Context, c *Cluster, ids []string) error { return c.Kill(ids[0]) },
	"pause":           func(_ context.Context, c *Cluster, ids []string) error { return c.Pause(ids[0]) },
	// Established connections do not depend on DNS, so these nemeses also make the nodes reconnect.
	"dns-slow":    killLeaderWith(DNSSlow),
	"dns-failing": killLeaderWith(DNSFailing),
	"dns-changing": func(_ context.Context, c *Cluster, ids []string) error {
		if err := c.Misdirect(ids[0]); err != nil {
			return err
		}
		if err := c.Kill(ids[0]); err != nil {
			return err
		}
		return c.Start(ids[0])
	},
}

func killLeaderWith(mode DNSMode) func(context.Context, *Cluster, []string) error {
	return func(ctx context.Context, c *Cluster, _ []string) error {
		leader, err := c.AwaitLeader(ctx, "")
		if err != nil {
			return err
		}
		if err := c.BreakDNS(mode); err != nil {
			return err
		}
		return c.Kill(leader)
	}
}

// Nemeses lists the names that Cluster.Nemesis accepts.
var Nemeses = slices.Sorted(maps.Keys(nemeses))

// CheckNemesis returns an error unless the name is a nemesis for a cluster of the given size.
func CheckNemesis(name string, nodes int) error {
	switch {
	case nemeses[name] == nil:
		return fmt.Errorf("unknown nemesis %q, want one of %v", name, Nemeses)
	case name == "majorities-ring" && nodes < MinRing:
		return fmt.Errorf("nemesis %s needs at least %d nodes, but the cluster has %d", name, MinRing, nodes)
	}
	return nil
}

// Nemesis injects the named fault, and uses r to choose the nodes that it affects. Recover undoes
// it.
func (c *Cluster) Nemesis(ctx context.Context, name string, r *rand.Rand) error {
	ids := c.Nodes()
	if err := CheckNemesis(name, len(ids)); err != nil {
		return err
	}
	r.Shuffle(len(ids), func(i, k int) { ids[i], ids[k] = ids[k], ids[i] })
	return nemeses[name](ctx, c, ids)
}
