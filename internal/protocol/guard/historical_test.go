package guard

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// historicalNeeds are the properties that a table needs for a historical partition.
var historicalNeeds = []catalog.Property{
	{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropLakeEnabled, Value: "true"}, {
		Key: catalog.PropLakeFormat, Value: "paimon",
	},
}

// A lookup in a dropped partition is routed to the historical partition using the dropped
// partition's bucket count, even after a rescale. If several dropped partitions had the same name, the
// most recent one's bucket count applies. Rows that shared a bucket in the dropped partition go to the
// same server.
func TestHistorical_UsesDroppedPartitionCount(t *testing.T) {
	w := testlayout.New(t, historicalNeeds...)
	historical := catalog.AlterTable{Table: "d.t", Set: []catalog.Property{{Key: catalog.PropHistorical, Value: "true"}}}
	drop := func(name string) {
		w.Must(catalog.DropPartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: name}}}})
	}
	w.Must(historical) // 2 buckets
	w.Create("p1")
	w.RescaleWithLake(4)
	w.Create("p2")
	w.Create("again")
	drop("again")
	w.RescaleWithLake(3)
	w.Create("p3")
	w.Create("again")
	l := w.Layout()
	list := []string{"p1", "p2", "p3", "again"}
	own := map[string][]routing.Route{}
	for _, name := range list {
		for a := range int32(12) {
			r, err := l.Route(testlayout.Row(a, name), &routing.Scratch{})
			if err != nil {
				t.Fatal(err)
			}
			own[name] = append(own[name], r)
		}
	}

	for _, name := range list {
		drop(name)
	}

	st := w.State()
	l = w.Layout()
	tab := l.Table()
	hist, _ := l.Partition(catalog.HistoricalPartition)
	g := newTestGuard(t)
	u := Update{Epochs: map[catalog.TableID]catalog.Epoch{tab.ID: tab.Epoch}}
	for b := range hist.Count {
		u.Activations = append(
			u.Activations,
			active(routing.TableBucket{Table: tab.ID, Partition: hist.ID, Bucket: b}, hist.Count, 0, 0)...)
	}

	g.Apply(u)
	for p := range st.PastPartitions(tab.ID) {
		u.Past = append(u.Past, p)
	}

	for _, name := range list {
		kept, _ := st.PastCount(tab.ID, name)
		count, err := routing.PastCount(tab, name, kept)
		if err != nil {
			t.Fatal(err)
		}

		for a, was := range own[name] {
			r, err := l.Historical(testlayout.Row(int32(a), name), count, &routing.Scratch{})
			want := routing.PastBucket{Partition: name, Bucket: was.Bucket, Count: was.Count}
			if err != nil || r.Past != want || r.Partition != hist.ID || r.Count != 2 || r.Bucket != was.Bucket%2 {
				t.Fatalf("Historical() = %+v, %v; want past bucket %+v", r, err, want)
			}
			if got := g.CheckHistorical(r.Request(), r.Past); got != catalog.ErrUnknownTableOrBucket {
				t.Errorf("before the feed reported partition %s: code = %v, want UNKNOWN_TABLE_OR_BUCKET", name, got)
			}
		}
	}

	g.Apply(u)
	r, err := l.Historical(testlayout.Row(2, "again"), 3, &routing.Scratch{})
	if err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		name  string
		count int32 // the bucket count sent for the historical partition
		past  routing.PastBucket
		want  catalog.Code
	}{
		{"valid", 2, r.Past, catalog.Done},
		{"the count of the partition that had the name before", 2, routing.PastBucket{Partition: "again", Bucket: r.Past.Bucket, Count: 4}, catalog.ErrStaleMetadata},
		{"no count", 2, routing.PastBucket{Partition: "again"}, catalog.ErrStaleMetadata},
		{"another past bucket", 2, routing.PastBucket{Partition: "again", Bucket: r.Past.Bucket + 1, Count: 3}, catalog.ErrStaleMetadata},
		{"no such past bucket", 2, routing.PastBucket{Partition: "again", Bucket: r.Past.Bucket + 4, Count: 3}, catalog.ErrStaleMetadata},
		{"stale in the historical partition itself", 3, r.Past, catalog.ErrStaleMetadata},
	} {
		if got := g.CheckHistorical(routing.Request{Bucket: r.TableBucket(), Count: tt.count}, tt.past); got != tt.want {
			t.Errorf("%s: code = %v, want %v", tt.name, got, tt.want)
		}
	}

	g.Apply(Update{DroppedTables: []catalog.TableID{tab.ID}})
	if n := len(g.past); n != 0 {
		t.Errorf("guard keeps %d past partitions of a dropped table, want 0", n)
	}
}

