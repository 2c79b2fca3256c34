package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/flusscluster"
)

// These are the table rows that are written before and after the failover. The rows written
// afterward need a new partition.
var (
	ordersBefore = []order{
		{id: "1", item: "keyboard", region: "europe"},
		{id: "2", item: "monitor", region: "asia"},
		{id: "3", item: "mouse", region: "europe"},
	}
	ordersAfter = []order{
		{id: "4", item: "laptop", region: "america"},
		{id: "5", item: "webcam", region: "asia"},
	}
)

// order is a row of the table.
type order struct {
	id     string
	item   string
	region string
}

// runFluss runs unmodified Apache Fluss on a three-node Stave cluster, kills Stave's leader, and
// reads the rows back through Flink SQL.
func runFluss(ctx context.Context, dir string) error {
	printStep("Starting three Stave nodes with --zookeeper-addr")
	stave, err := ensemble.Start(ctx, ensemble.Config{System: ensemble.Stave, Dir: filepath.Join(dir, "stave"), Nodes: 3})
	if err != nil {
		return err
	}
	defer stave.Close()

	printStep("Starting a Fluss coordinator and three tablet servers (the first run downloads Fluss and Flink)")
	printDetail("zookeeper.address: %s", stave.ConnectString())
	fluss, err := flusscluster.Start(ctx, flusscluster.Config{
		Dir: filepath.Join(dir, "fluss"), ZooKeeperAddress: stave.ConnectString(),
	})
	if err != nil {
		return err
	}
	defer fluss.Close()

	printStep("Writing rows with Flink SQL")
	sql, err := fluss.StartSQL(ctx)
	if err != nil {
		return err
	}
	defer sql.Close()

	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()

	if err := execute(ctx, sql,
		"CREATE TABLE orders (id INT, item STRING, region STRING) PARTITIONED BY (region)",
		"ALTER TABLE orders ADD PARTITION (region = 'europe')",
		"ALTER TABLE orders ADD PARTITION (region = 'asia')",
		insert(ordersBefore),
	); err != nil {
		return err
	}

	if err := failOver(ctx, stave, fluss, sql); err != nil {
		return err
	}
	return readBack(ctx, sql)
}

// failOver kills Stave's leader, and then changes metadata and writes rows without first waiting
// for an election.
func failOver(
	ctx context.Context, stave *ensemble.Ensemble, fluss *flusscluster.Cluster, sql *flusscluster.Client,
) error {
	killed, err := stave.Leader(ctx)
	if err != nil {
		return err
	}

	before, err := fluss.Sessions()
	if err != nil {
		return err
	}

	printStep("Killing Stave's leader at %s with SIGKILL, and creating a partition immediately", stave.Addrs()[killed])
	start := time.Now()
	stave.Kill(killed)
	if err := execute(ctx, sql, "ALTER TABLE orders ADD PARTITION (region = 'america')"); err != nil {
		return err
	}

	printDetail("The statement finished %d ms after the kill.", time.Since(start).Milliseconds())
	leader, err := stave.Leader(ctx)
	if err != nil {
		return err
	}

	printDetail("The new leader is %s.", stave.Addrs()[leader])

	printStep("Writing more rows on the two remaining nodes")
	if err := execute(ctx, sql, insert(ordersAfter)); err != nil {
		return err
	}

	printStep("Checking how the Fluss servers were affected")
	after, err := fluss.Sessions()
	if err != nil {
		return err
	}

	for i, session := range after {
		node := "a surviving node"
		effect := "its connection stayed open"
		if before[i].Addr == stave.Addrs()[killed] {
			node = "the killed node"
		}
		if session.Lost > before[i].Lost {
			effect = "its session expired"
		} else if session.Suspended > before[i].Suspended {
			effect = "its session moved to " + session.Addr
		}
		printDetail("%-15s was connected to %s; %s.", flusscluster.ServerName(i), node, effect)
	}
	return nil
}

func readBack(ctx context.Context, sql *flusscluster.Client) error {
	const query = "SELECT id, item, region FROM orders"
	printStep("Reading the rows back")
	printDetail("Flink SQL> %s;", query)
	want := slices.Concat(ordersBefore, ordersAfter)
	var got []order
	if err := sql.Scan(ctx, query, func(row []string) bool {
		got = append(got, order{id: row[0], item: row[1], region: row[2]})
		return len(got) < len(want)
	}); err != nil {
		return err
	}

	slices.SortFunc(got, func(a, b order) int { return strings.Compare(a.id, b.id) })
	for _, o := range append([]order{{id: "id", item: "item", region: "region"}}, got...) {
		printDetail("%-4s%-10s%s", o.id, o.item, o.region)
	}

	if !slices.Equal(got, want) {
		return errors.New("the rows that were read differ from the rows that were written")
	}

	fmt.Printf("\nAll %d rows were read back: %d from before the failover and %d from after it.\n",
		len(want), len(ordersBefore), len(ordersAfter))
	return nil
}

func insert(orders []order) string {
	var values []string
	for _, o := range orders {
		values = append(values, fmt.Sprintf("(%s, '%s', '%s')", o.id, o.item, o.region))
	}
	return "INSERT INTO orders VALUES " + strings.Join(values, ", ")
}

func execute(ctx context.Context, sql *flusscluster.Client, statements ...string) error {
	for _, statement := range statements {
		printDetail("Flink SQL> %s;", statement)
		if err := sql.Exec(ctx, statement); err != nil {
			return err
		}
	}
	return nil
}
