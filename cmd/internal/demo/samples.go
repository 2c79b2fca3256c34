package demo

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

const (
	customers = "demo.customers"
	orders    = "demo.orders"

	// The first days of orders have the count that the stale writer keeps.
	initialDays = 4
	oldCount    = 4
	// retainedDays limits the partitions of orders, and gracePeriod how long dropped and resharded rows use memory.
	retainedDays = 10
	gracePeriod  = 10 * time.Minute

	lockName   = "demo-compaction"
	sessionTTL = 10 * time.Second
)

// columnsOf returns the columns of a row of orders, or of customers if the partition is empty.
func columnsOf(partition string, id int64) []routing.Value {
	if partition == "" {
		return []routing.Value{routing.BigInt(id), routing.Null()}
	}
	return []routing.Value{routing.BigInt(id), routing.String(partition), routing.Null()}
}

// dayName returns the name of the partition of orders that has the given index.
func dayName(index int) string {
	return time.Date(2026, time.January, 1+index, 0, 0, 0, 0, time.UTC).Format(time.DateOnly)
}

func daySpec(name string) catalog.PartitionSpec {
	return catalog.PartitionSpec{{Key: "dt", Value: name}}
}

func createDays(first, end int) catalog.Command {
	cmd := catalog.CreatePartitions{Table: orders, IfNotExists: true}
	for index := first; index < end; index++ {
		cmd.Specs = append(cmd.Specs, daySpec(dayName(index)))
	}
	return cmd
}

func doAll(ctx context.Context, c *client.Client, commands ...catalog.Command) error {
	for _, cmd := range commands {
		if _, err := c.Do(ctx, cmd); err != nil {
			return err
		}
	}
	return nil
}

// createSamples creates the tables that have rows, and some keys. It returns the initial layout of orders.
func createSamples(ctx context.Context, c *client.Client) (*routing.Layout, error) {
	id := catalog.NewColumn{Name: "id", Type: "BIGINT"}
	date := catalog.NewColumn{Name: "dt", Type: "STRING"}
	version := catalog.NewColumn{Name: "version", Type: "BIGINT"}
	properties := []catalog.Property{{Key: catalog.PropGracePeriod, Value: fmt.Sprintf("%.0fm", gracePeriod.Minutes())}}
	err := doAll(ctx, c,
		catalog.CreateDatabase{Name: "demo"},
		catalog.CreateTable{
			Table: customers, Columns: []catalog.NewColumn{id, version}, PrimaryKey: []string{"id"},
			Buckets: catalog.Some[int32](oldCount), ReplicationFactor: replicationFactor, Properties: properties,
		},
		catalog.CreateTable{
			Table: orders, Columns: []catalog.NewColumn{id, date, version},
			PrimaryKey: []string{"id", "dt"}, PartitionKeys: []string{"dt"},
			Buckets: catalog.Some[int32](oldCount), ReplicationFactor: replicationFactor, Properties: properties,
		},
		createDays(0, initialDays),
	)
	if err != nil {
		return nil, err
	}

	old, err := c.CompleteLayout(ctx, orders)
	if err != nil {
		return nil, err
	}

	for _, kv := range []struct{ key, value string }{
		{key: "demo/config/retention", value: "30d"},
		{key: "demo/config/compaction", value: `{"target_file_size":"128MB"}`},
		{key: "demo/checkpoints/orders", value: "2026-01-04"},
	} {
		if _, err := c.Put(ctx, kv.key, []byte(kv.value)); err != nil {
			return nil, err
		}
	}
	return old, nil
}

// keepAddingDays starts the next day of orders after each rescale, which has no effect until there is a new partition.
// It drops the days beyond retainedDays, and runs until ctx is done.
func keepAddingDays(ctx context.Context, c *client.Client, log *slog.Logger) {
	next := initialDays
	count := int32(oldCount)
	for platform.Sleep(ctx, checkInterval/4) == nil {
		t, _, err := c.Table(ctx, orders)
		if err != nil || t.Buckets == count {
			continue
		}

		expired := []catalog.PartitionSpec{daySpec(dayName(next - retainedDays))}
		err = doAll(ctx, c, createDays(next, next+1), catalog.DropPartitions{Table: orders, Specs: expired, IfExists: true})
		if err != nil {
			log.Debug("the demo cannot create a partition, retrying", "error", err)
			continue
		}

		next++
		count = t.Buckets
	}
}

// acquireLock waits for the sample lock, and keeps it until ctx is done.
func (d *Demo) acquireLock(ctx context.Context, log *slog.Logger) error {
	held := make(chan struct{})
	acquired := sync.OnceFunc(func() { close(held) })
	d.tasks.Go(func() { keepLock(ctx, d.client, acquired, log) })

	select {
	case <-held:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keepLock acquires the sample lock again whenever it is lost, until ctx is done.
func keepLock(ctx context.Context, c *client.Client, acquired func(), log *slog.Logger) {
	for ctx.Err() == nil {
		if err := holdLock(ctx, c, acquired); err != nil && ctx.Err() == nil {
			log.Warn("the demo cannot acquire its lock, retrying", "error", err)
		}
		_ = platform.Sleep(ctx, time.Second) // the loop checks ctx
	}
}

// holdLock holds the sample lock until ctx is done or the lock is lost, as it is in a long outage.
func holdLock(ctx context.Context, c *client.Client, acquired func()) error {
	s, err := c.OpenSession(ctx, sessionTTL)
	if err != nil {
		return err
	}
	defer s.Close() //nolint:errcheck // the session expires if it cannot be closed

	lock, err := s.Lock(ctx, lockName, client.Purpose("compact "+orders))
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
func (d *Demo) startZooKeeper(addrs []string, log *slog.Logger) (err error) {
	d.zookeeper, _, err = zk.Connect(addrs, sessionTTL, zk.WithLogger(slog.NewLogLogger(log.Handler(), slog.LevelDebug)))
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
