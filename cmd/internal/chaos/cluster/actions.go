package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/testing/testdisk"
)

// Record appends an action to the event list. The state of the cluster must already reflect it.
func (c *Cluster) Record(kind, format string, args ...any) {
	faults := c.net.faults()
	tabletFault := c.delaysISRChanges() || c.hasTabletFaults()
	c.mu.Lock()
	defer c.mu.Unlock()

	members := slices.Concat(c.ids, c.joined)
	healthy := slices.DeleteFunc(slices.Clone(members), func(id string) bool {
		return !c.running[id] || c.paused[id] || c.disks[id] != ""
	})
	tabletDown := slices.ContainsFunc(c.Tablets(), func(id string) bool { return !c.running[id] || c.paused[id] })
	isMisdirected := func(id string) bool { return c.dns.isMisdirected(c.dnsNames[id]) }
	reachable := slices.DeleteFunc(slices.Clone(healthy), isMisdirected)
	hostFault := len(healthy) < len(members) || len(c.slowed) > 0 || tabletDown
	c.counts[kind]++
	c.events = append(c.events, Event{
		At: time.Since(c.started), Kind: kind, Text: fmt.Sprintf(format, args...),
		Faulty:     len(faults) > 0 || hostFault || tabletFault || c.dns.isFaulty(),
		NoMajority: !faults.reachMajority(reachable, len(members)/2+1),
	})
}

// Count counts an effect of an action.
func (c *Cluster) Count(kind string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[kind]++
}

// Events returns the actions performed so far, in order.
func (c *Cluster) Events() []Event {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.events)
}

// EventCount returns the length of Events.
func (c *Cluster) EventCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.events)
}

// Counts returns how many times each kind of action was performed and how many leader changes were
// observed.
func (c *Cluster) Counts() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.counts)
}

// stopped returns the members and the tablet servers that are not running.
func (c *Cluster) stopped() []string {
	return slices.DeleteFunc(append(c.Members(), c.Tablets()...), func(id string) bool { return !c.IsDown(id) })
}

// Start starts nodes or tablet servers without waiting for them to open. Like the other methods for
// processes, it ignores those for which it would change nothing.
func (c *Cluster) Start(ids ...string) error {
	for _, id := range ids {
		if !c.IsDown(id) {
			continue
		}
		if err := c.backend.start(id); err != nil {
			return err
		}
		c.mu.Lock()
		c.running[id] = true
		c.mu.Unlock()
		c.Record("start", "start %s", id)
	}
	return nil
}

// markDown records that a node is no longer running.
func (c *Cluster) markDown(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.running, id)
	delete(c.paused, id)
	delete(c.disks, id)
}

// terminate ends each of the given processes that is running, and records an event of the given kind.
func (c *Cluster) terminate(kind string, ids []string, end func(id string) error) error {
	for _, id := range ids {
		if c.IsDown(id) {
			continue
		}
		if err := c.Resume(id); err != nil {
			return err
		}

		c.markDown(id)
		c.Record(kind, "%s %s", kind, id)
		if err := end(id); err != nil {
			return fmt.Errorf("%s %s: %w", kind, id, err)
		}
	}
	return nil
}

// Stop shuts nodes down gracefully.
func (c *Cluster) Stop(ctx context.Context, ids ...string) error {
	return c.terminate("stop", ids, func(id string) error { return c.backend.stop(ctx, id) })
}

// Kill terminates nodes abruptly. In the sim backend, they lose the writes that they have not synced. So do tablet
// servers, unless they have NoSync, which promises that rows survive a kill.
func (c *Cluster) Kill(ids ...string) error {
	return c.terminate("kill", ids, func(id string) error {
		if err := c.backend.kill(id); err != nil {
			return err
		}

		losesRows := c.Kind() == Sim && c.cfg.isTablet(id) && !c.cfg.NoSync
		if losesRows {
			return c.dropUnsynced(c.backend.dir(id))
		}
		return nil
	})
}

// KillProcess is like Kill, but tablet servers keep their unsynced writes on every backend.
func (c *Cluster) KillProcess(ids ...string) error { return c.terminate("kill", ids, c.backend.kill) }

