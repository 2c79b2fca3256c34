package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/tablet"
)

const (
	demoTable     = "demo.orders"
	demoCustomers = "demo.customers"
	demoServers   = 3
	demoLock      = "demo-compaction"
	demoTTL       = 10 * time.Second
)

// demoTips are the commands that "stave dev --demo" suggests.
var demoTips = []string{
	"stave partition list " + demoTable,
	"stave route " + demoTable + ` --row '{"id":7,"dt":"2026-01-01"}' --explain`,
	"stave table rescale " + demoTable + " --buckets 8",
	"stave table get " + growingTable,
	"stave partition list " + growingTable,
	"stave tablet list",
	"stave session list",
}

// demo is a sample application. Its tablet servers hold leases and lead buckets, but store no rows.
type demo struct {
	// The client is not that of a node, so it survives when any node is stopped.
	client    *client.Client
	servers   []*tablet.Server
	zookeeper *zk.Conn
	stop      context.CancelFunc
	tasks     sync.WaitGroup
	muted     atomic.Bool
}

// startDemo starts the tablet servers and clients, and creates the sample data unless it exists. The tablet servers
// keep their files in dir.
func startDemo(
	ctx context.Context, inv *command.Invocation, cluster *DevCluster, dir string, log *slog.Logger,
) (_ *demo, err error) {
	d := &demo{}
	log = slog.New(mutingHandler{Handler: log.Handler(), muted: &d.muted})
	timeout := client.WithTimeout(inv.BuiltinTimeout(client.DefaultTimeout))
	c, err := client.New(cluster.Endpoints, client.WithName("demo"), client.WithLogger(log), timeout)
	if err != nil {
		return nil, err
	}

	d.client = c
	ctx, d.stop = context.WithCancel(ctx)
	defer func() {
		if err != nil {
			err = errors.Join(err, d.close(true))
		}
	}()

	store := &demoStore{ClaimDirectory: tablet.ClaimDirectory(dir)}
	for id := range catalog.ServerID(demoServers) {
		s, err := tablet.Start(ctx, c, tablet.Config{
			ID: id, Addr: fmt.Sprintf("tablet-%d.example:9123", id), Rack: string(rune('a' + id)),
			Store: store, DrainTimeout: inv.BuiltinTimeout(time.Second), Logger: log,
		})
		if err != nil {
			return nil, fmt.Errorf("start tablet server %d: %w", id, err)
		}
		d.servers = append(d.servers, s)
	}

	if err := loadDemo(ctx, c); err != nil {
		return nil, fmt.Errorf("create the sample tables and keys: %w", err)
	}

	growing, err := loadGrowingTable(ctx, c, store)
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", growingTable, err)
	}
	if _, isDecided := catalog.PropertyValue(growing.Properties, catalog.PropAutoEnabled); !isDecided {
		d.tasks.Go(func() { startSchedule(ctx, c, log) })
	}

	held := make(chan struct{})
	acquired := sync.OnceFunc(func() { close(held) })
	d.tasks.Go(func() { keepDemoLock(ctx, c, acquired, log) })
	select {
	case <-held:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	if err := d.startZooKeeper(cluster.zookeeperAddrs, log); err != nil {
		return nil, fmt.Errorf("create the sample znodes: %w", err)
	}
	return d, nil
}

// keepDemoLock acquires the sample lock again whenever it is lost, until ctx is done.
func keepDemoLock(ctx context.Context, c *client.Client, acquired func(), log *slog.Logger) {
	for ctx.Err() == nil {
		if err := holdDemoLock(ctx, c, acquired); err != nil && ctx.Err() == nil {
			log.Warn("the demo cannot acquire its lock, retrying", "error", err)
		}
		_ = platform.Sleep(ctx, time.Second) // the loop checks ctx
	}
}

