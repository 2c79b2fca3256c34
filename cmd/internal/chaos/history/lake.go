package history

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/routing"
)

// LakeTable is the partitioned table that is tiered to the lake.
const LakeTable = "rows.tiered"

// LakeRule describes what Lake.Expire and Lake.Stop check.
const LakeRule = "partitions expire, but only after the lake has their acknowledged rows"

const (
	lakeWritePause = 300 * time.Millisecond
	tieringPause   = time.Second
	maxPartitions  = 2
	// keepAll is the retention of LakeTable, except during Lake.Expire.
	keepAll = "-1"
)

// Lake is a lake in memory, with a writer of LakeTable and a tiering job. Its exported methods are those of the
// table's operator, and must not be called concurrently.
//
// Unlike an ID, the name of a partition is never used twice, even in another table with the same path. It is therefore the
// owner of the partition's rows in the ledger. Only the tiering job reads them, so the lake has the rows that were read.
type Lake struct {
	cluster *cluster.Cluster
	history *History
	servers tabletserver.Client
	cancel  context.CancelFunc
	loops   sync.WaitGroup

	// Only the operator uses these fields.
	layout     lakeLayout
	lateWrites []catalog.PendingRescale

	// Only the tiering job uses these fields.
	snapshot  catalog.SnapshotID
	positions map[lakeBucket]catalog.LogPosition

	mu           sync.Mutex
	client       *client.Client
	listed       listing // the most recent one of client
	partitions   int     // the number of names that have been used
	stalledUntil time.Time
	dropTimes    map[string]time.Duration // when each partition was last seen to have been dropped
}

// listing is LakeTable with its partitions at one revision.
type listing struct {
	client.TablePartitions
	client.Meta
}

// StartLake creates LakeTable, and starts its writer and its tiering job. The caller must call Stop.
func StartLake(ctx context.Context, c *cluster.Cluster, h *History, seed uint64) (*Lake, error) {
	l := &Lake{
		cluster: c, history: h, servers: tabletserver.NewClient(c.Dial), positions: map[lakeBucket]catalog.LogPosition{},
		dropTimes: map[string]time.Duration{},
	}
	if err := l.Reconnect(); err != nil {
		return nil, err
	}
	if err := l.createTable(ctx, 1); err != nil {
		return nil, errors.Join(err, l.client.Close())
	}

	ctx, l.cancel = context.WithCancel(context.WithoutCancel(ctx))
	random := rand.New(rand.NewPCG(seed, 4))
	l.repeat(ctx, lakeWritePause, func(ctx context.Context) error { return l.write(ctx, random) })
	l.repeat(ctx, tieringPause, l.tier)
	return l, nil
}

// repeat runs a step in the background until ctx is done.
func (l *Lake) repeat(ctx context.Context, pause time.Duration, step func(context.Context) error) {
	log := l.cluster.Config().Logger(cluster.ClientHost)
	l.loops.Go(func() {
		for ; ctx.Err() == nil; cluster.Sleep(ctx, pause) {
			attempt, cancel := context.WithTimeout(ctx, tabletserver.TTL)
			if err := step(attempt); err != nil {
				log.Debug("a step of the lake workload failed", "error", err)
			}
			cancel()
		}
	})
}

// Reconnect replaces the client, as a restart of the applications would. Call it while the nodes are down if their
// state goes back, so that the partitions which it lacks do not count as dropped.
func (l *Lake) Reconnect() error {
	next, err := l.cluster.Client(nil, client.WithName("lake"), client.WithTimeout(tabletserver.TTL))
	if err != nil {
		return err
	}

	l.mu.Lock()
	old := l.client
	l.client = next
	l.listed = listing{}
	l.mu.Unlock()

	if old != nil {
		_ = old.Close() // the cluster may be down
	}
	return nil
}

func (l *Lake) currentClient() *client.Client {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.client
}

func (l *Lake) do(ctx context.Context, cmd catalog.Command) error {
	_, err := l.currentClient().Do(ctx, cmd)
	return err
}

