// Demo-fluss runs unmodified Apache Fluss on a three-node Stave cluster, kills Stave's leader, and
// reads the rows back through Flink SQL. It needs Go, Java 17 and Maven.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/flusscluster"
)

// These are the table rows that are written before and after the failover. The rows written
// afterward need a new partition.
var (
	ordersBefore = []order{{"1", "keyboard", "europe"}, {"2", "monitor", "asia"}, {"3", "mouse", "europe"}}
	ordersAfter  = []order{{"4", "laptop", "america"}, {"5", "webcam", "asia"}}
)

// order is a row of the table: an ID, an item and a region.
type order [3]string

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo-fluss:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "stave-demo-fluss-")
	if err != nil {
		return err
	}
	if err := demo(ctx, dir); err != nil {
		return fmt.Errorf("%w\nthe logs are in %s", err, dir)
	}
	return os.RemoveAll(dir)
}

func demo(ctx context.Context, dir string) error {
	step("Starting three Stave nodes with --zookeeper-addr")
	stave, err := ensemble.Start(ctx, ensemble.Config{System: ensemble.Stave, Dir: filepath.Join(dir, "stave"), Nodes: 3})
	if err != nil {
		return err
	}
	defer stave.Close()

	step("Starting a Fluss coordinator and three tablet servers (the first run downloads Fluss and Flink)")
	detail("zookeeper.address: %s", stave.ConnectString())
	fluss, err := flusscluster.Start(ctx, flusscluster.Config{
		Dir: filepath.Join(dir, "fluss"), ZooKeeperAddress: stave.ConnectString(),
	})
	if err != nil {
		return err
	}
	defer fluss.Close()

	step("Writing rows with Flink SQL")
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

	step("Killing Stave's leader at %s with SIGKILL, and creating a partition immediately", stave.Addrs()[killed])
	start := time.Now()
	stave.Kill(killed)
	if err := execute(ctx, sql, "ALTER TABLE orders ADD PARTITION (region = 'america')"); err != nil {
		return err
	}

	detail("The statement finished %d ms after the kill.", time.Since(start).Milliseconds())
	leader, err := stave.Leader(ctx)
	if err != nil {
		return err
	}

	detail("The new leader is %s.", stave.Addrs()[leader])

	step("Writing more rows on the two remaining nodes")
	if err := execute(ctx, sql, insert(ordersAfter)); err != nil {
		return err
	}

	step("Checking how the Fluss servers were affected")
	after, err := fluss.Sessions()
	if err != nil {
		return err
	}

	for i, session := range after {
		node, effect := "a surviving node", "its connection stayed open"
		if before[i].Addr == stave.Addrs()[killed] {
			node = "the killed node"
		}
		if session.Lost > before[i].Lost {
			effect = "its session expired"
		} else if session.Suspended > before[i].Suspended {
			effect = "its session moved to " + session.Addr
		}
		detail("%-15s was connected to %s; %s.", flusscluster.ServerName(i), node, effect)
	}
	return nil
}

func readBack(ctx context.Context, sql *flusscluster.Client) error {
	const query = "SELECT id, item, region FROM orders"
	step("Reading the rows back")
	detail("Flink SQL> %s;", query)
	want := slices.Concat(ordersBefore, ordersAfter)
	var got []order
	if err := sql.Scan(ctx, query, func(row []string) bool {
		got = append(got, order(row))
		return len(got) < len(want)
	}); err != nil {
		return err
	}

	slices.SortFunc(got, func(a, b order) int { return strings.Compare(a[0], b[0]) })
	for _, o := range append([]order{{"id", "item", "region"}}, got...) {
		detail("%-4s%-10s%s", o[0], o[1], o[2])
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
		values = append(values, fmt.Sprintf("(%s, '%s', '%s')", o[0], o[1], o[2]))
	}
	return "INSERT INTO orders VALUES " + strings.Join(values, ", ")
}

func execute(ctx context.Context, sql *flusscluster.Client, statements ...string) error {
	for _, statement := range statements {
		detail("Flink SQL> %s;", statement)
		if err := sql.Exec(ctx, statement); err != nil {
			return err
		}
	}
	return nil
}

func step(format string, args ...any) { fmt.Printf("\n==> "+format+"\n", args...) }

func detail(format string, args ...any) { fmt.Printf("    "+format+"\n", args...) }
