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
)

// record appends an action to the event list. The state of the cluster must already reflect it.
func (c *Cluster) record(kind, format string, args ...any) {
	faults := c.net.faults()
	tabletFault := c.delaysISRChanges() || c.hasTabletFaults()
	c.mu.Lock()
	defer c.mu.Unlock()

	members := slices.Concat(c.ids, c.joined)
	healthy := slices.DeleteFunc(slices.Clone(members), func(id string) bool {
		return !c.running[id] || c.paused[id] || c.disks[id] != ""
	})
	tabletDown := slices.ContainsFunc(c.Tablets(), func(id string) bool { return !c.running[id] || c.paused[id] })
	isMisdirected := func(id string) bool { return c.dns.isMisdirected(hostName(id)) }
	reachable := slices.DeleteFunc(slices.Clone(healthy), isMisdirected)
	c.counts[kind]++
	c.events = append(c.events, Event{
		At: time.Since(c.started), Kind: kind, Text: fmt.Sprintf(format, args...),
		Faulty:     len(faults) > 0 || len(healthy) < len(members) || tabletDown || tabletFault || c.dns.isFaulty(),
		NoMajority: !faults.reachMajority(reachable, len(members)/2+1),
	})
}

// count counts an effect of an action.
func (c *Cluster) count(kind string) {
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

// Counts returns how many times each kind of action was performed and how many leader changes were
// observed.
func (c *Cluster) Counts() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.counts)
}

// Selectors lists the words that Select accepts in addition to node IDs.
var Selectors = []string{"leader", "follower", "followers", "majority", "all", "last", "down", "tablets"}

// Select resolves selectors to node IDs. A selector is a node ID, "leader", "follower" (any one
// follower), "followers", "all", "last" (the previous selection), "down" (the members and tablet
// servers that are not running), "majority" (the smallest quorum), "tablets" or a tablet server.
func (c *Cluster) Select(ctx context.Context, words ...string) ([]string, error) {
	var out []string
	for _, w := range words {
		switch w {
		case "all":
			out = append(out, c.ids...)
		case "last":
			c.mu.Lock()
			out = append(out, c.last...)
			c.mu.Unlock()
		case "down":
			out = append(out, c.stopped()...)
		case "tablets":
			out = append(out, c.Tablets()...)
		case "majority":
			out = append(out, c.ids[:len(c.ids)/2+1]...)
		case "leader", "follower", "followers":
			ids, err := c.selectByRole(ctx, w)
			if err != nil {
				return nil, err
			}
			out = append(out, ids...)
		default:
			if !slices.Contains(c.ids, w) && !slices.Contains(c.spares, w) && !c.cfg.isTablet(w) {
				return nil, fmt.Errorf("unknown node %q", w)
			}
			out = append(out, w)
		}
	}

	c.mu.Lock()
	c.last = slices.Clone(out)
	c.mu.Unlock()
	return out, nil
}

// selectByRole resolves "leader", "follower" or "followers".
func (c *Cluster) selectByRole(ctx context.Context, role string) ([]string, error) {
	leader, err := c.AwaitLeader(ctx, "")
	if err != nil {
		return nil, err
	}
	if role == "leader" {
		return []string{leader}, nil
	}

	followers := slices.DeleteFunc(c.Running(), func(id string) bool { return id == leader })
	if len(followers) == 0 {
		return nil, errors.New("no follower is running")
	}
	if role == "follower" {
		return followers[:1], nil
	}
	return followers, nil
}

// stopped returns the members and the tablet servers that are not running.
func (c *Cluster) stopped() []string {
	return slices.DeleteFunc(append(c.Members(), c.Tablets()...), func(id string) bool { return !c.IsDown(id) })
}

// Start starts nodes without waiting for them to open.
func (c *Cluster) Start(ids ...string) error {
	for _, id := range ids {
		if err := c.backend.start(id); err != nil {
			return err
		}
		c.mu.Lock()
		c.running[id] = true
		c.mu.Unlock()
		c.record("start", "start %s", id)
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

// Stop shuts nodes down gracefully.
func (c *Cluster) Stop(ctx context.Context, ids ...string) error {
	for _, id := range ids {
		c.markDown(id)
		c.record("stop", "stop %s", id)
		if err := c.backend.stop(ctx, id); err != nil {
			return fmt.Errorf("stop %s: %w", id, err)
		}
	}
	return nil
}

// Kill terminates nodes abruptly.
func (c *Cluster) Kill(ids ...string) error {
	for _, id := range ids {
		c.markDown(id)
		c.record("kill", "kill %s", id)
		if err := c.backend.kill(id); err != nil {
			return fmt.Errorf("kill %s: %w", id, err)
		}
	}
	return nil
}

// PowerLoss kills nodes concurrently and discards their unsynced writes. The error wraps
// ErrUnsupported if the backend or the machine cannot do this. Every backend supports
// it for tablet servers, which also need not be running.
func (c *Cluster) PowerLoss(ids ...string) error {
	tablets := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return !c.cfg.isTablet(id) })
	ids = slices.DeleteFunc(slices.Clone(ids), c.cfg.isTablet)
	if err := c.dropUnsynced(tablets); err != nil || len(ids) == 0 {
		return err
	}
	if err := c.Supports(PowerLoss); err != nil {
		return err
	}

	errs := make([]error, len(ids))
	var all sync.WaitGroup
	for i, id := range ids {
		all.Go(func() {
			errs[i] = c.backend.powerLoss(id)
			if errs[i] == nil {
				c.markDown(id)
				c.record("power-loss", "power-loss %s", id)
			}
		})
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

		c.record(name, "%s %s", name, id)
		if led {
			c.record(PauseLeader, "%s was the leader", id)
		}
	}
	return nil
}

func (c *Cluster) hosts() []string { return append(c.servers(), ClientHost) }

// Disk sets the disk mode of the given nodes.
func (c *Cluster) Disk(mode DiskMode, ids ...string) error {
	if err := c.Supports(DiskFaults); err != nil {
		return err
	}

	for _, id := range ids {
		if err := c.backend.disk(id, mode); err != nil {
			return err
		}
		c.mu.Lock()
		c.disks[id] = mode
		if mode == DiskHealthy {
			delete(c.disks, id)
		}
		c.mu.Unlock()
		c.record("disk-"+string(mode), "disk of %s: %s", id, mode)
	}
	return nil
}

// ClockJump moves the wall clocks of nodes.
func (c *Cluster) ClockJump(by time.Duration, ids ...string) error {
	if err := c.Supports(ClockJumps); err != nil {
		return err
	}
	for _, id := range ids {
		if err := c.backend.clock(id, by); err != nil {
			return err
		}
		c.record("clock-jump", "clock of %s: %s", id, by)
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
	clear(c.disks)
	c.mu.Unlock()

	for id, on := range pausedNow {
		if on {
			errs = append(errs, c.backend.resume(id))
		}
	}

	for _, id := range c.Running() {
		errs = append(errs, c.backend.disk(id, DiskHealthy))
	}

	c.record("heal", "heal")
	return errors.Join(errs...)
}

// Recover calls Heal and restarts the members and the tablet servers that are not running.
func (c *Cluster) Recover() error {
	if err := c.Heal(); err != nil {
		return fmt.Errorf("heal: %w", err)
	}
	return c.Start(c.stopped()...)
}
