package torture

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// class is the kind of component that a fault affects. Each round combines faults from two classes.
// A process fault is injected last, because the other fault needs a running process.
type class uint8

const (
	network class = iota
	disk
	wholeCluster
	process
	tablets // the class of tabletFaults
	trial   // the class of tabletTrials
)

// fault is a fault that a round can inject. It does nothing if there is no suitable node.
type fault struct {
	name   string
	class  class
	weight int             // in the random selection within its class
	wide   bool            // whether it can affect any number of nodes, and not only the round's victim
	needs  cluster.Feature // in addition to the feature of its class
	nodes  int             // the minimum size of the cluster
	do     func(ctx context.Context, t *torturer) error
}

// checkSupport returns the reason why a cluster does not support the fault, or nil if it does.
func (f *fault) checkSupport(c *cluster.Cluster) error {
	var features []cluster.Feature
	if f.class == network {
		features = append(features, cluster.LinkFaults)
	}
	if f.class == disk {
		features = append(features, cluster.DiskFaults)
	}
	if f.needs != "" {
		features = append(features, f.needs)
	}

	for _, feature := range features {
		if err := c.Supports(feature); err != nil {
			return err
		}
	}

	if len(c.Nodes()) < f.nodes {
		return fmt.Errorf("the cluster has fewer than %d nodes", f.nodes)
	}
	return nil
}

