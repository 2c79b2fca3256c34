package autopartition

import (
	"iter"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
)

// maxSteps is the maximum number of drops in a plan, and also the maximum number of creations.
var maxSteps = knob.New("autopartition.maxSteps", 1024, 1)

// Steps are the changes that are due for one table. Apply the drops first, because they may free up
// quota for the creations.
type Steps struct {
	// Drop lists the partitions to drop. They are rows of the state that was passed to Plan.
	Drop []*catalog.Partition
	// Create lists the partition key values to create, in chronological order.
	Create []string
	// Held is true if some creations were deferred because they would exceed the table's partition
	// limit.
	Held bool
	// More is true if the plan was truncated at maxSteps. In that case, the caller should apply the
	// steps and call Plan again.
	More bool
}

// Empty reports whether there is nothing to do.
func (s Steps) Empty() bool { return len(s.Drop) == 0 && len(s.Create) == 0 }

// State is the part of *state.State that this package reads.
type State interface {
	Limits(database string) catalog.Limits
	Table(path string) (*catalog.Table, bool)
	Partition(table catalog.TableID, name string) (*catalog.Partition, bool)
	Partitions(table catalog.TableID, from string) iter.Seq[*catalog.Partition]
	PartitionCount(table catalog.TableID) int
}

// Plan returns the steps that are due for table t at the given wall-clock time. The plan is empty
// if the table is not auto partitioned, is dropped, or is being imported.
//
// Plan is deterministic. If More is false and the steps are applied, later plans are empty until
// the time advances or the table changes.
func (s *Strategy) Plan(st State, t *catalog.Table, wall catalog.Millis) Steps {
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

// planDrops collects the partitions that are older than the earliest retained value. Partitions are
// sorted by name, and a name starts with the value of the first partition key. If that key is the
// auto partition key, the scan can therefore stop early.
func (s *Strategy) planDrops(st State, t *catalog.Table, earliest string, out *Steps) {
	for p := range st.Partitions(t.ID, "") {
		if s.KeyIndex == 0 && p.Name >= earliest {
			break
		}
		if !s.isBefore(s.valueOf(p), earliest) {
			continue
		}
		if len(out.Drop) == maxSteps.Get() {
			out.More = true
			break
		}
		out.Drop = append(out.Drop, p)
	}
}

// valueOf extracts the value of the auto partition key from a partition's name.
func (s *Strategy) valueOf(p *catalog.Partition) string {
	rest := p.Name
	for range s.KeyIndex {
		_, rest, _ = strings.Cut(rest, "$")
	}
	value, _, _ := strings.Cut(rest, "$")
	return value
}

// creationTime returns the time that determines which partitions must exist. This is the wall-clock
// time minus the table's delay. The result is never earlier than the table's last modification, so
// partitions are due immediately after a table is created or altered.
func (s *Strategy) creationTime(t *catalog.Table, wall catalog.Millis) catalog.Millis {
	return max(wall-catalog.Millis(s.Delay/time.Millisecond), min(t.UpdateTime, wall))
}

// planCreates collects the partitions to create, in chronological order. Apart from skipped values,
// each iteration finds an existing partition, adds a new one or ends the loop. The cost is
// therefore bounded by the partition limit, even if num-precreate is huge.
func (s *Strategy) planCreates(
	st State, t *catalog.Table, at catalog.Millis, earliest string, room int, out *Steps,
) {
	previous := ""
	for k := range s.Precreate {
		value, ok := s.Value(at, k)
		if !ok {
			return // beyond year 9999
		}
		if value == previous || value < earliest {
			continue // skip an hour repeated by daylight saving time, or an expired value
		}

		previous = value
		if _, exists := st.Partition(t.ID, value); exists {
			continue
		}

		switch {
		case len(out.Create) >= room:
			out.Held = true
			return
		case len(out.Create) == maxSteps.Get():
			out.More = true
			return
		}
		out.Create = append(out.Create, value)
	}
}
