package watch_test

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
)

// source is a catalog that keeps every event. It stands in for the cluster's log.
type source struct {
	state  *state.State
	events []*catalog.Event
	// paths contains the path of every table that ever existed, taken from the table rows.
	paths map[catalog.TableID]string
	names int
}

func newSource() *source {
	return &source{state: state.New(), paths: map[catalog.TableID]string{}}
}

// apply executes commands as one Raft batch. A nil command skips a revision.
func (s *source) apply(cmds ...catalog.Command) []*catalog.Event {
	tx := s.state.Begin()
	rev := s.state.Revision()
	var out []*catalog.Event
	for _, c := range cmds {
		rev++
		if c == nil {
			continue
		}
		if _, ev := tx.Apply(rev, state.Envelope{Wall: 1000, Actor: "test"}, c); ev != nil {
			out = append(out, ev)
		}
	}

	s.state = tx.Publish()
	s.events = append(s.events, out...)
	for _, ev := range out {
		for _, c := range ev.Changes {
			for _, o := range []catalog.Object{c.Before, c.After} {
				if t, ok := o.(*catalog.Table); ok {
					s.paths[t.ID] = t.Path
				}
			}
		}
	}
	return out
}

func (s *source) tablePath(id catalog.TableID) (string, bool) {
	t, ok := s.state.TableByID(id)
	if !ok {
		return "", false
	}
	return t.Path, true
}

// eventsAfter returns the events that are newer than the given revision.
func (s *source) eventsAfter(rev catalog.Revision) []*catalog.Event {
	i, _ := slices.BinarySearchFunc(s.events, rev+1, func(e *catalog.Event, r catalog.Revision) int {
		return int(int64(e.Revision) - int64(r))
	})
	return s.events[i:]
}

var testDatabases = []string{"shop", "ads", "shopping"}

// testKey generates keys that are often prefixes of each other.
var testKey = rapid.StringOfN(rapid.RuneFrom([]rune("kl/")), 1, 4, -1)

// command generates a random command. Most of the commands change the state.
func (s *source) command(t *rapid.T) catalog.Command {
	s.names++
	db := rapid.SampledFrom(testDatabases).Draw(t, "database")
	path := db + "." + rapid.SampledFrom([]string{"a", "ab"}).Draw(t, "table")
	part := rapid.SampledFrom([]string{"p1", "p2", "p3"})
	switch rapid.IntRange(0, 13).Draw(t, "command") {
	case 0:
		return catalog.CreateDatabase{Name: db}
	case 1, 2:
		return createTable(path)
	case 3, 4:
		var specs []catalog.PartitionSpec
		for _, p := range rapid.SliceOfNDistinct(part, 1, 3, rapid.ID).Draw(t, "partitions") {
			specs = append(specs, spec(p))
		}
		return catalog.CreatePartitions{Table: path, Specs: specs, IfNotExists: true}
	case 5:
		return catalog.DropPartitions{
			Table: path, Specs: []catalog.PartitionSpec{spec(part.Draw(t, "partition"))}, IfExists: true,
		}
	case 6:
		return catalog.DropTable{Table: path, IfExists: true}
	case 7:
		return catalog.RescaleTable{Table: path, Buckets: int32(rapid.IntRange(1, 4).Draw(t, "buckets"))}
	case 8, 9, 10, 11:
		return catalog.PutKV{Key: testKey.Draw(t, "key"), Value: fmt.Append(nil, s.names)}
	case 12:
		return catalog.DeleteKV{Key: testKey.Draw(t, "key"), Prefix: true}
	default:
		return nil
	}
}

func createTable(path string) catalog.CreateTable {
	return catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](2),
	}
}

func spec(v string) catalog.PartitionSpec { return catalog.PartitionSpec{{Key: "dt", Value: v}} }

// filterChanges is the reference implementation of filters. It returns the changes in ev that a
// subscription must receive.
func (s *source) filterChanges(ev *catalog.Event, f watch.Filter, before bool) []catalog.Change {
	var out []catalog.Change
	for _, c := range ev.Changes {
		if !s.passes(ev, c, f) {
			continue
		}
		if !before && c.After != nil {
			c.Before = nil
		}
		out = append(out, c)
	}
	return out
}

// serversOf stands in for the rules of the feeds.
func serversOf(ev *catalog.Event) (ids []catalog.ServerID, all bool) {
	return []catalog.ServerID{catalog.ServerID(ev.Revision % 12)}, ev.Revision%17 == 0
}

func (s *source) passes(ev *catalog.Event, c catalog.Change, f watch.Filter) bool {
	if f.Server.Set {
		ids, all := serversOf(ev)
		return all || slices.Contains(ids, f.Server.V)
	}
	if len(f.Kinds) > 0 && !slices.Contains(f.Kinds, c.Kind()) {
		return false
	}
	if len(f.Databases)+len(f.Tables)+len(f.KeyPrefix) == 0 {
		return true
	}

	row := c.After
	if row == nil {
		row = c.Before
	}

	var id catalog.TableID
	switch r := row.(type) {
	case *catalog.KeyValue:
		return f.KeyPrefix != "" && strings.HasPrefix(r.Key, f.KeyPrefix)
	case *catalog.Database:
		return slices.Contains(f.Databases, r.Name)
	case *catalog.Table:
		id = r.ID
	case *catalog.Partition:
		id = r.Table
	case *catalog.DroppedObject:
		id = r.Table
	default:
		return false
	}

	path := s.paths[id]
	return slices.Contains(f.Tables, path) ||
		slices.ContainsFunc(f.Databases, func(d string) bool { return strings.HasPrefix(path, d+".") })
}

// nonblockingContext is a context that is done as soon as a caller would block on it.
type nonblockingContext struct {
	context.Context
	waited bool
}

var checkOpen = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

func (p *nonblockingContext) Done() <-chan struct{} {
	p.waited = true
	return checkOpen
}

func (p *nonblockingContext) Err() error {
	if p.waited {
		return context.Canceled
	}
	return nil
}

// try returns the next batch, or false if no batch is available.
func try(s *watch.Subscription) (watch.Batch, bool, error) {
	p := &nonblockingContext{Context: context.Background()}
	b, err := s.Next(p)
	// Must be the unwrapped error of nonblockingContext.
	if err != nil && p.waited && err == context.Canceled {
		return b, false, nil
	}
	return b, err == nil, err
}

func incarnation(n uint64) catalog.Incarnation { return catalog.Incarnation{Number: n, Random: n * 7} }
