// Command bucketkv-load writes rows through the router at a limited rate. For each key, it issues
// two concurrent puts, one with an older and one with a newer value. It reads back every
// acknowledged row and verifies that the newer value is stored and that each key is in only one
// bucket of its partition. It exits with code 1 if a row is lost, has the older value, or is in two
// buckets.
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

func main() {
	endpoints := flag.String("endpoints", "127.0.0.1:7401", "comma-separated list of cluster endpoints")
	table := flag.String("table", "shop.orders",
		"table to write to; must have the primary key (a INT, dt STRING) and be partitioned by dt")
	partitions := flag.Int("partitions", 4,
		"number of partitions to write to; they are created one by one as the load progresses")
	dir := flag.String("dir", "",
		"bucket directory; if set, verify that no bucket had two writers and no key is in two buckets")
	rows := flag.Int("rows", 1000, "number of rows to write")
	rate := flag.Int("rate", 200, "maximum rows per second")
	writers := flag.Int("writers", 8, "number of concurrent writers")
	flag.Parse()
	l := load{home: map[string]int32{}, counts: map[string]int32{}}
	err := l.run(*endpoints, *table, *partitions, *rows, *rate, *writers)
	if *dir != "" {
		err = errors.Join(err, check(*dir))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// load is the state of a load run. It counts the acknowledged rows and records their buckets.
type load struct {
	mu       sync.Mutex
	home     map[string]int32 // maps table ID, partition ID and key to the bucket
	counts   map[string]int32 // bucket counts by partition
	failures []string
	before   func(row int) // if set, called before each row
	written  int
	unacked  int
}

func (l *load) run(endpoints, path string, partitions, rows, rate, writers int) error {
	if partitions < 1 || rows < 1 || rate < 1 || writers < 1 {
		return errors.New("--partitions, --rows, --rate and --writers must be at least 1")
	}

	c, err := client.New(strings.Split(endpoints, ","), client.WithName("bucketkv-load"))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()

	ctx := context.Background()
	t, err := kv.OpenTable(ctx, c, path)
	if err != nil {
		return err
	}
	defer func() { _ = t.Close() }()

	work := make(chan int)
	var wg sync.WaitGroup
	for range writers {
		wg.Go(func() {
			for i := range work {
				newest := i * partitions / rows
				l.row(ctx, t, i, fmt.Sprint("p", newest-i%(newest+1)))
			}
		})
	}

	tick := time.NewTicker(max(time.Second/time.Duration(rate), 1))
	defer tick.Stop()

	for i := range rows {
		<-tick.C
		if l.before != nil {
			l.before(i)
		}
		work <- i
	}

	close(work)
	wg.Wait()
	fmt.Printf("%d rows written and read back, %d not acknowledged\n", l.written, l.unacked)
	for _, name := range slices.Sorted(maps.Keys(l.counts)) {
		fmt.Printf("%s has %d buckets\n", name, l.counts[name])
	}

	if len(l.failures) > 0 {
		return errors.New(strings.Join(l.failures, "\n"))
	}
	return nil
}

// check verifies the invariants of all bucket files.
func check(dir string) error {
	found, err := kv.CheckDir(dir)
	fmt.Printf("on disk: %d rows in %d buckets of %d partitions, %d records by servers %v\n", found.Rows, found.Buckets,
		found.Partitions, found.Records, found.Writers)
	return err
}

// row puts an older and a newer value of a row concurrently, and reads the row back. If the newer
// put was acknowledged, the row must have the newer value, unless the partition was dropped
// afterward.
func (l *load) row(ctx context.Context, t *kv.Table, i int, partition string) {
	row := []routing.Value{routing.Int(int32(i)), routing.String(partition)}
	value := fmt.Sprint("value of ", i)
	older := t.PutLater(ctx, row, []byte("older "+value))
	newer := t.PutLater(ctx, row, []byte(value))
	_, _ = older() // the outcome of the older put does not matter
	put, err := newer()
	if err != nil {
		fmt.Fprintln(os.Stderr, "not acknowledged:", err)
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
	if route.Table == put.Table && route.Partition == put.Partition && string(got.GetValue()) != value {
		l.failures = append(l.failures,
			fmt.Sprintf("row %d of %s was acknowledged but has the value %q", i, partition, got.GetValue()))
	}
}

func (l *load) checkBucket(i int, r routing.Route) {
	k := fmt.Sprint(r.Table, "/", r.Partition, "/", i)
	if b, ok := l.home[k]; ok && b != r.Bucket {
		l.failures = append(l.failures, fmt.Sprintf("%s is in both bucket %d and bucket %d", k, b, r.Bucket))
	}
	l.home[k] = r.Bucket
	l.counts[r.Name()] = r.Count
}
