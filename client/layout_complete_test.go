package client_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
)

// CompleteLayout returns every bucket with its leader, using each partition's own count. An
// unpartitioned table is listed as one partition.
func TestCompleteLayout_ListsAllBuckets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client(client.WithTimeout(time.Minute))
		dt := func(name string) catalog.CreatePartitions {
			return catalog.CreatePartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: name}}}}
		}
		columns := []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}}
		for _, cmd := range []catalog.Command{
			syscmd.RegisterServer{ID: 3, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 600_000},
			catalog.CreateDatabase{Name: "shop"},
			catalog.CreateTable{
				Table: "shop.orders", Columns: columns, PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"},
				Buckets: catalog.Some[int32](2),
			},
			dt("p1"),
			catalog.RescaleTable{Table: "shop.orders", Buckets: 4},
			dt("p2"),
			catalog.RescaleTable{Table: "shop.orders", Buckets: 7},
			catalog.CreateTable{Table: "shop.plain", Columns: columns, Buckets: catalog.Some[int32](3)},
		} {
			if _, err := cl.Do(t.Context(), cmd); err != nil {
				t.Fatalf("%s: %v", cmd.Kind(), err)
			}
		}

		for table, want := range map[string][]int32{"shop.orders": {2, 4}, "shop.plain": {3}} {
			l, err := cl.CompleteLayout(t.Context(), table)
			if err != nil {
				t.Fatal(err)
			}

			list, err := l.Partitions()
			if err != nil {
				t.Fatal(err)
			}

			var got []int32
			for _, p := range list {
				got = append(got, p.Count)
			}

			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("%s (-want +got):\n%s", table, diff)
			}

			for _, p := range list {
				for b := range p.Count {
					if lead, ok := p.Leader(b); !ok || lead.Server != 3 || len(lead.Listeners) != 1 {
						t.Errorf("table %s, partition %s: Leader(%d) = %+v, want server 3 with one listener", table, p.Name, b, lead)
					}
				}
			}
		}

		_, err := cl.CompleteLayout(t.Context(), "shop.none")
		if !errors.Is(err, catalog.ErrTableNotExist) {
			t.Errorf("CompleteLayout() of a missing table: error = %v, want TABLE_NOT_EXIST", err)
		}
	})
}
