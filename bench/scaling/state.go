package scaling

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
)

// The columns of Partitions and Tables.
var (
	loadTime     = Column{Name: "load ms", Kind: Cost}
	getRate      = Column{Name: "get/s", Kind: Rate, Constant: true}
	createTime   = Column{Name: "create ms", Kind: Cost, Constant: true}
	rescaleTime  = Column{Name: "rescale ms", Kind: Cost, Constant: true}
	listTime     = Column{Name: "list ms", Kind: Cost}
	saveTime     = Column{Name: "save ms", Kind: Cost}
	restartTime  = Column{Name: "restart ms", Kind: Cost}
	failoverTime = Column{Name: "failover ms", Kind: Cost}
	dropTime     = Column{Name: "drop ms", Kind: Cost}
	busyMemory   = Column{Name: "MB loading", Kind: Cost}
	idleMemory   = Column{Name: "MB idle", Kind: Cost}
	freshMemory  = Column{Name: "MB restarted", Kind: Cost}

	// PartitionColumns and TableColumns are the columns that Partitions and Tables measure.
	PartitionColumns = []Column{
		loadTime, getRate, createTime, rescaleTime, listTime, saveTime, restartTime, failoverTime, dropTime,
		busyMemory, idleMemory, freshMemory,
	}
	TableColumns = []Column{
		loadTime, getRate, rescaleTime, listTime, saveTime, restartTime, failoverTime, busyMemory, idleMemory, freshMemory,
	}
)

const (
	// repeats is the maximum number of times that a repeatable operation is timed.
	repeats = 21
	// A state with fewer than snapshotRows partitions is too small to trigger a snapshot.
	snapshotRows = 50_000
	pollInterval = 5 * time.Millisecond

	quietPeriod  = 500 * time.Millisecond
	quietCPU     = 50 * time.Millisecond
	quietTimeout = 30 * time.Second
)

// Partitions measures a cluster that has one table with n placed partitions.
func (o Options) Partitions(ctx context.Context, voters, n int) Point {
	// The last partitions are created one at a time. They count toward n, because n may be the
	// maximum number of partitions in a table.
	bulk := max(0, n-repeats)
	fill := func(ctx context.Context, b *testbed) error {
		if err := b.createTable(ctx, 0); err != nil {
			return err
		}

		err := b.load(ctx, 4, (bulk+perCommand-1)/perCommand, func(ctx context.Context, i int) error {
			return b.createPartitions(ctx, 0, i*perCommand, min((i+1)*perCommand, bulk))
		})
		if err != nil {
			return err
		}

		b.partitions = bulk
		err = b.recordMedian(createTime, n-bulk, func(int) error {
			b.partitions++
			return b.createPartitions(ctx, 0, b.partitions-1, b.partitions)
		})
		if err == nil && b.partitions < n {
			err = b.createPartitions(ctx, 0, b.partitions, n)
		}

		b.partitions = n
		return err
	}

	list := func(ctx context.Context, b *testbed) error {
		return b.recordMedian(listTime, repeats, func(int) error {
			req := &pb.ListPartitionsRequest{Table: tablePath(0), Compact: true}
			s, err := pb.NewCatalogClient(b.directConn).ListPartitions(ctx, req)
			if err != nil {
				return err
			}
			return expectRows(n, s, func(m *pb.ListPartitionsResponse) int { return len(m.GetPartitions()) })
		})
	}

	return o.measure(ctx, n, cluster.Shape{Voters: voters},
		prepare,
		fill,
		recordResident(busyMemory),
		awaitSnapshot,
		settle,
		recordResident(idleMemory),
		get(1, n),
		rescale,
		list,
		save,
		restart,
		settle,
		recordResident(freshMemory),
		failover,
		drop,
	)
}

