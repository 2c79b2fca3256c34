package fsm_test

import (
	"fmt"
	"log"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
)

// A partition gets the bucket count that its table has at that point in the log, and keeps it.
func Example() {
	machine := fsm.New(fsm.Config{})
	defer machine.Close()

	commands := []catalog.Command{
		// The first leader of a cluster proposes this command.
		state.ActivateIncarnation{ClusterID: "example", Incarnation: catalog.Incarnation{Number: 1, Random: 1}, Level: 1},

		catalog.CreateDatabase{Name: "shop"},
		catalog.CreateTable{
			Table:         "shop.orders",
			Columns:       []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "day", Type: "STRING"}},
			PartitionKeys: []string{"day"},
			Buckets:       catalog.Some[int32](4),
		},
		catalog.CreatePartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "day", Value: "2026-11-30"}}}},
		catalog.RescaleTable{Table: "shop.orders", Buckets: 8},
		catalog.CreatePartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "day", Value: "2026-12-01"}}}},
	}

	// In a node, hashicorp/raft calls Apply for each committed entry.
	for i, command := range commands {
		entry, err := fsm.AppendEntry(nil, state.Envelope{}, command)
		if err != nil {
			log.Fatal(err)
		}

		response := machine.Apply(&raft.Log{Index: uint64(i + 1), Type: raft.LogCommand, Data: entry})
		result := response.(*fsm.Response).Results[0]
		if err := result.Err(); err != nil {
			log.Fatal(err)
		}
	}

	current := machine.State()
	table, _ := current.Table("shop.orders")
	fmt.Printf("table: %d buckets for new partitions, epoch %d\n", table.Buckets, table.Epoch)
	for partition := range current.Partitions(table.ID, "") {
		fmt.Printf("%s: %d buckets, created in epoch %d\n", partition.Name, partition.Buckets, partition.Epoch)
	}

	// Output:
	// table: 8 buckets for new partitions, epoch 1
	// 2026-11-30: 4 buckets, created in epoch 0
	// 2026-12-01: 8 buckets, created in epoch 1
}
