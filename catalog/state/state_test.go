package state

import (
	"fmt"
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

func TestHasDurableData(t *testing.T) {
	session := AttachSession{PasswordHash: make([]byte, SessionHashBytes), TTL: 1000}
	for name, tt := range map[string]struct {
		commands []catalog.Command
		want     bool
	}{
		"empty": {nil, false},
		"lock": {
			[]catalog.Command{syscmd.RegisterClient{}, catalog.PutKV{Key: "lock/a/1.1", Session: 1}}, false,
		},
		"ZooKeeper session": {[]catalog.Command{session}, false},
		"key":               {[]catalog.Command{catalog.PutKV{Key: "k"}}, true},
		"counter":           {[]catalog.Command{catalog.AllocateIDs{Counter: "c", Count: 1}}, true},
		"database":          {[]catalog.Command{catalog.CreateDatabase{Name: "d"}}, true},
	} {
		tx := New().Begin()
		for i, cmd := range tt.commands {
			if res, _ := tx.Apply(catalog.Revision(i+1), Envelope{}, cmd); res.Rejection.Code != catalog.Done {
				t.Fatalf("%s: %v", name, res.Err())
			}
		}
		if got := tx.Publish().HasDurableData(); got != tt.want {
			t.Errorf("%s: HasDurableData() = %t, want %t", name, got, tt.want)
		}
	}
}

// A Loader counts a placement once for all partitions that share it, and must arrive at the loads of a scan.
func TestLoader_CountsLoads(t *testing.T) {
	h := newHistory(t)
	h.servers(0, 1, 2)
	h.orders(4)
	create := catalog.CreatePartitions{Table: "shop.orders"}
	for i := range 5000 { // more than it defers
		create.Specs = append(create.Specs, dt(fmt.Sprint(i))...)
	}
	h.must(create)
	original := h.tx.Publish()

	for _, sharesPlacements := range []bool{false, true} {
		shared := map[catalog.Placement]*catalog.Placement{}
		loader := NewLoader()
		for row := range original.Rows() {
			if p, ok := row.(*catalog.Partition); ok {
				if shared[*p.Placement] == nil || !sharesPlacements {
					shared[*p.Placement] = new(*p.Placement)
				}
				copied := *p
				copied.Placement = shared[*p.Placement]
				row = &copied
			}
			loader.Add(row)
		}

		if err := loader.FinishUnverified(original.Revision()).Check(); err != nil {
			t.Errorf("shared placements = %t: %v", sharesPlacements, err)
		}
	}
}
