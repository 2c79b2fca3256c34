package raftnode

import (
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// One follower proposes commands, and the other reads and watches their effects, across a
// leadership transfer.
func TestNode_RescaleAndWatchOnFollowers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		leader := c.leader()
		writer := c.followers()[0]
		reader := c.followers()[1]
		ctx := c.timeout(time.Minute)
		day := func(name string) []catalog.PartitionSpec {
			return []catalog.PartitionSpec{{{Key: "dt", Value: name}}}
		}

		for _, cmd := range []catalog.Command{
			catalog.CreateDatabase{Name: "shop", IfNotExists: true},
			catalog.CreateTable{
				Table:         "shop.orders",
				Columns:       []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
				PartitionKeys: []string{"dt"},
				Buckets:       catalog.Some[int32](4),
			},
			catalog.CreatePartitions{Table: "shop.orders", Specs: day("monday")},
			catalog.RescaleTable{Table: "shop.orders", Buckets: 6},
			catalog.CreatePartitions{Table: "shop.orders", Specs: day("tuesday")},
		} {
			if res := c.propose(writer, cmd); !res.Changed {
				t.Fatalf("%s changed nothing", cmd.Kind())
			}
		}

		st := testkit.Must(reader.Read(ctx, Linearizable))(t)
		table, ok := st.Table("shop.orders")
		if !ok {
			t.Fatal("the table does not exist")
		}
		for name, want := range map[string]int32{"monday": 4, "tuesday": 6} {
			partition, ok := st.Partition(table.ID, name)
			if !ok {
				t.Fatalf("partition %s does not exist", name)
			}
			if got := testkit.Must(catalog.EffectiveCount(table, partition))(t); got != want {
				t.Errorf("%s has %d buckets, want %d", name, got, want)
			}
		}

		rescale := catalog.RescaleTable{Table: "shop.orders", Buckets: 8, ExpectedEpoch: catalog.Some(table.Epoch + 1)}
		if _, err := writer.Propose(ctx, rescale); !errors.Is(err, catalog.ErrVersionConflict) {
			t.Errorf("a rescale with the wrong epoch returned %v, want a version conflict", err)
		}

		sub := testkit.Must(reader.Watch(watch.Options{From: st.Revision()}))(t)
		defer sub.Close()

		testkit.NoError(t, leader.TransferLeadership(ctx, ""))
		drop := catalog.DropPartitions{Table: "shop.orders", Specs: day("monday")}
		c.propose(writer, drop)

		var batch watch.Batch
		for batch.Event == nil || batch.Event.Kind != drop.Kind() {
			batch = testkit.Must(sub.Next(ctx))(t)
		}

		var dropped []string
		for _, change := range batch.Event.Changes {
			if partition, ok := change.Before.(*catalog.Partition); ok && change.After == nil {
				dropped = append(dropped, partition.Name)
			}
		}
		if len(dropped) != 1 || dropped[0] != "monday" {
			t.Errorf("the watch reported that %v were dropped, want monday", dropped)
		}
	})
}
