package client_test

import (
	"fmt"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/stavetest"
)

// failingAddr is the address of one of the tablet servers that newShop registers. That server's
// lease expires after 10 s.
const failingAddr = "ts0:1"

// shop is a cluster with the table shop.orders and two registered tablet servers.
type shop struct {
	c      *client.Client
	router *client.Router
}

func ordersSpec(partitioned bool) client.TableSpec {
	spec := client.TableSpec{
		Columns:    []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, Buckets: 4, ReplicationFactor: 2, Properties: map[string]string{
			"table.log.ttl": "1d",
		},
	}
	if partitioned {
		spec.PartitionKeys = []string{"dt"}
	}
	return spec
}

func newShop(t *testing.T, partitioned bool) shop {
	t.Helper()
	c := stavetest.NewCluster(t, 1).Client()
	ctx := t.Context()
	for id, ttl := range []catalog.Millis{10_000, syscmd.MaxServerTTL} {
		_, err := c.Do(ctx, syscmd.RegisterServer{
			ID: catalog.ServerID(id), DirectoryID: fmt.Sprint("d", id), Listeners: []string{fmt.Sprintf("ts%d:1", id)}, TTL: ttl,
		})
		checkErr(t, err, nil)
	}

	checkErr(t, c.CreateDatabase(ctx, "shop"), nil)
	checkErr(t, c.CreateTable(ctx, "shop.orders", ordersSpec(partitioned)), nil)
	router, err := c.OpenRouter(ctx, "shop.orders")
	checkErr(t, err, nil)
	return shop{c, router}
}
