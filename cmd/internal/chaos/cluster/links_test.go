package cluster

import (
	"fmt"
	"testing"
)

// In a ring, every node is connected to a majority, and no two nodes to the same one.
func TestRing(t *testing.T) {
	for nodes := MinRing; nodes <= 7; nodes++ {
		c := NewSim(Config{Nodes: nodes})
		if err := c.Ring(c.Nodes()); err != nil {
			t.Fatal(err)
		}

		seen := map[string]bool{}
		for _, id := range c.Nodes() {
			var reached []string
			for _, other := range c.Nodes() {
				if c.net.faults().connected(id, other) {
					reached = append(reached, other)
				}
			}
			if len(reached) <= nodes/2 || len(reached) == nodes || seen[fmt.Sprint(reached)] {
				t.Errorf("%d nodes: %s reaches %v, want a majority of its own", nodes, id, reached)
			}
			seen[fmt.Sprint(reached)] = true
		}
	}
}

func TestLinks_ReachMajority(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	for name, c := range map[string]struct {
		cut     []direction
		healthy []string
		want    bool
	}{
		"no faults":                  {nil, all, true},
		"one isolated":               {between(all, "n1"), all, true},
		"one isolated, another down": {between(all, "n1"), all[:2], false},
		"one direction":              {[]direction{{"n1", "n2"}}, all[:2], false},
		"clients with the minority":  {append(between(all, "n1"), between(all[1:], ClientHost)...), all, false},
	} {
		faults := links{}
		for _, k := range c.cut {
			faults[k] = link{cut: true}
		}
		if got := faults.reachMajority(c.healthy, 2); got != c.want {
			t.Errorf("%s: reachMajority() = %t, want %t", name, got, c.want)
		}
	}
}