// If the count was not recorded, the table's count is used until the first rescale. After that,
// both client and server reject the lookup. A lookup in the historical partition itself is not
// rerouted.
func TestHistorical_CountNotRecorded(t *testing.T) {
	tab := &catalog.Table{Path: "d.t", Buckets: 2}
	if n, err := routing.PastCount(tab, "2020", 0); n != 2 || err != nil {
		t.Errorf("PastCount() at epoch 0 = %d, %v; want 2", n, err)
	}

	tab.Epoch = 1
	tab.Buckets = 4
	if _, err := routing.PastCount(tab, "2020", 0); !errors.Is(err, routing.ErrPastCount) {
		t.Errorf("PastCount() after a rescale: error = %v, want ErrPastCount", err)
	}
	if n, err := routing.PastCount(tab, "2020", 2); n != 2 || err != nil {
		t.Errorf("PastCount() with a recorded count = %d, %v; want 2", n, err)
	}

	w := testlayout.New(t, historicalNeeds...)
	pastRow := testlayout.Row(1, "2020")
	if _, err := w.Layout().Historical(pastRow, 2, &routing.Scratch{}); !errors.Is(err, catalog.ErrPartitionNotExists) {
		t.Errorf("Historical() without a historical partition: error = %v, want PARTITION_NOT_EXISTS", err)
	}

	w.Must(catalog.AlterTable{Table: "d.t", Set: []catalog.Property{{Key: catalog.PropHistorical, Value: "true"}}})
	ownRow := testlayout.Row(1, catalog.HistoricalPartition)
	if _, err := w.Layout().Historical(ownRow, 2, &routing.Scratch{}); !errors.Is(err, catalog.ErrPartitionNotExists) {
		t.Errorf("Historical() for the historical partition itself: error = %v, want PARTITION_NOT_EXISTS", err)
	}

	if _, err := w.Layout().Historical(testlayout.Row(1, "2020"), 0, &routing.Scratch{}); err == nil {
		t.Error("Historical() accepted bucket count 0")
	}

	g := newTestGuard(t)
	g.Apply(Update{Epochs: map[catalog.TableID]catalog.Epoch{1: 0}, Activations: active(bucketOf(4, 0), 3, 0, 0)})
	req := routing.Request{Bucket: bucketOf(4, 0), Count: 3}
	for what, past := range map[string]routing.PastBucket{"an old client": {}, "a new one": {Partition: "2020", Count: 2}} {
		if got := g.CheckHistorical(req, past); got != catalog.Done {
			t.Errorf("%s at epoch 0: code = %v, want Done", what, got)
		}
	}

	if got := g.CheckHistorical(routing.Request{Bucket: bucketOf(9, 0), Count: 3},
		routing.PastBucket{}); got != catalog.ErrUnknownTableOrBucket {
		t.Errorf("server without the historical partition: code = %v, want UNKNOWN_TABLE_OR_BUCKET", got)
	}

	g.Apply(Update{Epochs: map[catalog.TableID]catalog.Epoch{1: 1}})
	if got := g.CheckHistorical(req, routing.PastBucket{}); got != catalog.ErrStaleMetadata {
		t.Errorf("request without a count at epoch 1: code = %v, want STALE_METADATA", got)
	}
}
