package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/examples/bucketkv/kv"
	"github.com/stavedb/stave/routing"
)

// runLoad implements "bucketkv load", which writes rows through the router at a limited rate and
// reads them back. It fails if a row is lost, has an outdated value, or is in two buckets.
func runLoad(ctx context.Context, args []string) error {
	var opts loadOptions
	flags := flag.NewFlagSet("bucketkv load", flag.ExitOnError)
	flags.StringVar(&opts.endpoints, "endpoints", defaultEndpoints, "comma-separated list of cluster endpoints")
	flags.StringVar(&opts.table, "table", "shop.orders",
		"table to write to; must have the primary key (a INT, dt STRING) and be partitioned by dt")
	flags.IntVar(&opts.partitions, "partitions", 4,
		"number of partitions to write to; they are created one by one as the load progresses")
	flags.IntVar(&opts.rows, "rows", 1000, "number of rows to write")
	flags.IntVar(&opts.rowsPerSecond, "rate", 200, "maximum rows per second")
	flags.IntVar(&opts.writers, "writers", 8, "number of concurrent writers")
	dir := flags.String("dir", "",
		"bucket directory; if set, verify that no bucket had two writers and no key is in two buckets")
	if err := parseFlags(flags, args); err != nil {
		return err
	}
	if min(opts.partitions, opts.rows, opts.rowsPerSecond, opts.writers) < 1 {
		return errors.New("--partitions, --rows, --rate and --writers must be at least 1")
	}

	loadErr := newLoad(opts).run(ctx)
	if *dir == "" {
		return loadErr
	}

	// Check the files after a failed load too, because they may explain it.
	filesErr := checkFiles(*dir)
	return errors.Join(loadErr, filesErr)
}

type loadOptions struct {
	endpoints     string
	table         string
	partitions    int
	rows          int
	rowsPerSecond int
	writers       int
}

// load is the state of a load run. It counts the acknowledged rows and records their buckets.
type load struct {
	loadOptions
	beforeRow func(row int) // if set, called before each row

	mu       sync.Mutex
	buckets  map[string]int32 // by table ID, partition ID and key
	counts   map[string]int32 // bucket counts by partition
	failures []string
	written  int
	unacked  int
}

func newLoad(opts loadOptions) *load {
	return &load{loadOptions: opts, buckets: map[string]int32{}, counts: map[string]int32{}}
}

func (l *load) run(ctx context.Context) (err error) {
	c, err := client.New(strings.Split(l.endpoints, ","), client.WithName("bucketkv-load"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	table, err := kv.OpenTable(ctx, c, l.table)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, table.Close()) }()

	rows := make(chan int)
	var writers sync.WaitGroup
	for range l.writers {
		writers.Go(func() {
			for row := range rows {
				l.writeRow(ctx, table, row, l.partitionOf(row))
			}
		})
	}
	l.pace(ctx, rows)
	close(rows)
	writers.Wait()

	// After an interruption, canceled reads would look like lost rows.
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return l.report()
}

// pace sends the row numbers at the configured rate. It stops early if ctx is done.
func (l *load) pace(ctx context.Context, rows chan<- int) {
	interval := time.Second / time.Duration(l.rowsPerSecond)
	ticker := time.NewTicker(max(interval, time.Nanosecond))
	defer ticker.Stop()

	for row := range l.rows {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}

		if l.beforeRow != nil {
			l.beforeRow(row)
		}
		rows <- row
	}
}

// partitionOf adds partitions at regular intervals, and spreads the rows over all that exist so far.
func (l *load) partitionOf(row int) string {
	newest := row * l.partitions / l.rows
	age := row % (newest + 1)
	return fmt.Sprint("p", newest-age)
}

// report prints the results of a finished load, and returns its failures.
func (l *load) report() error {
	fmt.Printf("%d rows written and read back, %d not acknowledged\n", l.written, l.unacked)
	for _, name := range slices.Sorted(maps.Keys(l.counts)) {
		fmt.Printf("%s has %d buckets\n", name, l.counts[name])
	}

	if len(l.failures) > 0 {
		return errors.New(strings.Join(l.failures, "\n"))
	}
	return nil
}

// checkFiles verifies the invariants of all bucket files.
func checkFiles(dir string) error {
	found, err := kv.CheckDir(dir)
	fmt.Printf("on disk: %d rows in %d buckets of %d partitions, %d records by servers %v\n", found.Rows, found.Buckets,
		found.Partitions, found.Records, found.Writers)
	return err
}

// writeRow puts an older and a newer value of a row in one batch, and reads the row back. If the newer
// put was acknowledged, the row must have the newer value, unless the partition was dropped
// afterward.
func (l *load) writeRow(ctx context.Context, t *kv.Table, i int, partition string) {
	row := []routing.Value{routing.Int(int32(i)), routing.String(partition)}
	value := fmt.Sprint("value of ", i)
	routes, errs := t.PutAll(ctx, [][]routing.Value{row, row}, [][]byte{[]byte("older " + value), []byte(value)})
	put := routes[1]
	if errs != nil {
		fmt.Fprintln(os.Stderr, "not acknowledged:", errors.Join(errs...))
		l.mu.Lock()
		l.unacked++
		l.mu.Unlock()
		return
	}

	got, route, err := t.Get(ctx, row)
	l.mu.Lock()
	defer l.mu.Unlock()

	l.checkBucket(i, put)
	if err != nil {
		l.failures = append(l.failures,
			fmt.Sprintf("row %d of %s was acknowledged but cannot be read: %s", i, partition, err))
		return
	}

	l.written++
	l.checkBucket(i, route)
	samePartition := route.Table == put.Table && route.Partition == put.Partition
	if samePartition && string(got.GetValue()) != value {
		l.failures = append(l.failures,
			fmt.Sprintf("row %d of %s was acknowledged but has the value %q", i, partition, got.GetValue()))
	}
}

func (l *load) checkBucket(i int, r routing.Route) {
	k := fmt.Sprint(r.Table, "/", r.Partition, "/", i)
	if b, ok := l.buckets[k]; ok && b != r.Bucket {
		l.failures = append(l.failures, fmt.Sprintf("%s is in both bucket %d and bucket %d", k, b, r.Bucket))
	}
	l.buckets[k] = r.Bucket
	l.counts[r.Name()] = r.Count
}
