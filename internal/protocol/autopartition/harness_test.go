package autopartition

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

func itoa(n int) string { return strconv.Itoa(n) }

// testCatalog is a catalog with one table, d.t, and a manual clock.
type testCatalog struct {
	t      testing.TB
	st     *state.State
	rev    catalog.Revision
	wall   catalog.Millis
	forced int
	keys   []string
}

func newTestCatalog(t testing.TB, now string) *testCatalog {
	w := &testCatalog{t: t, st: state.New()}
	w.now(now)
	w.must(catalog.CreateDatabase{Name: "d"})
	return w
}

func (w *testCatalog) try(cmd catalog.Command) error {
	w.t.Helper()
	w.rev++
	tx := w.st.Begin()
	res, _ := tx.Apply(w.rev, state.Envelope{Wall: w.wall, Lease: w.wall}, cmd)
	w.st = tx.Publish()
	if err := w.st.Check(); err != nil {
		w.t.Fatalf("check after %s: %v", cmd.Kind(), err)
	}
	return res.Err()
}

func (w *testCatalog) must(cmd catalog.Command) {
	w.t.Helper()
	if err := w.try(cmd); err != nil {
		w.t.Fatalf("%s: %v", cmd.Kind(), err)
	}
}

func (w *testCatalog) now(text string) { w.wall = at(w.t, text) }
func (w *testCatalog) later(hours int) {
	w.wall += catalog.Millis(time.Duration(hours) * time.Hour / time.Millisecond)
}
func (w *testCatalog) clocks() catalog.Clocks { return catalog.Clocks{Wall: w.wall, Lease: w.wall} }
func (w *testCatalog) row() *catalog.Table    { t, _ := w.st.Table("d.t"); return t }
func (w *testCatalog) value(v string) catalog.PartitionSpec {
	return catalog.PartitionSpec{{Key: w.keys[0], Value: v}}
}

// table creates the table d.t. Auto partitioning is enabled unless the given properties disable it. There is
// no grace period by default.
func (w *testCatalog) table(keys []string, props map[string]string) {
	w.t.Helper()
	c := catalog.CreateTable{Table: "d.t", Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}}, PartitionKeys: keys}
	for _, k := range keys {
		c.Columns = append(c.Columns, catalog.NewColumn{Name: k, Type: "STRING"})
	}
	if _, ok := props[catalog.PropAutoEnabled]; !ok {
		props[catalog.PropAutoEnabled] = "true"
	}
	if _, ok := props[catalog.PropGracePeriod]; !ok {
		props[catalog.PropGracePeriod] = "0"
	}
	c.Properties = properties(props)
	w.keys = keys
	w.must(c)
}

// force alters the table, which makes today's partitions due immediately.
func (w *testCatalog) force() {
	w.t.Helper()
	w.forced++
	w.must(catalog.AlterTable{Table: "d.t", Set: []catalog.Property{{Key: "touched", Value: itoa(w.forced)}}})
}

func (w *testCatalog) spec(name string) (spec catalog.PartitionSpec) {
	for i, v := range strings.Split(name, "$") {
		spec = append(spec, catalog.Property{Key: w.keys[i], Value: v})
	}
	return spec
}

func (w *testCatalog) create(names ...string) {
	w.t.Helper()
	for _, n := range names {
		w.must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{w.spec(n)}})
	}
}

func (w *testCatalog) drop(names ...string) {
	w.t.Helper()
	for _, n := range names {
		w.must(catalog.DropPartitions{Table: "d.t", Specs: []catalog.PartitionSpec{w.spec(n)}})
	}
}

func (w *testCatalog) strategy() *Strategy {
	w.t.Helper()
	s, err := NewStrategy(w.row())
	if err != nil {
		w.t.Fatal(err)
	}
	return &s
}

// run applies the steps that are due and returns them.
func (w *testCatalog) run() (ops []string) {
	w.t.Helper()
	steps := w.strategy().Plan(w.st, w.row(), w.clocks())
	expire := state.ExpirePartitions{Table: w.row().ID, Revision: w.row().Revision}
	for _, p := range steps.Retain {
		expire.Retained = append(expire.Retained, p.ID)
		ops = append(ops, "unseal "+p.Name)
	}
	for _, p := range steps.Expire {
		expire.Expired = append(expire.Expired, p.ID)
	}

	w.must(expire)
	for _, p := range steps.Expire {
		if _, exists := w.st.PartitionByID(p.ID); exists {
			ops = append(ops, "seal "+p.Name)
		} else {
			ops = append(ops, "drop "+p.Name)
		}
	}

	slices.Sort(ops)
	for _, v := range steps.Create {
		w.must(catalog.CreatePartitions{Table: "d.t", Automatic: true, Specs: []catalog.PartitionSpec{w.value(v)}})
		ops = append(ops, "create "+v)
	}

	if again := w.strategy().Plan(w.st, w.row(), w.clocks()); !again.Empty() && !steps.More {
		w.t.Errorf("plan is not empty after applying %v: %+v", ops, again)
	}
	return ops
}

func (w *testCatalog) names() []string {
	out := []string{}
	for p := range w.st.Partitions(w.row().ID, "") {
		out = append(out, p.Name)
	}
	return out
}
