package features

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
)

// dataset is a state with some number of one thing, and the features whose cost could depend on it.
type dataset struct {
	name  string
	usual int
	fill  func(context.Context, *node) error
	// features are measured in this order, on one node.
	features []feature
}

// feature has the ways to do one job. An interface that does not offer the job is left empty.
type feature struct {
	name, cli, http string
	call            func(context.Context, *client.Client) error
	// isList also measures the JSON output of the CLI.
	isList bool
	// prepare, if set, precedes each use.
	prepare func(context.Context, *node) error
}

var datasets = []dataset{
	{"keys", 10_000, fillKeys, []feature{
		{name: "get", cli: "kv get k/0", http: "GET /v1/kv/k/0", call: getKey},
		{name: "put", cli: "kv put a b", http: `PUT /v1/kv/a {"text":"b"}`, call: putKey},
		{name: "lock", cli: "lock a -- true", call: takeLock},
		{name: "list", cli: "kv list", isList: true, http: "GET /v1/kv", call: listKeys},
		{name: "cache", call: openCache},
		{name: "delete prefix", cli: "kv delete k/ --prefix", prepare: fillKeys},
	}},
	{"znodes", 10_000, fillZnodes, []feature{
		{name: "list", cli: "zookeeper list /z", isList: true, http: "GET /v1/znodes?path=/z"},
		{name: "export", cli: "zookeeper export znodes"},
		{name: "delete subtree", cli: "zookeeper delete /z --recursive"},
	}},
	{"partitions", 10_000, fillPartitions(4), append(partitionLists, []feature{
		{name: "route", cli: "route db.t --row " + rowJSON, http: routeRequest, call: routeMiss},
		{name: "complete layout", call: completeLayout},
		{name: "get table", cli: "table get db.t", http: "GET /v1/tables/db.t", call: getTable},
		{name: "health", cli: "health", http: "GET /v1/cluster", call: checkHealth},
		{name: "can stop", http: "GET /v1/cluster/can-stop?server_id=1"},
		{name: "plan rebalance", cli: "rebalance plan", http: "GET /v1/rebalance/plan"},
		{name: "save", cli: "snapshot save backup.stave", call: backUp},
		{name: "export", cli: "export --file export.jsonl", http: "GET /v1/export"},
		{name: "rescale", cli: "table rescale db.t --buckets 8"},
		{name: "drop", cli: "table drop db.t"},
		{name: "undrop", cli: "undrop db.t"},
		{name: "restore", cli: "snapshot restore backup.stave --yes"},
		{name: "import", cli: "import export.jsonl", prepare: reset},
	}...)},
	{"partitions of 256 buckets", 200, fillPartitions(256), partitionLists},
	{"added columns", 10, addColumns, []feature{
		{name: "route", cli: "route db.t --row " + rowJSON, http: routeRequest, call: routeMiss},
		{name: "get table", cli: "table get db.t", http: "GET /v1/tables/db.t?compact_schemas=true", call: getTable},
	}},
	{"tables of 200 columns", 1000, fillTables, []feature{
		{name: "list", cli: "table list", isList: true, http: "GET /v1/tables", call: listTables},
		{name: "complete a name", cli: "__complete table get db.t99"},
		{name: "export", cli: "export --file export.jsonl"},
		{name: "drop database", cli: "database drop db --cascade"},
		{name: "list drops", cli: "undrop", isList: true, http: "GET /v1/dropped"},
		{name: "undrop", cli: "undrop db"},
		{name: "purge", cli: "purge db --yes", prepare: dropDatabase},
		{name: "import", cli: "import export.jsonl", prepare: reset},
	}},
}

var partitionLists = []feature{
	{name: "list", cli: "partition list db.t", isList: true, http: "GET /v1/tables/db.t/partitions", call: listPartitions},
	{name: "list buckets", cli: "bucket list", isList: true, http: "GET /v1/buckets"},
	{name: "console", http: "GET /v1/tables/db.t/partitions?compact=true&summarize_assignment=true"},
}

const (
	rowJSON      = `{"id":1,"p":"0"}`
	routeRequest = `POST /v1/tables/db.t:route {"rows":[` + rowJSON + `]}`
)

func reset(ctx context.Context, n *node) error { return n.reset(ctx) }

func dropDatabase(ctx context.Context, n *node) error {
	return n.run(ctx, "database drop db --cascade")
}

// inBatches calls f with the numbers below n.size, some at a time.
func inBatches(n *node, batch int, f func(numbers []int) error) error {
	var group errgroup.Group
	group.SetLimit(8)
	for first := 0; first < n.size; first += batch {
		var numbers []int
		for i := first; i < min(first+batch, n.size); i++ {
			numbers = append(numbers, i)
		}
		group.Go(func() error { return f(numbers) })
	}
	return group.Wait()
}

func fillKeys(ctx context.Context, n *node) error {
	return inBatches(n, 1000, func(numbers []int) error {
		var txn catalog.Txn
		for _, i := range numbers {
			txn.Ops = append(txn.Ops, catalog.Op{Key: fmt.Sprint("k/", i), Value: fmt.Appendf(nil, "%0100d", i)})
		}
		return n.do(ctx, txn)
	})
}

