package client_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/stavetest"
)

// checkErr stops the test unless err is, or wraps, want.
func checkErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got error %v, want %v", err, want)
	}
}

func TestCreateAndDrop_CanBeRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newShop(t, true).c
		ctx := t.Context()
		checkErr(t, c.CreatePartition(ctx, "shop.orders", "monday"), nil)
		_, err := c.Rescale(ctx, client.Rescale{Table: "shop.orders", Buckets: 7})
		checkErr(t, err, nil)

		checkErr(t, c.CreateDatabase(ctx, "shop"), nil)
		checkErr(t, c.CreateTable(ctx, "shop.orders", ordersSpec(true)), nil)
		checkErr(t, c.CreatePartition(ctx, "shop.orders", "monday"), nil)
		checkErr(t, c.DropPartition(ctx, "shop.orders", "monday$x"), catalog.ErrPartitionSpecInvalid)
		checkErr(t, c.DropDatabase(ctx, "shop"), catalog.ErrDatabaseNotEmpty)
		p, _, err := c.Partition(ctx, "shop.orders", "monday")
		checkErr(t, err, nil)
		ttl, _ := catalog.PropertyValue(p.Table.Properties, "table.log.ttl")
		if n, _ := p.Buckets(); n != 4 || p.Table.Buckets != 7 || p.Table.Replication != 2 || ttl != "1d" {
			t.Errorf("partition bucket count = %d, table = %+v; want 4 buckets and a table that matches its spec", n, p.Table)
		}

		for range 2 {
			checkErr(t, c.DropPartition(ctx, "shop.orders", "monday"), nil)
		}

		_, _, err = c.Partition(ctx, "shop.orders", "monday")
		checkErr(t, err, catalog.ErrPartitionNotExists)
		for range 2 {
			checkErr(t, c.DropTable(ctx, "shop.orders"), nil)
			checkErr(t, c.DropDatabase(ctx, "shop"), nil)
		}
		checkErr(t, c.CreateTable(ctx, "shop.orders", ordersSpec(true)), catalog.ErrDatabaseNotExist)
	})
}

func TestCompareAndSet_RequiresCurrentVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stavetest.NewCluster(t, 1).Client()
		ctx := t.Context()
		created, err := c.CompareAndSet(ctx, "k", 0, []byte("a"))
		checkErr(t, err, nil)
		_, err = c.CompareAndSet(ctx, "k", 0, []byte("b"))
		checkErr(t, err, catalog.ErrVersionConflict)
		updated, err := c.CompareAndSet(ctx, "k", created, []byte("c"))
		checkErr(t, err, nil)
		if value, version, err := c.Get(ctx, "k"); err != nil || string(value) != "c" || version != updated {
			t.Errorf("Get = %q, %d, %v; want c, %d", value, version, err, updated)
		}

		for range 2 {
			checkErr(t, c.Delete(ctx, "k"), nil)
		}

		_, _, err = c.Get(ctx, "k")
		checkErr(t, err, catalog.ErrKeyNotExist)
	})
}

func TestAllocateIDs_ReturnsDisjointRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stavetest.NewCluster(t, 1).Client()
		first, err := c.AllocateIDs(t.Context(), "n", 10)
		checkErr(t, err, nil)
		if next, err := c.AllocateIDs(t.Context(), "n", 1); err != nil || next != first+10 {
			t.Errorf("AllocateIDs = %d, %v; want %d", next, err, first+10)
		}
	})
}
