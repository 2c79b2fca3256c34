// Package demo is the application that 'stave dev --demo' runs: replicated tablet servers that keep rows in memory,
// and clients that write and check those rows while a user rescales, reshards and breaks things.
//
//	servers.go  the tablet servers, which can be stopped and restarted
//	store.go    their logs and rows
//	writer.go   the steady writer, and the writer with a stale bucket count
//	reader.go   the reader, and the reports of what it finds
//	load.go     what they share
//	ledger.go   what was acknowledged, and the counts
//	samples.go  the tables, keys, lock and znodes
//	history.go  a table with a made-up history, which shows a target bucket size
package demo

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/client"
)

// Introduction describes the demo to its user.
const Introduction = `demo: Four tablet servers replicate the rows of demo.customers and demo.orders in memory.
demo: One writer routes correctly, and a reader checks every acknowledged row. Another writer assumes that
demo: demo.orders has 4 buckets, which is true until you rescale it. The history of demo.clicks is made up.`

// Suggestions are commands that show what Stave does. They work in this order.
var Suggestions = []string{
	"stave table rescale " + orders + " --buckets 8",
	"stave partition list " + orders,
	"stave reshard " + customers + " --buckets 12",
	"stave route " + customers + ` --row '{"id":7}' --explain`,
	"stave table drop " + orders,
	"stave undrop " + orders,
	"stave table get " + clicks,
}

// Config configures a Demo.
type Config struct {
	// Connect returns a new client of a cluster that has no database "demo" and no tablet servers.
	Connect func(opts ...client.Option) (*client.Client, error)
	// ZooKeeper lists the cluster's ZooKeeper ports. If it is empty, the demo creates no znodes.
	ZooKeeper []string
	// Dir gets a directory for each tablet server, with its identity and no rows.
	Dir string
	// MinLeaseTTL raises the TTL of the tablet servers. Tests in real time set it, because a busy machine can exceed the
	// default.
	MinLeaseTTL time.Duration
	// Report receives a line whenever the reader finds a table changed, and for the first rejected route. It must be safe for concurrent use.
	Report func(line string)
	// Logger receives the messages of the tablet servers and clients.
	Logger *slog.Logger
}

// Demo is a running demo. Call its methods from one goroutine, except for Counts.
type Demo struct {
	// The client is not that of a node, so it survives when any node is stopped.
	client    *client.Client
	servers   *servers
	ledger    *ledger
	zookeeper *zk.Conn

	stop  context.CancelFunc
	tasks sync.WaitGroup
}

// Start starts the tablet servers, creates the sample data, and starts the clients. The caller must call Close.
func Start(ctx context.Context, cfg Config) (*Demo, error) {
	c, err := cfg.Connect(client.WithName("demo"), client.WithLogger(cfg.Logger))
	if err != nil {
		return nil, err
	}

	ctx, stop := context.WithCancel(ctx)
	d := &Demo{client: c, servers: newServers(cfg), ledger: newLedger(), stop: stop}
	if err := d.start(ctx, cfg); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

func (d *Demo) start(ctx context.Context, cfg Config) error {
	for _, s := range d.servers.all {
		if err := s.start(ctx); err != nil {
			return err
		}
	}

	oldLayout, err := createSamples(ctx, d.client)
	if err != nil {
		return fmt.Errorf("create the sample tables and keys: %w", err)
	}
	if err := d.servers.history.create(ctx, d.client); err != nil {
		return fmt.Errorf("create %s: %w", clicks, err)
	}
	d.tasks.Go(func() { startSchedule(ctx, d.client, cfg.Logger) })

	if _, err := d.startLoad(ctx, customers, cfg.Report); err != nil {
		return err
	}
	orderLoad, err := d.startLoad(ctx, orders, cfg.Report)
	if err != nil {
		return err
	}
	d.tasks.Go(func() { orderLoad.keepWritingWith(ctx, oldLayout) })
	d.tasks.Go(func() { keepAddingDays(ctx, d.client, cfg.Logger) })

	if err := d.acquireLock(ctx, cfg.Logger); err != nil {
		return err
	}
	if len(cfg.ZooKeeper) == 0 {
		return nil
	}
	if err := d.startZooKeeper(cfg.ZooKeeper, cfg.Logger); err != nil {
		return fmt.Errorf("create the sample znodes: %w", err)
	}
	return nil
}

// Counts returns the totals since Start. It is safe for concurrent use.
func (d *Demo) Counts() Counts { return d.ledger.totals() }

// Close stops the demo, and discards its rows. It needs no leader, because it hands nothing over.
func (d *Demo) Close() {
	d.stop()

	var closing sync.WaitGroup
	closing.Go(func() { _ = d.client.Close() }) // it cannot unregister without a leader
	if d.zookeeper != nil {
		closing.Go(d.zookeeper.Close)
	}
	for _, s := range d.servers.all {
		closing.Go(s.kill)
	}

	closing.Wait()
	d.tasks.Wait()
}