// faults lists all faults.
var faults = []fault{
	{name: "kill", class: process, weight: 3, do: func(_ context.Context, t *torturer) error {
		return t.terminate(t.cluster.Kill, t.victim)
	}},
	{name: "stop", class: process, weight: 1, do: func(ctx context.Context, t *torturer) error {
		return t.stop(ctx, t.victim)
	}},
	{name: "restart twice", class: process, weight: 1, do: restartTwice},
	{name: "pause", class: process, weight: 3, do: func(_ context.Context, t *torturer) error {
		return t.pause(t.victim)
	}},
	{name: "pause successive leaders", class: process, weight: 12, do: pauseLeaders},
	{
		name: "power loss", class: process, weight: 12, needs: cluster.PowerLoss,
		do: func(_ context.Context, t *torturer) error {
			return t.losePower(t.victim)
		},
	},
	{name: "kill majority", class: process, weight: 2, wide: true, do: func(_ context.Context, t *torturer) error {
		return t.terminate(t.cluster.Kill, t.majority()...)
	}},
	{name: "kill all", class: process, weight: 1, wide: true, do: func(_ context.Context, t *torturer) error {
		return t.terminate(t.cluster.Kill, t.cluster.Running()...)
	}},
	{
		name: "power loss on all nodes", class: process, weight: 4, wide: true, needs: cluster.PowerLoss,
		do: func(_ context.Context, t *torturer) error {
			return t.losePower(t.cluster.Running()...)
		},
	},
	{name: "pause in turn", class: process, weight: 1, wide: true, do: pauseInTurn},

	{name: "isolate", class: network, weight: 3, do: func(_ context.Context, t *torturer) error {
		return t.cluster.Isolate(t.victim, false)
	}},
	{name: "isolate from nodes and clients", class: network, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.cluster.Isolate(t.victim, true)
	}},
	{name: "block incoming traffic", class: network, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.cluster.OneWay(t.victim, true)
	}},
	{name: "block outgoing traffic", class: network, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.cluster.OneWay(t.victim, false)
	}},
	{name: "block client responses", class: network, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.cluster.Cut(t.victim, cluster.ClientHost)
	}},
	{name: "block client requests", class: network, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.cluster.Cut(cluster.ClientHost, t.victim)
	}},
	{name: "slow", class: network, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.cluster.Slow(t.victim, 60*time.Millisecond)
	}},
	{
		name: "resets", class: network, weight: 1, needs: cluster.Resets,
		do: func(ctx context.Context, t *torturer) error {
			for range 5 {
				if err := t.cluster.Reset(t.victim); err != nil {
					return err
				}
				cluster.Sleep(ctx, 150*time.Millisecond)
			}
			return nil
		},
	},
	{name: "reject", class: network, weight: 1, needs: cluster.Rejects, do: func(_ context.Context, t *torturer) error {
		return t.cluster.Reject(t.victim)
	}},
	{
		name: "throttle", class: network, weight: 1, needs: cluster.RateLimits,
		do: func(_ context.Context, t *torturer) error {
			return t.cluster.Throttle(t.victim, 256e3)
		},
	},
	{name: "flap", class: network, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.cluster.Flap(t.victim, time.Duration(200+t.rand.IntN(800))*time.Millisecond)
	}},
	{
		name: "ring", class: network, weight: 1, wide: true, nodes: cluster.MinRing,
		do: func(ctx context.Context, t *torturer) error {
			return t.cluster.Nemesis(ctx, "majorities-ring", t.rand)
		},
	},
	{name: "halves", class: network, weight: 2, wide: true, do: func(_ context.Context, t *torturer) error {
		ids := t.cluster.Running()
		t.rand.Shuffle(len(ids), func(i, k int) { ids[i], ids[k] = ids[k], ids[i] })
		return t.cluster.Partition(ids[:len(ids)/2], ids[len(ids)/2:])
	}},
	{name: "bridge", class: network, weight: 1, wide: true, do: func(_ context.Context, t *torturer) error {
		return t.cluster.Bridge(t.victim)
	}},
	{name: "slow links", class: network, weight: 1, wide: true, do: func(_ context.Context, t *torturer) error {
		for _, id := range t.cluster.Nodes() {
			if err := t.cluster.Slow(id, time.Duration(5+t.rand.IntN(40))*time.Millisecond); err != nil {
				return err
			}
		}
		return nil
	}},
	{name: "drop", class: network, weight: 1, wide: true, do: func(_ context.Context, t *torturer) error {
		return t.cluster.Drop(20, t.rand.Uint64())
	}},
	{
		name: "slow DNS", class: network, weight: 1, needs: cluster.DNSFaults,
		do: func(_ context.Context, t *torturer) error { return t.cluster.BreakDNS(cluster.DNSSlow) },
	},
	{
		name: "failing DNS", class: network, weight: 1, needs: cluster.DNSFaults,
		do: func(_ context.Context, t *torturer) error { return t.cluster.BreakDNS(cluster.DNSFailing) },
	},
	{
		name: "changing DNS", class: network, weight: 1, needs: cluster.DNSFaults, nodes: 2,
		do: func(_ context.Context, t *torturer) error { return t.cluster.Misdirect(t.victim) },
	},

	{name: "disk full", class: disk, weight: 2, do: func(_ context.Context, t *torturer) error {
		return t.setDisks(cluster.DiskFull, t.victim)
	}},
	{name: "disk read-only", class: disk, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.setDisks(cluster.DiskReadOnly, t.victim)
	}},
	{name: "disk stalls", class: disk, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.setDisks(cluster.DiskStall, t.victim)
	}},
	{name: "disk freezes", class: disk, weight: 1, do: func(_ context.Context, t *torturer) error {
		return t.setDisks(cluster.DiskFrozen, t.victim)
	}},
	{name: "disk breaks", class: disk, weight: 1, do: func(ctx context.Context, t *torturer) error {
		err := t.setDisks(cluster.DiskBroken, t.victim)
		cluster.Sleep(ctx, time.Second) // the node may exit on its own
		return errors.Join(err, t.terminate(t.cluster.Kill, t.victim))
	}},
	{name: "disk full on a majority", class: disk, weight: 2, wide: true, do: func(_ context.Context, t *torturer) error {
		return t.setDisks(cluster.DiskFull, t.majority()...)
	}},

	{
		name: "clock jump", class: wholeCluster, weight: 1, needs: cluster.ClockJumps,
		do: func(_ context.Context, t *torturer) error {
			return t.cluster.ClockJump(time.Duration(t.rand.IntN(121)-60)*time.Minute, t.victim)
		},
	},
	{name: "transfer", class: wholeCluster, weight: 1, do: func(ctx context.Context, t *torturer) error {
		if err := t.cluster.Transfer(ctx); err != nil {
			t.Log("          transfer: %v", err) // there is no leader, or no other node can lead
		}
		return nil
	}},
	{name: "change members", class: wholeCluster, weight: 2, do: func(ctx context.Context, t *torturer) error {
		t.wantSpares = !t.wantSpares
		t.changing = true
		if err := t.changeMembers(ctx); err != nil {
			t.Log("          membership change: %v", err) // the change is completed during healing
		}
		return nil
	}},
}

