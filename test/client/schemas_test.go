package client_test

import (
	"context"
	"fmt"
	"net"
	"reflect"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// countedConn counts the bytes that it receives.
type countedConn struct {
	net.Conn
	received *atomic.Int64
}

func (c countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.received.Add(int64(n))
	return n, err
}

// A response has each column once, however many schemas the table has had, and the caller still gets all of them.
func TestReads_DoNotGrowWithSchemas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := testcluster.Start(t, testcluster.Options{Size: 1})
		var received atomic.Int64
		dial := func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := cluster.Dial(ctx, addr)
			return countedConn{conn, &received}, err
		}
		c := testkit.Must(client.New(cluster.Endpoints(), client.WithDialer(dial)))(t)
		defer c.Close()

		ctx := t.Context()
		testkit.NoError(t, c.CreateDatabase(ctx, "d"))
		testkit.NoError(t, c.CreateTable(ctx, "d.t", client.TableSpec{
			Columns:       []catalog.NewColumn{{Name: "id", Type: "INT", Comment: "key"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, BucketKeys: []string{"id"},
		}))
		const added = 99
		for i := range added {
			column := catalog.NewColumn{Name: fmt.Sprint("c", i), Type: "INT"}
			testkit.Must(c.Do(ctx, catalog.AlterTable{Table: "d.t", AddColumns: []catalog.NewColumn{column}}))(t)
		}
		testkit.NoError(t, c.CreatePartition(ctx, "d.t", "old"))
		stored, _ := cluster.Server("n1").Node().State().Table("d.t")

		router := testkit.Must(c.OpenRouter(ctx, "d.t"))(t)
		defer router.Close()
		miss := func(partition string, opts ...client.RouteOption) *catalog.Table {
			testkit.Must(router.Route(ctx, []routing.Value{routing.Int(1), routing.String(partition)}, opts...))(t)
			return testkit.Must(router.Layout(ctx))(t).Table()
		}
		for name, read := range map[string]func() *catalog.Table{
			"Route":           func() *catalog.Table { return miss("old") },
			"CreatePartition": func() *catalog.Table { return miss("new", client.CreatePartition()) },
			"CompleteLayout":  func() *catalog.Table { return testkit.Must(c.CompleteLayout(ctx, "d.t"))(t).Table() },
			"Table":           func() *catalog.Table { table, _, _ := c.Table(ctx, "d.t"); return table },
			"Partition":       func() *catalog.Table { row, _, _ := c.Partition(ctx, "d.t", "old"); return row.Table },
			"Partitions":      func() *catalog.Table { list, _, _ := c.Partitions(ctx, "d.t"); return list.Table },
		} {
			received.Store(0)
			if !reflect.DeepEqual(read().Schemas, stored.Schemas) {
				t.Errorf("%s has returned other schemas than the stored ones", name)
			}
			if limit := int64(40 * added); received.Load() > limit {
				t.Errorf("%s has received %d bytes, want at most %d", name, received.Load(), limit)
			}
		}
	})
}