// Tables measures a cluster that has n tables with perTable placed partitions each.
func (o Options) Tables(ctx context.Context, voters, n int) Point {
	fill := func(ctx context.Context, b *testbed) error {
		b.partitions = n * perTable
		return b.load(ctx, 256, n, func(ctx context.Context, i int) error {
			if err := b.createTable(ctx, i); err != nil {
				return err
			}
			return b.createPartitions(ctx, i, 0, perTable)
		})
	}

	list := func(ctx context.Context, b *testbed) error {
		return b.recordMedian(listTime, repeats, func(int) error {
			s, err := pb.NewCatalogClient(b.directConn).ListTables(ctx, &pb.ListTablesRequest{Database: database})
			if err != nil {
				return err
			}
			return expectRows(n, s, func(m *pb.ListTablesResponse) int { return len(m.GetTables()) })
		})
	}

	return o.measure(ctx, n, cluster.Shape{Voters: voters},
		prepare,
		fill,
		recordResident(busyMemory),
		awaitSnapshot,
		settle,
		recordResident(idleMemory),
		get(n, perTable),
		rescale,
		list,
		save,
		restart,
		settle,
		recordResident(freshMemory),
		failover,
	)
}

// prepare creates the database and the tablet servers, whose leases outlast the measurement.
func prepare(ctx context.Context, b *testbed) error {
	cmds := []catalog.Command{
		catalog.CreateDatabase{Name: database},
		catalog.SetLimits{Limits: catalog.Limits{Partitions: catalog.MaxLimits().Partitions, Bytes: quota}},
	}
	for id := range catalog.ServerID(servers) {
		cmds = append(cmds, registration(id))
	}

	for _, cmd := range cmds {
		if err := b.do(ctx, cmd); err != nil {
			return err
		}
	}
	return nil
}

func registration(id catalog.ServerID) syscmd.RegisterServer {
	return syscmd.RegisterServer{
		ID: id, DirectoryID: fmt.Sprint("d", id), Listeners: []string{fmt.Sprintf("ts%d:9123", id)},
		TTL: syscmd.MaxServerTTL,
	}
}

func tablePath(table int) string { return fmt.Sprintf("%s.t%06d", database, table) }

func partitionName(n int) string { return fmt.Sprintf("v%09d", n) }

func (b *testbed) createTable(ctx context.Context, table int) error {
	return b.do(ctx, catalog.CreateTable{
		Table: tablePath(table), Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: partition, Type: "STRING"}},
		PartitionKeys: []string{partition}, BucketKeys: []string{"id"}, Buckets: catalog.Some[int32](buckets),
		ReplicationFactor: replicas,
	})
}

// createPartitions creates the partitions with numbers in [from, to) with one command.
func (b *testbed) createPartitions(ctx context.Context, table, from, to int) error {
	cmd := catalog.CreatePartitions{Table: tablePath(table)}
	for n := from; n < to; n++ {
		cmd.Specs = append(cmd.Specs, catalog.PartitionSpec{{Key: partition, Value: partitionName(n)}})
	}
	return b.do(ctx, cmd)
}

// load calls f for each index in [0, n) and records the total time.
func (b *testbed) load(ctx context.Context, workers, n int, f func(context.Context, int) error) error {
	err := b.recordMedian(loadTime, 1, func(int) error { return load.Each(ctx, workers, n, f) })
	b.loadedAt = time.Now()
	return err
}

// awaitSnapshot lets each node take the snapshot that is due after the load. Otherwise, the snapshot
// would count as idle memory, or the restart would replay the log instead of loading the snapshot.
func awaitSnapshot(ctx context.Context, b *testbed) error {
	if b.partitions < snapshotRows {
		return nil
	}
	if err := platform.Sleep(ctx, b.opts.SnapshotWait-time.Since(b.loadedAt)); err != nil {
		return err
	}
	return awaitQuiet(ctx, b.CPUTime) // a large snapshot is still being written
}

// awaitQuiet waits until no node uses more than quietCPU in a quietPeriod, but at most for
// quietTimeout.
func awaitQuiet(ctx context.Context, cpuTime func() ([]time.Duration, error)) error {
	before, err := cpuTime()
	if err != nil {
		return err
	}

	deadline := time.Now().Add(quietTimeout)
	for time.Now().Before(deadline) {
		if err := platform.Sleep(ctx, quietPeriod); err != nil {
			return fmt.Errorf("wait for the nodes to become idle: %w", err)
		}
		after, err := cpuTime()
		if err != nil {
			return err
		}

		var busiest time.Duration
		for i := range after {
			busiest = max(busiest, after[i]-before[i])
		}
		if busiest <= quietCPU {
			return nil
		}
		before = after
	}
	return nil
}