func restartTwice(ctx context.Context, t *torturer) error {
	for range 2 {
		if err := t.terminate(t.cluster.Kill, t.victim); err != nil {
			return err
		}
		if err := t.cluster.Start(t.victim); err != nil {
			return err
		}
		cluster.Sleep(ctx, 500*time.Millisecond)
	}
	return nil
}

// pauseLeaders pauses three successive leaders. Each stays paused until another node has taken over
// and committed an entry. Meanwhile, reads queue up at the paused leader.
func pauseLeaders(ctx context.Context, t *torturer) error {
	for range 3 {
		id := t.leader(ctx)
		if err := t.pause(id); err != nil {
			return err
		}
		for end := time.Now().Add(3 * time.Second); t.cluster.Leader(ctx) == "" && time.Now().Before(end); {
			cluster.Sleep(ctx, 50*time.Millisecond)
		}
		cluster.Sleep(ctx, 200*time.Millisecond)
		if err := t.cluster.Resume(id); err != nil {
			return err
		}
	}
	return nil
}

func pauseInTurn(ctx context.Context, t *torturer) error {
	for _, id := range t.cluster.Running() {
		if err := t.pause(id); err != nil {
			return err
		}
		cluster.Sleep(ctx, 700*time.Millisecond)
		if err := t.cluster.Resume(id); err != nil {
			return err
		}
	}
	return nil
}

// majority returns a random majority of the initial nodes.
func (t *torturer) majority() []string {
	ids := t.cluster.Nodes()
	t.rand.Shuffle(len(ids), func(i, k int) { ids[i], ids[k] = ids[k], ids[i] })
	return ids[:len(ids)/2+1]
}

// terminate calls the callback with those of the given nodes that are running.
func (t *torturer) terminate(end func(ids ...string) error, ids ...string) error {
	paused := t.cluster.Paused()
	ids = slices.DeleteFunc(slices.Clone(ids), t.cluster.IsDown)
	for _, id := range ids {
		if slices.Contains(paused, id) { // a paused process must be resumed before it is terminated
			if err := t.cluster.Resume(id); err != nil {
				return err
			}
		}
	}
	return end(ids...)
}

// losePower cuts the power of several nodes at the same time. Spares have no disk of their own and
// are killed instead.
func (t *torturer) losePower(ids ...string) error {
	spare := func(id string) bool { return slices.Contains(t.cluster.Spares(), id) }
	return t.terminate(func(ids ...string) error {
		i := slices.IndexFunc(ids, spare)
		if i < 0 {
			return t.cluster.PowerLoss(ids...)
		}
		withDisks := slices.Delete(slices.Clone(ids), i, i+1)
		killErr := t.cluster.Kill(ids[i])
		powerErr := t.cluster.PowerLoss(withDisks...)
		return errors.Join(killErr, powerErr)
	}, ids...)
}

func (t *torturer) stop(ctx context.Context, id string) error {
	return t.terminate(func(ids ...string) error { return t.cluster.Stop(ctx, ids...) }, id)
}

func (t *torturer) pause(id string) error {
	if !t.cluster.IsDown(id) {
		return t.cluster.Pause(id)
	}
	return nil
}

func (t *torturer) setDisks(mode cluster.DiskMode, ids ...string) error {
	ids = slices.DeleteFunc(ids, func(id string) bool { return !slices.Contains(t.cluster.Running(), id) })
	return t.cluster.Disk(mode, ids...)
}
