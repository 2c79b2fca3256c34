package client_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// A router finds all partitions in a concurrent lookup, even if their buckets together do not fit
// in one response.
func TestCluster_WidePartitionsTogether(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client()
		do := func(cmd catalog.Command) {
			if _, err := cl.Do(t.Context(), cmd); err != nil {
				t.Fatal(err)
			}
		}

		do(catalog.CreateDatabase{Name: "shop"})
		do(catalog.CreateTable{
			Table: "shop.wide", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"}, Buckets: catalog.Some[int32](4096),
		})

		const all, each = 320, 16
		for i := 0; i < all; i += each {
			cmd := catalog.CreatePartitions{Table: "shop.wide"}
			for j := range each {
				cmd.Specs = append(cmd.Specs, catalog.PartitionSpec{{Key: "dt", Value: fmt.Sprint("p", i+j)}})
			}
			do(cmd)
		}

		if _, _, err := cl.Layout(t.Context(), "shop.wide", partitions(all)); err == nil {
			t.Fatal("all partitions fit in one response, so the test is ineffective")
		}

		router, err := cl.OpenRouter(t.Context(), "shop.wide")
		if err != nil {
			t.Fatal(err)
		}
		defer router.Close()

		var wg sync.WaitGroup
		for i, name := range partitions(all) {
			wg.Go(func() {
				if _, err := router.Route(t.Context(), []routing.Value{routing.Int(int32(i)), routing.String(name)}); err != nil {
					t.Errorf("Route() to partition %s failed: %v", name, err)
				}
			})
		}
		wg.Wait()
	})
}

func partitions(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("p", i))
	}
	return names
}