// PowerLoss kills nodes concurrently and discards their unsynced writes. The error wraps
// ErrUnsupported if the backend or the machine cannot do this. Every backend supports
// it for tablet servers, which also need not be running.
func (c *Cluster) PowerLoss(ids ...string) error {
	tablets := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return !c.cfg.isTablet(id) })
	if err := c.damage("power-loss", tablets, c.dropUnsynced); err != nil {
		return err
	}

	nodes := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return c.cfg.isTablet(id) || c.IsDown(id) })
	if len(nodes) == 0 {
		return nil
	}
	if err := c.Supports(PowerLoss); err != nil {
		return err
	}

	errs := make([]error, len(nodes))
	var all sync.WaitGroup
	for i, id := range nodes {
		all.Go(func() { errs[i] = c.terminate("power-loss", []string{id}, c.backend.powerLoss) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// PauseLeader is the kind of event that is recorded when the last known leader is paused. The
// ordinary pause event is also recorded.
const PauseLeader = "pause-leader"

// Pause suspends nodes until Resume.
func (c *Cluster) Pause(ids ...string) error { return c.setPaused(true, ids) }

// Resume undoes Pause.
func (c *Cluster) Resume(ids ...string) error { return c.setPaused(false, ids) }

func (c *Cluster) setPaused(on bool, ids []string) error {
	for _, id := range ids {
		if c.IsDown(id) || c.IsPaused(id) == on {
			continue
		}

		do := c.backend.resume
		name := "resume"
		if on {
			do = c.backend.pause
			name = "pause"
		}
		if err := do(id); err != nil {
			return fmt.Errorf("%s %s: %w", name, id, err)
		}

		c.mu.Lock()
		c.paused[id] = on
		led := on && c.leader == id
		c.mu.Unlock()

		c.Record(name, "%s %s", name, id)
		if led {
			c.Record(PauseLeader, "%s was the leader", id)
		}
	}
	return nil
}

// IsPaused reports whether Pause is in effect for a host.
func (c *Cluster) IsPaused(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.paused[id]
}

func (c *Cluster) hosts() []string { return append(c.servers(), ClientHost) }

// Disk sets the disk mode of the given nodes, until they stop. It ignores stopped nodes, paused processes,
// and nodes that do not open.
func (c *Cluster) Disk(mode testdisk.Mode, ids ...string) error {
	if err := c.Supports(DiskFaults); err != nil {
		return err
	}

	for _, id := range ids {
		if !c.acceptsHooks(id) {
			continue
		}
		if mode != testdisk.Healthy && !c.awaitOpen(id) {
			continue
		}

		if err := c.backend.disk(id, mode); err != nil {
			return err
		}
		c.mu.Lock()
		c.disks[id] = mode
		if mode == testdisk.Healthy {
			delete(c.disks, id)
		}
		c.mu.Unlock()
		c.Record("disk-"+string(mode), "disk of %s: %s", id, mode)
	}
	return nil
}

// acceptsHooks reports whether the disk and the clock of a node can be changed. Those of a process are in its memory.
func (c *Cluster) acceptsHooks(id string) bool {
	isSuspended := c.Kind() != Sim && c.IsPaused(id)
	return !c.IsDown(id) && !isSuspended
}

// awaitOpen reports whether a node has opened its directory within a few seconds. Until then, a disk fault would
// make it exit, and only a simulation has a supervisor that starts it again.
func (c *Cluster) awaitOpen(id string) bool {
	if c.cfg.Simulation || c.IsPaused(id) {
		return true
	}

	err := Until(context.Background(), 5*time.Second, func(ctx context.Context) string {
		if _, err := c.Status(ctx, id); err != nil {
			return err.Error()
		}
		return ""
	})
	return err == nil
}

// SlowDisk makes each fsync of the given nodes take longer, also after a restart.
func (c *Cluster) SlowDisk(by time.Duration, ids ...string) error {
	if err := c.Supports(SlowDisks); err != nil {
		return err
	}

	for _, id := range ids {
		c.backend.(*sim).slowDisk(id, by)
		c.mu.Lock()
		c.slowed[id] = true
		c.mu.Unlock()
		c.Record("slow-disk", "slow-disk %s %s", id, by)
	}
	return nil
}

// ClockJump moves the wall clocks of nodes. It ignores stopped nodes and paused processes.
func (c *Cluster) ClockJump(by time.Duration, ids ...string) error {
	if err := c.Supports(ClockJumps); err != nil {
		return err
	}
	for _, id := range ids {
		if !c.acceptsHooks(id) {
			continue
		}
		if err := c.backend.clock(id, by); err != nil {
			return err
		}
		c.Record("clock-jump", "clock of %s: %s", id, by)
	}
	return nil
}

// Heal clears all network, DNS, disk and tablet faults and resumes paused nodes. It does not restart stopped
// nodes, correct clocks or deliver delayed ISR changes.
func (c *Cluster) Heal() error {
	c.dns.Heal()
	errs := []error{c.healLinks()}
	errs = append(errs, os.RemoveAll(c.cfg.faultsDir()))
	c.mu.Lock()
	pausedNow := c.paused
	c.paused = map[string]bool{}
	slowed := c.slowed
	c.slowed = map[string]bool{}
	clear(c.disks)
	c.mu.Unlock()

	for id := range slowed {
		c.backend.(*sim).slowDisk(id, 0)
	}

	for id, on := range pausedNow {
		if on {
			errs = append(errs, c.backend.resume(id))
		}
	}

	for _, id := range c.Running() {
		errs = append(errs, c.backend.disk(id, testdisk.Healthy))
	}

	c.Record("heal", "heal")
	return errors.Join(errs...)
}

// Recover calls Heal and restarts the members and the tablet servers that are not running.
func (c *Cluster) Recover() error {
	if err := c.Heal(); err != nil {
		return fmt.Errorf("heal: %w", err)
	}
	return c.Start(c.stopped()...)
}