// retry repeats a step of the operator in a cluster without faults, which may still be recovering.
func retry(ctx context.Context, what string, step func(context.Context) error) error {
	err := cluster.Until(ctx, isrTimeout, func(ctx context.Context) string {
		if err := step(ctx); err != nil {
			cluster.Sleep(ctx, 200*time.Millisecond) // frequent polls would dominate a simulation
			return err.Error()
		}
		return ""
	})
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// createTable creates LakeTable and the lake's table. Like a Paimon table, the latter is known by its path, so it
// keeps the token of an earlier table.
func (l *Lake) createTable(ctx context.Context, buckets int32) error {
	create := catalog.CreateTable{
		Table: LakeTable, Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}, {Name: "day", Type: "STRING"}},
		PartitionKeys: []string{"day"}, BucketKeys: []string{"k"}, Buckets: catalog.Some(buckets),
		ReplicationFactor: RowReplicas, IfNotExists: true,
		Properties: []catalog.Property{
			{Key: catalog.PropAutoEnabled, Value: "true"},
			{Key: catalog.PropGracePeriod, Value: longGrace},
			{Key: catalog.PropAutoPrecreate, Value: "0"},
			{Key: catalog.PropAutoRetention, Value: keepAll},
			{Key: catalog.PropLakeEnabled, Value: "true"},
			{Key: catalog.PropLakeFormat, Value: "paimon"},
		},
	}

	l.layout.buckets = buckets
	return retry(ctx, "create table "+LakeTable, func(ctx context.Context) error { return l.do(ctx, create) })
}

// list reads the table and its partitions, and records which ones have been dropped since the last time.
func (l *Lake) list(ctx context.Context) (listing, error) {
	cl := l.currentClient()
	partitions, meta, err := cl.Partitions(ctx, LakeTable)
	if err != nil {
		return listing{}, err
	}
	now := listing{TablePartitions: partitions, Meta: meta}

	l.mu.Lock()
	defer l.mu.Unlock()

	before := l.listed
	isOutdated := cl != l.client || now.Revision < before.Revision
	if isOutdated {
		return now, nil
	}
	l.listed = now

	if now.Incarnation != before.Incarnation { // a restore keeps the rows of the partitions that it removes
		return now, nil
	}
	for _, old := range before.Partitions {
		if !slices.ContainsFunc(now.Partitions, func(p *catalog.Partition) bool { return p.Name == old.Name }) {
			l.dropTimes[old.Name] = l.history.now()
		}
	}
	return now, nil
}

// AddPartition creates a partition for a day that is long past, as its first writer would.
func (l *Lake) AddPartition(ctx context.Context) error {
	l.mu.Lock()
	l.partitions++
	day := partitionName(l.partitions)
	l.mu.Unlock()

	specs := []catalog.PartitionSpec{{{Key: "day", Value: day}}}
	return l.do(ctx, catalog.CreatePartitions{Table: LakeTable, Specs: specs})
}

func partitionName(number int) string {
	return time.Date(1980, time.January, number, 0, 0, 0, 0, time.UTC).Format("20060102")
}

// AddFilledPartition calls AddPartition, and appends a row to each bucket of the latest partition.
func (l *Lake) AddFilledPartition(ctx context.Context) error {
	if err := retry(ctx, "add a partition to "+LakeTable, l.AddPartition); err != nil {
		return err
	}

	return retry(ctx, "fill a partition of "+LakeTable, func(ctx context.Context) error {
		list, err := l.list(ctx)
		if err != nil {
			return err
		}

		p := list.Partitions[len(list.Partitions)-1]
		for bucket := range p.Buckets {
			if err := l.appendRow(ctx, p, bucket); err != nil {
				return err
			}
		}
		return nil
	})
}

// write appends one row to a random bucket.
func (l *Lake) write(ctx context.Context, random *rand.Rand) error {
	list, err := l.list(ctx)
	if err != nil {
		return err
	}
	if len(list.Partitions) == 0 {
		return l.AddPartition(ctx)
	}

	p := list.Partitions[random.IntN(len(list.Partitions))]
	return l.appendRow(ctx, p, random.Int32N(p.Buckets))
}

func (l *Lake) appendRow(ctx context.Context, p *catalog.Partition, bucket int32) error {
	leader, err := leaderOf(l.cluster, p.Placement, bucketOf(p, bucket))
	if err != nil {
		return err
	}
	return l.history.appendToLeader(ctx, l.servers, p.Name, leader)
}

func bucketOf(p *catalog.Partition, bucket int32) routing.TableBucket {
	return routing.TableBucket{Table: p.Table, Partition: p.ID, Bucket: bucket}
}

// ExcuseRows lets the lake lack the rows that have been sent so far, because an operator has had them deleted, or no
// disk has them.
func (l *Lake) ExcuseRows() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for number := 1; number <= l.partitions; number++ {
		l.history.addLoss(Loss{Owner: partitionName(number), At: l.history.now(), IsTotal: true})
	}
}

