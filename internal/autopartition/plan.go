package autopartition

import (
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
)

// maxSteps bounds the drops and, by itself, the creations of one plan.
const maxSteps = 1024

// Steps are the changes that are due for one table. The drops come first, as
// they may make room for the creations.
type Steps struct {
	// Drop are partition rows of the state from which the plan was made.
	Drop []*catalog.Partition
	// Create are values of the table's only partition key, in order of time.
	Create []string
	// Held says that some creations are due but would exceed the table's limit
	// of partitions.
	Held bool
	// More says that the plan reached maxSteps: plan again after these steps.
	More bool
}

// Empty reports whether there is nothing to do.
func (s Steps) Empty() bool { return len(s.Drop) == 0 && len(s.Create) == 0 }

// Plan returns the steps that are due for a table of a state at a wall time.
// There are none for a table that is not partitioned automatically, is dropped
// or is still being imported. The same state and time always give the same plan.
// After its steps the next plan is empty, unless the time or the table changed.
func (s *Strategy) Plan(st *catalog.State, t *catalog.Table, wall catalog.Millis) Steps {
	var out Steps
	if !s.Enabled || t.Dropped || t.Importing() {
		return out
	}
	earliest, bounded := s.Earliest(wall)
	if bounded {
		s.planDrops(st, t, earliest, &out)
	}
	room := int(st.Limits(t.Database()).Partitions) - st.PartitionCount(t.ID) + len(out.Drop)
	s.planCreates(st, t, s.creationTime(t, wall), earliest, room, &out)
	return out
}

// planDrops iterates over the partitions and collects those below earliest.
// Names begin with the value of the first key, so the iteration can end early if
// that is the auto key.
func (s *Strategy) planDrops(st *catalog.State, t *catalog.Table, earliest string, out *Steps) {
	for p := range st.Partitions(t.ID, "") {
		if s.KeyIndex == 0 && p.Name >= earliest {
			break
		}
		if !s.before(s.valueOf(p), earliest) {
			continue
		}
		if len(out.Drop) == maxSteps {
			out.More = true
			break
		}
		out.Drop = append(out.Drop, p)
	}
}

// valueOf returns the value of the auto key from a partition's name.
func (s *Strategy) valueOf(p *catalog.Partition) string {
	rest := p.Name
	for range s.KeyIndex {
		_, rest, _ = strings.Cut(rest, "$")
	}
	value, _, _ := strings.Cut(rest, "$")
	return value
}

// creationTime returns the time for which partitions have to exist: the wall
// time less the delay, but not before the last change of the table, because a
// change makes partitions due at once.
func (s *Strategy) creationTime(t *catalog.Table, wall catalog.Millis) catalog.Millis {
	return max(wall-catalog.Millis(s.Delay/time.Millisecond), min(t.Wall, wall))
}

// planCreates checks one value after the other. Each value either exists, uses
// up room or ends the loop, so that even a huge num-precreate costs no more than
// the limit of partitions.
func (s *Strategy) planCreates(st *catalog.State, t *catalog.Table, at catalog.Millis, earliest string, room int, out *Steps) {
	previous := ""
	for k := range s.Precreate {
		value, ok := s.Value(at, k)
		if !ok {
			return // beyond year 9999
		}
		if value == previous || value < earliest {
			continue // an hour that daylight saving repeats, or a value that is too old already
		}
		previous = value
		if _, exists := st.Partition(t.ID, value); exists {
			continue
		}
		switch {
		case len(out.Create) >= room:
			out.Held = true
			return
		case len(out.Create) == maxSteps:
			out.More = true
			return
		}
		out.Create = append(out.Create, value)
	}
}
