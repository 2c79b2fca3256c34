package faults

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// The parameters that name hosts. Those with the same usage differ only in what the scheduler draws.
var (
	// victims draws the round's victim, several nodes in a wide round, or a tablet server.
	victims      = hostList("HOSTS", checkHosts, drawVictims)
	oneVictim    = hostList("HOSTS", checkHosts, drawVictim)
	stoppedHosts = hostList("HOSTS", checkHosts, drawStopped)

	victimNodes = hostList("NODES", checkNodes, drawVictims)
	// victimWithPeer draws the round's victim if it is not the only node.
	victimWithPeer = hostList("NODES", checkNodes, drawVictimWithPeer)
	minority       = hostList("NODES", checkNodes, drawMinority)

	anyTablet   = hostList("TABLETS", checkTablets, func(d *draw) []string { return one(d.anyOf(d.cluster.Tablets())) })
	someTablets = hostList("TABLETS", checkTablets, func(d *draw) []string { return d.someOf(d.cluster.Tablets()) })
	allTablets  = hostList("TABLETS", checkTablets, func(*draw) []string { return one("tablets") })
	replicaSet  = hostList("TABLETS", checkTablets, func(d *draw) []string {
		return shuffled(d.rand, d.cluster.Tablets())[:history.RowReplicas]
	})
	// someOrAllTablets draws all servers in every third case.
	someOrAllTablets = hostList("TABLETS", checkTablets, func(d *draw) []string {
		if d.rand.IntN(3) == 0 {
			return one("tablets")
		}
		return d.someOf(d.cluster.Tablets())
	})
	// lossyTablets draws the one server that may lose acknowledged rows in this round.
	lossyTablets = hostList("TABLETS", checkTablets, drawLossy)
	lossyTablet  = param{usage: "TABLET", parse: parseTablet, draw: drawLossy}
	// unpoweredTablets draws servers that can lose their unsynced rows without breaking a guarantee.
	unpoweredTablets = hostList("TABLETS", checkTablets, drawUnpowered)

	sides = param{usage: "HOSTS | HOSTS [| HOSTS...]", arity: list, parse: parseSides, draw: drawSides}
	link  = param{usage: "FROM TO", arity: list, parse: parseLink, draw: drawLink}
)

func hostList(usage string, check func(cluster.Config, []string) error, draw func(*draw) []string) param {
	return param{
		usage: usage,
		arity: list,
		parse: func(cfg cluster.Config, words []string, a *args) error {
			a.groups = append(a.groups, words)
			return check(cfg, words)
		},
		draw: draw,
	}
}

func checkHosts(cfg cluster.Config, words []string) error { return cfg.CheckSelectors(words...) }

func checkNodes(cfg cluster.Config, words []string) error {
	for _, word := range words {
		if word == "tablets" || slices.Contains(cfg.TabletIDs(), word) {
			return fmt.Errorf("%s is not a node", word)
		}
	}
	return cfg.CheckSelectors(words...)
}

func checkTablets(cfg cluster.Config, words []string) error {
	allowed := append(cfg.TabletIDs(), "tablets")
	for _, word := range words {
		if !slices.Contains(allowed, word) {
			return fmt.Errorf("unknown tablet server %q, want one of: %s", word, strings.Join(allowed, " "))
		}
	}
	return nil
}

func parseTablet(cfg cluster.Config, words []string, a *args) error {
	if !slices.Contains(cfg.TabletIDs(), words[0]) {
		return fmt.Errorf("unknown tablet server %q, want one of: %s", words[0], strings.Join(cfg.TabletIDs(), " "))
	}
	a.groups = append(a.groups, words)
	return nil
}

func parseSides(cfg cluster.Config, words []string, a *args) error {
	for side := range strings.SplitSeq(strings.Join(words, " "), "|") {
		selectors := strings.Fields(side)
		if len(selectors) == 0 {
			return ErrUsage
		}
		if err := cfg.CheckSelectors(selectors...); err != nil {
			return err
		}
		for _, selector := range selectors {
			if slices.Contains(slices.Concat(a.groups...), selector) {
				return fmt.Errorf("%s is in more than one group", selector)
			}
		}
		a.groups = append(a.groups, selectors)
	}

	if len(a.groups) < 2 {
		return ErrUsage
	}
	return nil
}

func parseLink(cfg cluster.Config, words []string, a *args) error {
	if len(words) != 2 {
		return ErrUsage
	}
	if words[0] == words[1] {
		return fmt.Errorf("FROM and TO are both %s, want different hosts", words[0])
	}

	var errs []error
	for _, word := range words {
		a.groups = append(a.groups, one(word))
		if !isOutsider(word) {
			errs = append(errs, cfg.CheckSelectors(word))
		}
	}
	return errors.Join(errs...)
}

// isOutsider reports whether a host has links, but is exempt from all other faults.
func isOutsider(host string) bool { return host == cluster.ClientHost || host == cluster.ArchiveHost }

func drawVictim(d *draw) []string {
	if d.pool == onTablets {
		return one(d.anyOf(d.cluster.Tablets()))
	}
	return one(d.victimWord)
}

func drawVictims(d *draw) []string {
	if d.pool == onTablets || !d.isWide {
		return drawVictim(d)
	}

	nodes := d.cluster.Nodes()
	switch d.rand.IntN(3) {
	case 0:
		return one("all")
	case 1:
		return shuffled(d.rand, nodes)[:len(nodes)/2+1]
	default:
		return d.someOf(nodes)
	}
}

func drawVictimWithPeer(d *draw) []string {
	if len(d.cluster.Nodes()) < 2 {
		return nil
	}
	return one(d.victimWord)
}

func drawMinority(d *draw) []string {
	others := shuffled(d.rand, without(d.cluster.Nodes(), d.victim))
	if len(others) < 2 {
		return nil
	}
	return append(one(d.victimWord), others[:d.rand.IntN(len(others)/2)]...)
}

func drawStopped(d *draw) []string {
	hosts := d.cluster.Members()
	if d.pool == onTablets {
		hosts = d.cluster.Tablets()
	}
	return d.someOf(slices.DeleteFunc(hosts, func(id string) bool { return !d.cluster.IsDown(id) }))
}

func drawLossy(d *draw) []string { return one(d.lossy) }

func drawUnpowered(d *draw) []string {
	if d.cluster.NoSync() {
		return drawLossy(d)
	}
	return one(d.anyOf(d.cluster.Tablets()))
}

// drawSides separates one tablet server from the others, or up to half of the nodes from the rest.
func drawSides(d *draw) []string {
	if d.pool == onTablets {
		return slices.Insert(shuffled(d.rand, d.cluster.Tablets()), 1, "|")
	}

	// Machines that a simulation has replaced may still be running.
	nodes := slices.Concat(d.cluster.Members(), d.cluster.Running())
	slices.Sort(nodes)
	nodes = shuffled(d.rand, slices.Compact(nodes))
	if len(nodes) < 2 {
		return nil
	}
	return slices.Insert(nodes, len(nodes)/2, "|")
}

// drawLink returns a link from or to the victim. Half of the time, its other end is the clients.
func drawLink(d *draw) []string {
	other := d.anyOf(without(d.cluster.Nodes(), d.victim))
	if other == "" || d.rand.IntN(2) == 0 {
		other = cluster.ClientHost
	}
	return shuffled(d.rand, []string{d.victimWord, other})
}