// holdDemoLock holds the sample lock until ctx is done or the lock is lost, as it is in a long outage.
func holdDemoLock(ctx context.Context, c *client.Client, acquired func()) error {
	s, err := c.OpenSession(ctx, demoTTL)
	if err != nil {
		return err
	}
	defer s.Close() //nolint:errcheck // the session expires if it cannot be closed

	lock, err := s.Lock(ctx, demoLock, client.Purpose("compact "+demoTable))
	if err != nil {
		return err
	}

	acquired()
	select {
	case <-lock.Context().Done():
	case <-ctx.Done():
	}
	return nil
}

// startZooKeeper registers a worker and watches its configuration, as a typical ZooKeeper application does.
func (d *demo) startZooKeeper(addrs []string, log *slog.Logger) (err error) {
	d.zookeeper, _, err = zk.Connect(addrs, demoTTL, zk.WithLogger(slog.NewLogLogger(log.Handler(), slog.LevelDebug)))
	if err != nil {
		return err
	}

	for _, n := range []struct {
		path, data string
		flags      int32
	}{
		{path: "/demo"},
		{path: "/demo/config", data: `{"batch_size":500}`},
		{path: "/demo/workers"},
		{path: "/demo/workers/worker-", data: "worker-0.example:8080", flags: zk.FlagEphemeralSequential},
	} {
		_, err := d.zookeeper.Create(n.path, []byte(n.data), n.flags, zk.WorldACL(zk.PermAll))
		if err != nil && !errors.Is(err, zk.ErrNodeExists) {
			return fmt.Errorf("%s: %w", n.path, err)
		}
	}

	_, _, _, err = d.zookeeper.GetW("/demo/config")
	return err
}

func loadDemo(ctx context.Context, c *client.Client) error {
	if _, _, err := c.Table(ctx, demoTable); !errors.Is(err, catalog.ErrTableNotExist) {
		return err
	}

	days := func(first, last int) catalog.Command {
		cmd := catalog.CreatePartitions{Table: demoTable}
		for day := first; day <= last; day++ {
			cmd.Specs = append(cmd.Specs, catalog.PartitionSpec{{Key: "dt", Value: fmt.Sprintf("2026-01-%02d", day)}})
		}
		return cmd
	}

	for _, cmd := range []catalog.Command{
		catalog.CreateDatabase{Name: "demo", IfNotExists: true},
		catalog.CreateTable{
			Table: demoCustomers, IfNotExists: true, PrimaryKey: []string{"id"},
			Columns: []catalog.NewColumn{{Name: "id", Type: "BIGINT"}, {Name: "name", Type: "STRING"}},
			Buckets: catalog.Some[int32](3), ReplicationFactor: 2,
		},
		catalog.CreateTable{
			Table: demoTable, PrimaryKey: []string{"id", "dt"}, PartitionKeys: []string{"dt"},
			Columns: []catalog.NewColumn{
				{Name: "id", Type: "BIGINT"}, {Name: "dt", Type: "STRING"}, {Name: "total", Type: "DECIMAL(10,2)"},
			},
			Buckets: catalog.Some[int32](4), ReplicationFactor: 2,
		},
		days(1, 4),
		catalog.RescaleTable{Table: demoTable, Buckets: 6},
		days(5, 7),
	} {
		if _, err := c.Do(ctx, cmd); err != nil {
			return err
		}
	}

	for _, kv := range []struct{ key, value string }{
		{key: "demo/config/retention", value: "30d"},
		{key: "demo/config/compaction", value: `{"target_file_size":"128MB"}`},
		{key: "demo/checkpoints/orders", value: "2026-01-07"},
	} {
		if _, err := c.Put(ctx, kv.key, []byte(kv.value)); err != nil {
			return err
		}
	}
	return nil
}

// close stops the demo. If graceful is false, it does not wait for a leader, and leaves its leases to expire.
func (d *demo) close(graceful bool) error {
	d.stop()
	if !graceful {
		d.muted.Store(true)
		_ = d.client.Close() // it cannot unregister without a leader
	}
	if d.zookeeper != nil {
		d.zookeeper.Close()
	}

	d.tasks.Wait()
	var errs []error
	for _, s := range d.servers {
		errs = append(errs, s.Close())
	}

	if !graceful {
		return nil
	}
	errs = append(errs, d.client.Close())
	return errors.Join(errs...)
}
