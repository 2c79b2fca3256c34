package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"time"

	stavev1 "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// This example connects to a cluster through a DNS name that resolves to its nodes, and prints the
// leader.
func ExampleNew() {
	c, err := client.New([]string{"dns:///stave.internal:7401"}, client.WithName("lake-writer"),
		client.WithTimeout(5*time.Second))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	st, err := stavev1.NewClusterClient(c).Status(context.Background(), &stavev1.StatusRequest{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(st.GetHeader().GetLeader().GetNodeId())
}

// This example creates a table and a partition. It also handles catalog.ErrOutcomeUnknown, the only
// error after which the command may or may not have been executed.
func ExampleClient_Do() {
	ctx := context.Background()
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	for _, cmd := range []catalog.Command{
		catalog.CreateDatabase{Name: "shop", IfNotExists: true},
		catalog.CreateTable{
			Table: "shop.orders", Columns: []catalog.NewColumn{
				{Name: "a", Type: "INT NOT NULL"}, {Name: "dt", Type: "STRING NOT NULL"},
			},
			PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
			Buckets: catalog.Some[int32](4),
		},
		catalog.CreatePartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "2026-11-30"}}}},
	} {
		res, err := c.Do(ctx, cmd)
		var call *client.CallError
		switch {
		case errors.As(err, &call) && errors.Is(err, catalog.ErrOutcomeUnknown):
			// If the state is client.OutcomeNever, the command can safely be retried.
			_, state := c.Outcome(ctx, call.Client, call.Sequence)
			log.Fatalf("%s: outcome is %s", cmd.Kind(), state)
		case err != nil:
			log.Fatal(err)
		}
		fmt.Println(cmd.Kind(), res.Revision)
	}
}

// This example watches a table, and resumes from its saved position after a restart.
func ExampleClient_Watch() {
	ctx := context.Background()
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	revision, incarnation := loadPosition()
	w, err := c.Watch(ctx, client.WatchOptions{
		From: revision, Incarnation: incarnation, Snapshot: true, Filter: client.WatchFilter{Table: "shop.orders"},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer w.Close()

	for {
		b, err := w.Next(ctx)
		if errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Fatal(err)
		}

		switch {
		case b.Snapshot:
			fmt.Println("the table is now", len(b.Rows), "rows")
		case !b.Bookmark():
			fmt.Println(b.Event.Kind, "changed", len(b.Event.Changes), "rows")
		}
		savePosition(b.Revision, b.Incarnation)
	}
}

// loadPosition and savePosition represent the application's storage for its watch position.
func loadPosition() (rev catalog.Opt[catalog.Revision], inc catalog.Incarnation) { return rev, inc }

func savePosition(catalog.Revision, catalog.Incarnation) {}

// This example rescales a table and updates the lake table first.
func ExampleClient_Rescale() {
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	res, err := c.Rescale(context.Background(), client.Rescale{
		Table: "shop.orders", Buckets: 8,
		Propagate: func(_ context.Context, t *catalog.Table, pending catalog.PendingRescale) error {
			// Return client.ErrLakeFenced instead if the lake table has a higher token.
			fmt.Println("store", pending.Buckets, "buckets and token", pending.Token, "in the lake table of", t.Path)
			return nil
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(res.BucketCount, "buckets at layout epoch", res.LayoutEpoch)
}
