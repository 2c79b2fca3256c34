package server

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
)

// mixedState has keys, and databases with tables. Table a.big is being purged, and has been created again.
func mixedState(t *testing.T) *state.State {
	tx := state.New().Begin()
	var rev catalog.Revision
	do := func(cmd catalog.Command) {
		rev++
		if res, _ := tx.Apply(rev, state.Envelope{Wall: 1}, cmd); res.Err() != nil {
			t.Fatalf("%s: %v", cmd.Kind(), res.Err())
		}
	}
	createTable := func(path string, partitions int) {
		do(catalog.CreateTable{
			Table: path, Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](1),
		})
		var specs []catalog.PartitionSpec
		for i := range partitions {
			specs = append(specs, catalog.PartitionSpec{{Key: "dt", Value: fmt.Sprint(i)}})
		}
		for part := range slices.Chunk(specs, 1000) {
			do(catalog.CreatePartitions{Table: path, Specs: part})
		}
	}

	for _, name := range []string{"a", "ab"} {
		do(catalog.CreateDatabase{Name: name})
		createTable(name+".t", 2)
		createTable(name+".t2", 3)
		do(catalog.PutKV{Key: name + "/1"})
		do(catalog.PutKV{Key: name + "/2"})
	}
	createTable("a.big", 20_000)
	do(catalog.DropTable{Table: "a.big"})
	createTable("a.big", 1)
	return tx.Publish()
}

// A snapshot visits the rows that it sends, and of the others only drop records.
func TestWatchFilter_Rows(t *testing.T) {
	st := mixedState(t)
	partitions := []catalog.ObjectKind{catalog.ObjectPartition}
	for _, tc := range []struct {
		filter watch.Filter
		want   string
	}{
		{watch.Filter{}, "map[cluster:1 database:2 table:6 partition:20011 kv:4 dropped:1]"},
		{watch.Filter{KeyPrefix: "a/", Kinds: []catalog.ObjectKind{catalog.ObjectKeyValue}}, "map[kv:2]"},
		{watch.Filter{Databases: []string{"ab"}}, "map[database:1 table:2 partition:5]"},
		{watch.Filter{Databases: []string{"a", "none"}}, "map[database:1 table:4 partition:20006 dropped:1]"},
		{watch.Filter{Tables: []string{"a.t"}}, "map[table:1 partition:2]"},
		{watch.Filter{Tables: []string{"a.t"}, Kinds: partitions}, "map[partition:2]"},
		{watch.Filter{Tables: []string{"a.big"}}, "map[table:2 partition:20001 dropped:1]"},
		{watch.Filter{Kinds: []catalog.ObjectKind{catalog.ObjectDatabase}}, "map[database:2]"},
	} {
		f := watchFilter{tc.filter}
		counts := map[catalog.ObjectKind]int{}
		for _, o := range slices.DeleteFunc(slices.Collect(f.rows(st)), f.excludesDrop) {
			counts[o.Object()]++
		}
		if got := fmt.Sprint(counts); got != tc.want {
			t.Errorf("filter %+v selects %s, want %s", tc.filter, got, tc.want)
		}
	}
}
