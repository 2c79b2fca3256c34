package raftnode

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
)

// stateHealth returns the faults that the replicated state shows. Every node reports
// them.
func stateHealth(st *catalog.State) (out []HealthIssue) {
	add := func(code, what string) {
		if what != "" {
			out = append(out, HealthIssue{Code: code, Message: what})
		}
	}
	add(catalog.ErrClockJump.String(), heldByTime(st.Cluster().Clocks))
	add("TOO_MANY_CLIENTS", clientLimitWarning(st))
	add(catalog.ErrTableImporting.String(), unfinishedImports(st))
	return out
}

// heldByTime returns why nothing is deleted by age now; empty if deletions are not
// delayed.
func heldByTime(c catalog.Clocks) string {
	held := time.Duration(c.Held()) * time.Millisecond
	if held == 0 {
		return ""
	}
	return fmt.Sprintf("the time of the cluster, now %s, jumped by more than %s, or a snapshot was restored: nothing is deleted by age for another %s; "+
		"if that time is wrong, set the clocks of the voters right before", time.UnixMilli(int64(c.Wall)).UTC().Format(time.RFC3339),
		time.Duration(catalog.MaxClockStep)*time.Millisecond, held.Round(time.Second))
}

// clientLimitWarning reports that client records are nearly used up, and the name with the most
// records; empty if they are not.
func clientLimitWarning(st *catalog.State) string {
	n := st.Counts().Clients
	if n < catalog.MaxClients*9/10 {
		return ""
	}
	names := map[string]int{}
	for c := range st.Clients() {
		names[c.Name]++
	}
	most := slices.MaxFunc(slices.Sorted(maps.Keys(names)), func(a, b string) int { return cmp.Compare(names[a], names[b]) })
	return fmt.Sprintf("%d of %d client records are taken, %d by clients named %q; when all are, a new client takes the place of those that were silent longest: "+
		"close clients that are done, or register them with a shorter time to live", n, catalog.MaxClients, names[most], most)
}

// unfinishedImports names the tables that wait for the rest of their import.
func unfinishedImports(st *catalog.State) string {
	const named = 3
	var paths []string
	count := 0
	for i := range st.Imports() {
		for _, id := range i.Tables {
			if t, ok := st.TableByID(id); ok && count < named {
				paths = append(paths, t.Path)
			}
			count++
		}
	}
	if count == 0 {
		return ""
	}
	if count > named {
		paths = append(paths, fmt.Sprintf("%d more", count-named))
	}
	return fmt.Sprintf("%s: an import under way, or cut off, has not finished them, and they have no routes; import the same file again, which goes on where it was, or drop them",
		strings.Join(paths, ", "))
}