// ExcusePartition lets the lake lack the rows of a partition that an operator drops.
func (l *Lake) ExcusePartition(name string) {
	l.history.addLoss(Loss{Owner: name, At: Never, IsTotal: true})
}

// checkTiered returns an error if the lake lacks acknowledged rows that were sent to a partition before the given time.
func (l *Lake) checkTiered(partition string, before time.Duration) error {
	missing := slices.DeleteFunc(l.history.unreadRows(partition), func(op Op) bool { return op.Call >= before })
	if len(missing) == 0 {
		return nil
	}
	return fmt.Errorf("the lake lacks %d acknowledged rows of partition %s; the first was sent at %s",
		len(missing), partition, seconds(missing[0].Call))
}

// DropTable drops LakeTable.
func (l *Lake) DropTable(ctx context.Context) error {
	return retry(ctx, "drop table "+LakeTable, func(ctx context.Context) error {
		return l.currentClient().DropTable(ctx, LakeTable)
	})
}

// Expire lowers the retention until Stave has dropped all partitions. The tiering job stalls at first, so that they
// have to wait for it.
func (l *Lake) Expire(ctx context.Context) error {
	if err := retry(ctx, "skip the age hold", l.cluster.SkipAgeHold); err != nil {
		return err
	}
	if err := l.awaitReplicas(ctx); err != nil {
		return err
	}

	l.stall(tieringPause)
	err := retry(ctx, "expire the partitions of "+LakeTable, func(ctx context.Context) error {
		// If the leader compares clocks across a skip, the cluster time jumps, which starts another hold.
		if err := l.cluster.SkipAgeHold(ctx); err != nil {
			return err
		}

		// The leader examines a table at once if it has changed, and otherwise only every 10 s.
		if err := l.setRetention(ctx, "1", "0s"); err != nil {
			return err
		}
		list, err := l.list(ctx)
		if err != nil {
			return err
		}
		if len(list.Partitions) > 0 {
			return fmt.Errorf("partition %s is kept with the expiry %+v", list.Partitions[0].Name, list.Partitions[0].Expiry)
		}
		return nil
	})
	if err != nil {
		return err
	}

	l.cluster.Record("expire", "expire")
	return retry(ctx, "raise the retention", func(ctx context.Context) error {
		return l.setRetention(ctx, keepAll, longGrace)
	})
}

func (l *Lake) setRetention(ctx context.Context, days, grace string) error {
	const all = 1000
	return l.do(ctx, catalog.AlterTable{
		Table:      LakeTable,
		MaxExpired: all,
		Set: []catalog.Property{
			{Key: catalog.PropAutoRetention, Value: days},
			{Key: catalog.PropGracePeriod, Value: grace},
		},
		Comment: catalog.Some(l.history.now().String()),
	})
}

// Recover waits until every bucket of a healed cluster has a full ISR, and settles the rescales.
func (l *Lake) Recover(ctx context.Context) error {
	if err := l.awaitReplicas(ctx); err != nil {
		return err
	}
	return l.settleRescales(ctx)
}

func (l *Lake) awaitReplicas(ctx context.Context) error {
	return retry(ctx, "replicate "+LakeTable, func(ctx context.Context) error {
		if err := OperatorOf(l.cluster, l.history).recoverIfStranded(ctx, l.currentClient()); err != nil {
			return err
		}
		list, err := l.list(ctx)
		if err != nil {
			return err
		}

		for _, p := range list.Partitions {
			if p.Placement == nil {
				return fmt.Errorf("partition %s has no replicas", p.Name)
			}
			for i, b := range p.Placement.Buckets() {
				if b.Leader == catalog.NoServer || len(b.ISR) < RowReplicas {
					return fmt.Errorf("bucket %d of partition %s is %+v, want a full ISR", i, p.Name, b)
				}
			}
		}
		return nil
	})
}

// Stop stops the writer and the tiering job. It returns an error if Stave has dropped rows that the lake lacks.
func (l *Lake) Stop() error {
	l.cancel()
	l.loops.Wait()
	l.servers.Close()
	_ = l.client.Close() // all calls have returned

	var errs []error
	for _, name := range slices.Sorted(maps.Keys(l.dropTimes)) {
		if err := l.checkTiered(name, l.dropTimes[name]); err != nil {
			errs = append(errs, fmt.Errorf("%w, and the partition was dropped by %s", err, seconds(l.dropTimes[name])))
		}
	}
	return errors.Join(errs...)
}