func fillZnodes(ctx context.Context, n *node) error {
	if err := n.run(ctx, "zookeeper create /z"); err != nil {
		return err
	}
	acl := []*pb.ZnodeACL{{Scheme: "world", Id: "anyone", Permissions: 31}}
	return inBatches(n, 1000, func(numbers []int) error {
		req := &pb.RepairZnodesRequest{}
		for _, i := range numbers {
			req.Ops = append(req.Ops,
				&pb.ZnodeOp{Type: pb.ZnodeOpType_ZNODE_OP_TYPE_CREATE, Path: fmt.Sprint("/z/", i), Acl: acl})
		}
		_, err := pb.NewZnodesClient(n.remote).RepairZnodes(ctx, req)
		return err
	})
}

func newTable(path string, columns int, buckets int32) catalog.CreateTable {
	t := catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "p", Type: "STRING"}},
		PartitionKeys: []string{"p"}, BucketKeys: []string{"id"}, Buckets: catalog.Some(buckets),
	}
	for i := len(t.Columns); i < columns; i++ {
		t.Columns = append(t.Columns, catalog.NewColumn{Name: fmt.Sprint("column_", i), Type: "STRING"})
	}
	return t
}

func newPartitions(numbers ...int) catalog.CreatePartitions {
	create := catalog.CreatePartitions{Table: "db.t"}
	for _, i := range numbers {
		create.Specs = append(create.Specs, catalog.PartitionSpec{{Key: "p", Value: fmt.Sprint(i)}})
	}
	return create
}

func fillPartitions(buckets int32) func(context.Context, *node) error {
	return func(ctx context.Context, n *node) error {
		if err := n.do(ctx, catalog.CreateDatabase{Name: "db"}, newTable("db.t", 2, buckets)); err != nil {
			return err
		}
		return inBatches(n, 4096/int(buckets), func(numbers []int) error { return n.do(ctx, newPartitions(numbers...)) })
	}
}

func addColumns(ctx context.Context, n *node) error {
	commands := []catalog.Command{catalog.CreateDatabase{Name: "db"}, newTable("db.t", 500, 4), newPartitions(0)}
	for i := range n.size {
		column := catalog.NewColumn{Name: fmt.Sprint("added_", i), Type: "INT"}
		commands = append(commands, catalog.AlterTable{Table: "db.t", AddColumns: []catalog.NewColumn{column}})
	}
	return n.do(ctx, commands...)
}

func fillTables(ctx context.Context, n *node) error {
	if err := n.do(ctx, catalog.CreateDatabase{Name: "db"}); err != nil {
		return err
	}
	return inBatches(n, 1,
		func(numbers []int) error { return n.do(ctx, newTable(fmt.Sprint("db.t", numbers[0]), 200, 4)) })
}

func getKey(ctx context.Context, c *client.Client) error {
	_, _, err := c.Get(ctx, "k/0")
	return err
}

func putKey(ctx context.Context, c *client.Client) error {
	_, err := c.Put(ctx, "a", []byte("b"))
	return err
}

func takeLock(ctx context.Context, c *client.Client) error {
	session, err := c.OpenSession(ctx, time.Minute)
	if err != nil {
		return err
	}
	_, err = session.Lock(ctx, "a")
	return errors.Join(err, session.Close())
}

func listKeys(ctx context.Context, c *client.Client) error {
	_, _, err := c.KeyValues(ctx, "")
	return err
}

func openCache(ctx context.Context, c *client.Client) error {
	cache, err := c.OpenCache(ctx, "k/")
	if err != nil {
		return err
	}
	return cache.Close()
}

func getTable(ctx context.Context, c *client.Client) error {
	_, _, err := c.Table(ctx, "db.t")
	return err
}

func listTables(ctx context.Context, c *client.Client) error {
	_, _, err := c.Tables(ctx, "")
	return err
}

func listPartitions(ctx context.Context, c *client.Client) error {
	_, _, err := c.Partitions(ctx, "db.t")
	return err
}

func completeLayout(ctx context.Context, c *client.Client) error {
	_, err := c.CompleteLayout(ctx, "db.t")
	return err
}

// routeMiss routes a row with a new router.
func routeMiss(ctx context.Context, c *client.Client) error {
	router, err := c.OpenRouter(ctx, "db.t")
	if err != nil {
		return err
	}
	row := make([]routing.Value, 500)
	row[0] = routing.Int(1)
	row[1] = routing.String("0")
	_, err = router.Route(ctx, row)
	return errors.Join(err, router.Close())
}

func checkHealth(ctx context.Context, c *client.Client) error {
	_, err := admin.New(c).Health(ctx)
	return err
}

func backUp(ctx context.Context, c *client.Client) error {
	_, err := admin.New(c).Backup(ctx, io.Discard, admin.BackupOptions{})
	return err
}
