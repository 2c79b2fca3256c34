package client

import (
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// createHistoricalTable creates the test table, including a historical partition that has 3
// buckets. Only an import can create that partition.
func (f *fake) createHistoricalTable() *fake {
	f.t.Helper()
	f.must(syscmd.ImportBatch{
		Import: catalog.ImportID{Incarnation: catalog.Incarnation{Number: 7, Random: 9}, Revision: 42}, Last: true,
		Databases: []catalog.Database{{Name: "shop"}},
		Tables: []syscmd.ImportTable{{Table: catalog.Table{
			ID: 5, Path: orders, NextColumn: 2, Buckets: 2, CreateTime: 5, UpdateTime: 6,
			Schemas: []catalog.Schema{
				{ID: 1, Columns: []catalog.Column{
					{ID: 0, Name: "a", Type: "INT NOT NULL"}, {ID: 1, Name: "dt", Type: "STRING NOT NULL"},
				}},
			},
			PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
			History: []catalog.LayoutEntry{{Buckets: 2, Revision: 3, UpdateTime: 5}},
		}}},
		Partitions: []syscmd.ImportPartition{
			{Table: 5, ID: 20, Name: "2020", Buckets: 2}, {Table: 5, ID: 21, Name: catalog.HistoricalPartition, Buckets: 3},
		},
	})
	return f
}

func TestRouter_IsPast(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := openRouter(t, newFake(t, 1).createHistoricalTable().client(), RouterOptions{})
		now := time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)
		for day, want := range map[string]bool{"20260301": true, "20260302": false, "1999-x": false} {
			if got, err := r.IsPast(t.Context(), rowOf(1, day), now); got != want || err != nil {
				t.Errorf("IsPast(%s) = %t, %v; want %t", day, got, err, want)
			}
		}
	})
}

// A lookup in an expired partition is routed to the historical partition, both before and after a
// rescale. The route uses the dropped partition's bucket count. If a name was used twice, the count
// of the later partition applies.
func TestRouter_HistoricalLookup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).createHistoricalTable()
		r := openRouter(t, f.client(), RouterOptions{})
		row := rowOf(9, "2020")
		was := mustRoute(t, r, row, CreatePartition())
		f.must(dropDTs("2020"))
		reader := openRouter(t, f.client(), RouterOptions{})
		_, err := reader.Route(t.Context(), row)
		wantCode(t, "a dropped partition", err, catalog.ErrPartitionNotExists)
		lookup := func(what string, was routing.Route) routing.HistoricalRoute {
			t.Helper()
			out, err := reader.Historical(t.Context(), row)
			want := routing.PastBucket{Partition: "2020", Bucket: was.Bucket, Count: was.Count}
			if err != nil || out.Partition != 21 || out.Count != 3 || out.Bucket != was.Bucket%3 || out.Past != want {
				t.Fatalf("%s: Historical() = %+v, %v; want partition 21 and past bucket %+v", what, out, err, want)
			}
			if code := guardOfState(t, f).CheckHistorical(out.Request(), out.Past); code != catalog.Done {
				t.Errorf("%s: CheckHistorical() = %v, want Done", what, code)
			}
			return out
		}

		lookup("at epoch 0", was)
		f.must(rescaleTo(7))
		old := lookup("after a rescale", was)
		_, err = reader.Historical(t.Context(), rowOf(9, "2021"))
		if !errors.Is(err, routing.ErrPastCount) {
			t.Errorf("partition without a recorded count: error = %v, want ErrPastCount", err)
		}

		_, err = reader.Historical(t.Context(), rowOf(9, catalog.HistoricalPartition))
		wantCode(t, "the historical partition itself", err, catalog.ErrPartitionNotExists)

		f.must(createDTs("2020"))
		_, err = reader.Historical(t.Context(), row)
		wantCode(t, "a partition that is there again", err, catalog.ErrPartitionAlreadyExists)
		now := mustRoute(t, reader, row)
		f.must(dropDTs("2020"))
		code := guardOfState(t, f).CheckHistorical(old.Request(), old.Past)
		if code != catalog.ErrStaleMetadata {
			t.Errorf("CheckHistorical() with the previous count = %v, want STALE_METADATA", code)
		}

		_, err = reader.Retry(t.Context(), old.Route, 1, code)
		wantCode(t, "rejected", err, catalog.ErrStaleMetadata)
		lookup("after the rejection", now)
	})

	inBubble(t, func(t *testing.T) {
		r := openRouter(t, newFake(t, 1).keyed(2).client(), RouterOptions{})
		_, err := r.Historical(t.Context(), rowOf(9, "2020"))
		wantCode(t, "a table without a historical partition", err, catalog.ErrPartitionNotExists)
	})
}
