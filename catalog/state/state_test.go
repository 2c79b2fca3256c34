package state

import (
	"reflect"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// Rows must stop when the caller breaks out of the loop, at any row. Otherwise, the runtime panics.
func TestRows_StopsAtEveryRow(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.servers(0, 1)
	h.must(historicalTable("d.t", 2, "true"))
	h.create("d.t", "a", "b")
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("a")})
	h.must(catalog.PutKV{Key: "k"})
	h.must(syscmd.RegisterClient{})
	for stop := range slices.Collect(h.last.Rows()) {
		n := 0
		for range h.last.Rows() {
			if n == stop {
				break
			}
			n++
		}
		if n != stop {
			t.Errorf("the iteration ended after %d rows, want %d", n, stop)
		}
	}
}

func TestUpdateTime_FollowsChanges(t *testing.T) {
	h := newHistory(t)
	h.orders(1)
	h.must(catalog.PutKV{Key: "k"})
	for _, cmd := range []catalog.Command{
		catalog.AlterDatabase{Name: "shop", Comment: catalog.Some("c")},
		catalog.SetLimits{Database: "shop", Limits: catalog.Limits{Buckets: 9}},
		catalog.AlterTable{Table: "shop.orders", Comment: catalog.Some("c")},
		catalog.RescaleTable{Table: "shop.orders", Buckets: 2},
		catalog.PutKV{Key: "k"},
	} {
		h.sleep(1)
		_, event := h.try(cmd)
		row := reflect.ValueOf(event.Changes[0].After).Elem()
		wantEqual[any](t, "time of "+cmd.Kind().String(), row.FieldByName("UpdateTime").Interface(), h.env.Wall)
	}
}

func TestClusterRow_ChangesAreEvents(t *testing.T) {
	h := newHistory(t)
	for _, cmd := range []catalog.Command{
		NewTerm{Term: 1, Leader: "n1"},
		ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 1}, Level: 1},
		SetFeatureLevel{Level: 2},
		catalog.SetLimits{Limits: catalog.Limits{Buckets: 9}},
		catalog.SetMemberSettings{Voters: catalog.Some[uint32](3)},
		syscmd.ImportBatch{Import: importID, Last: true, Counters: catalog.Some(syscmd.ImportCounters{NextTable: 9})},
	} {
		_, event := h.try(cmd)
		if event == nil {
			t.Fatalf("%s has no event", cmd.Kind())
		}
		wantEqual[catalog.Object](t, "row after "+cmd.Kind().String(), event.Changes[0].After, new(h.last.Cluster()))
		h.mustNotChange(cmd)
	}
	wantEqual(t, "leader", h.last.Cluster().Leader, "n1")
}

func TestEventSize_CountsLargerVersionOfEachRow(t *testing.T) {
	small := &catalog.KeyValue{Key: "k"}
	large := &catalog.KeyValue{Key: "k", Value: make([]byte, 1000)}
	for _, change := range []catalog.Change{
		{After: large}, {Before: large}, {Before: small, After: large}, {Before: large, After: small},
	} {
		size := EventSize(&catalog.Event{Changes: []catalog.Change{change}})
		wantEqual(t, "size", size, eventBytes+changeBytes+sizeOf(large))
	}
}
