package client

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// A response about a dropped table or partition, or from an older incarnation, changes nothing. A
// newer incarnation replaces everything.
func TestRouterLayout_IgnoresStaleResponses(t *testing.T) {
	reply := func(
		incarnation uint64, table catalog.TableID, revision catalog.Revision, names ...string,
	) *routing.Layout {
		t.Helper()
		row := &catalog.Table{
			ID: table, Path: orders, Buckets: 2, PartitionKeys: []string{"dt"},
			Schemas: []catalog.Schema{
				{ID: 1, Columns: []catalog.Column{{ID: 1, Name: "a", Type: "INT"}, {ID: 2, Name: "dt", Type: "STRING"}}},
			},
			History: []catalog.LayoutEntry{{Buckets: 2}},
		}

		var list []*catalog.Partition
		for _, name := range names {
			list = append(list, &catalog.Partition{ID: catalog.PartitionID(name[0]), Table: table, Name: name, Buckets: 2})
		}

		l, err := routing.NewLayout(catalog.Incarnation{Number: incarnation}, revision, row, list, nil)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}

	r := routerLayout{assign: newAssigners(false, 1, noRefresh), limit: 3}
	known := func(what, want string) {
		t.Helper()
		got := "nothing"
		if l := r.current.Load(); l != nil {
			got = ""
			for _, p := range l.Known() {
				got += p.Name
			}
		}
		if got != want {
			t.Errorf("%s: cached partitions = %q, want %q", what, got, want)
		}
	}

	add := func(l *routing.Layout, name string) bool { _, ok := r.add(l, []string{name}); return ok }
	early := reply(1, 3, 5, "a", "b")
	if !add(early, "a") || !add(reply(1, 3, 6), "a") || !add(reply(1, 3, 6, "c"), "c") {
		t.Error("a response for the current table was treated as stale")
	}

	known("partition a was dropped", "bc")
	add(early, "a")
	known("a late response has partition a", "bc")
	add(reply(1, 3, 7, "d"), "d")
	known("three partitions", "bcd")
	add(reply(1, 3, 8, "e"), "e")
	known("more than three partitions", "e")
	r.dropTable(3)
	if add(early, "a") {
		t.Error("a response for a dropped table was accepted")
	}

	known("the table was dropped", "nothing")
	if !add(reply(2, 1, 1, "a"), "a") || add(reply(1, 4, 9, "b"), "b") {
		t.Error("a response from an older incarnation was accepted")
	}
	known("another incarnation", "a")
}
