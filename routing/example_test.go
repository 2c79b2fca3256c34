package routing_test

import (
	"fmt"
	"log"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// A row is routed with the bucket count of its partition, so one key can have a different bucket in each
// partition. Applications usually get a layout from client.Router, which also keeps it current.
func Example() {
	// The table was rescaled from 4 to 8 buckets between the two partitions.
	table := &catalog.Table{
		Path: "shop.orders",
		Schemas: []catalog.Schema{{Columns: []catalog.Column{
			{ID: 0, Name: "id", Type: "INT"},
			{ID: 1, Name: "day", Type: "STRING"},
		}}},
		PartitionKeys: []string{"day"},
		BucketKeys:    []string{"id"},
		Buckets:       8,
		Epoch:         1,
	}
	partitions := []*catalog.Partition{
		{ID: 0, Name: "2026-11-30", Buckets: 4, Epoch: 0},
		{ID: 1, Name: "2026-12-01", Buckets: 8, Epoch: 1},
	}

	layout, err := routing.NewLayout(catalog.Incarnation{}, 1, table, partitions, nil)
	if err != nil {
		log.Fatal(err)
	}

	var scratch routing.Scratch
	for _, day := range []string{"2026-11-30", "2026-12-01"} {
		row := []routing.Value{routing.Int(1), routing.String(day)}
		route, err := layout.Route(row, &scratch)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s: bucket %d of %d\n", route.Name(), route.Bucket, route.Count)
	}

	// Output:
	// 2026-11-30: bucket 0 of 4
	// 2026-12-01: bucket 4 of 8
}