// get measures linearizable reads of partitions that are spread over all tables.
func get(tables, partitions int) step {
	return func(ctx context.Context, b *testbed) error {
		r, err := b.run(ctx, b.opts.Duration/8, func(ctx context.Context, caller, i int) error {
			n := caller*7919 + i*104729
			_, err := pb.NewCatalogClient(b.client).GetPartition(ctx, &pb.GetPartitionRequest{
				Table: tablePath(n % tables), Name: partitionName(n / tables % partitions),
			})
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", getRate.Name, err)
		}
		b.point.Values[getRate] = r.PerSecond()
		return nil
	}
}

func rescale(ctx context.Context, b *testbed) error {
	return b.recordMedian(rescaleTime, repeats, func(i int) error {
		return b.do(ctx, catalog.RescaleTable{Table: tablePath(0), Buckets: int32(buckets + 1 + i)})
	})
}

// save downloads a snapshot.
func save(ctx context.Context, b *testbed) error {
	return b.recordMedian(saveTime, repeats, func(int) error {
		s, err := pb.NewClusterClient(b.directConn).SnapshotSave(ctx, &pb.SnapshotSaveRequest{})
		for err == nil {
			_, err = s.Recv()
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	})
}

// expectRows reads a list without retaining it, and verifies the number of rows.
func expectRows[M any](want int, s grpc.ServerStreamingClient[M], rows func(*M) int) error {
	got := 0
	for {
		m, err := s.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		got += rows(m)
	}

	if got != want {
		return fmt.Errorf("received %d rows, want %d", got, want)
	}
	return nil
}

// restart restarts all nodes at once, and measures the time until all of them serve linearizable
// reads. It then verifies that every partition exists and is placed.
func restart(ctx context.Context, b *testbed) error {
	b.Stop()
	if err := b.recordMedian(restartTime, 1, func(int) error { return b.Run(ctx) }); err != nil {
		return err
	}
	n, err := b.counts(ctx)
	if err != nil {
		return err
	}
	if n.GetPartitions() != uint64(b.partitions) || n.GetUnassigned() > 0 {
		return fmt.Errorf("the restarted cluster has %v, want %d placed partitions", n, b.partitions)
	}
	return nil
}

func (b *testbed) counts(ctx context.Context) (*pb.StateCounts, error) {
	res, err := pb.NewClusterClient(b.client).Status(ctx, &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE},
	})
	return res.GetCounts(), err
}

// failover registers a tablet server again, as after its restart, and waits until the server has
// left every ISR.
func failover(ctx context.Context, b *testbed) error {
	var counts *pb.StateCounts
	err := b.recordMedian(failoverTime, 1, func(int) (err error) {
		if err := b.do(ctx, registration(0)); err != nil {
			return err
		}
		counts, err = b.awaitFailover(ctx)
		return err
	})
	if err != nil {
		return err
	}

	if counts.GetUnderReplicatedBuckets() == 0 {
		return errors.New("the failover changed no ISR")
	}
	return nil
}

// awaitFailover returns the counts as soon as no server is failing over.
func (b *testbed) awaitFailover(ctx context.Context) (*pb.StateCounts, error) {
	for {
		counts, err := b.counts(ctx)
		if err != nil {
			return nil, err
		}
		if counts.GetFailingOverServers() == 0 {
			return counts, nil
		}
		if err := platform.Sleep(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
}

// drop drops the table and waits until its partitions are purged. The measurement excludes the wait
// for the leader's next purge, which is up to a second at any size.
func drop(ctx context.Context, b *testbed) error {
	begin := time.Now()
	if err := b.do(ctx, catalog.DropTable{Table: tablePath(0)}); err != nil {
		return err
	}

	command := time.Since(begin)
	for purging := time.Now(); ; {
		n, err := b.counts(ctx)
		switch {
		case err != nil:
			return fmt.Errorf("%s: %w", dropTime.Name, err)
		case n.GetPartitions() == 0:
			b.record(dropTime, command+time.Since(purging))
			return nil
		case n.GetPartitions() == uint64(b.partitions):
			purging = time.Now()
		}

		if err := platform.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}
