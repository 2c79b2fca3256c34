package history

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/replica"
	"github.com/stavedb/stave/routing"
)

const (
	sharedTable = "rows.t"
	// keysPerWriter is the number of keys that a writer uses in each partition.
	keysPerWriter = 40
	// rescaleInterval is how often the table is rescaled and the writers move to a new partition.
	rescaleInterval = 8 * time.Second
	putTimeout      = 5 * time.Second
	readBackTimeout = time.Minute
)

// SharedRows contains the statistics of a call to WriteSharedRows.
type SharedRows struct {
	Acked, Rejected, Keys int
	Found                 replica.SharedStats
}

// WriteSharedRows runs concurrent writers that put rows on tablet servers with shared storage until
// ctx is done. It rescales the table before each new partition is created. At the end, it reads back
// every key and checks the files of all buckets. All faults must be cleared before ctx is done.
func WriteSharedRows(ctx context.Context, c *cluster.Cluster, writers int, seed uint64) (SharedRows, error) {
	if c.SharedDir() == "" {
		return SharedRows{}, errors.New("the cluster has no tablet servers with shared storage")
	}

	cl, err := c.Client(nil, client.WithName("rows"))
	if err != nil {
		return SharedRows{}, err
	}
	defer func() { _ = cl.Close() }()

	router, err := openSharedTable(ctx, cl)
	if err != nil {
		return SharedRows{}, err
	}
	defer func() { _ = router.Close() }()

	servers := replica.NewClient(c.Dial)
	defer servers.Close()

	var newestPartition atomic.Int64
	var running sync.WaitGroup
	errs := make([]error, writers)
	stats := make([]SharedRows, writers)
	for i := range writers {
		w := &sharedWriter{
			id: int32(i), router: router, servers: servers, rand: rand.New(rand.NewPCG(seed, uint64(i))),
			keys: map[sharedKey]*keyState{}, stats: &stats[i],
		}
		running.Go(func() { errs[i] = w.run(ctx, &newestPartition) })
	}

	counts := rand.New(rand.NewPCG(seed, uint64(writers)))
	for {
		cluster.Sleep(ctx, rescaleInterval)
		if ctx.Err() != nil {
			break
		}

		// The rescale may fail, in which case the next partition has the old bucket count.
		_, _ = cl.Do(ctx, catalog.RescaleTable{Table: sharedTable, Buckets: 1 + counts.Int32N(8)})
		newestPartition.Add(1)
	}
	running.Wait()

	var total SharedRows
	for _, s := range stats {
		total.Acked += s.Acked
		total.Rejected += s.Rejected
		total.Keys += s.Keys
	}

	total.Found, err = replica.CheckShared(c.SharedDir())
	return total, errors.Join(append(errs, err)...)
}

func openSharedTable(ctx context.Context, cl *client.Client) (*client.Router, error) {
	for _, cmd := range []catalog.Command{
		catalog.CreateDatabase{Name: "rows", IfNotExists: true},
		catalog.CreateTable{
			Table: sharedTable, Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
			Buckets: catalog.Some[int32](3), ReplicationFactor: 2, IfNotExists: true,
		},
	} {
		if _, err := cl.Do(ctx, cmd); err != nil {
			return nil, fmt.Errorf("%s: %w", cmd.Kind(), err)
		}
	}
	return cl.OpenRouter(ctx, sharedTable)
}

// sharedKey identifies a row. Each row has a single writer, which writes increasing numbers to it.
type sharedKey struct {
	id        int32
	partition string
}

func (k sharedKey) String() string { return fmt.Sprintf("key %d of %s", k.id, k.partition) }

func (k sharedKey) row() []routing.Value {
	return []routing.Value{routing.Int(k.id), routing.String(k.partition)}
}

// keyState is what a writer knows about one of its keys.
type keyState struct {
	acked     int    // the lower limit of the stored number
	attempted int    // the upper limit
	home      string // the key's table, partition and bucket, which must never change
}

// checkHome records the bucket in which a key was found. It returns an error if the key was
// previously in a different bucket.
func (s *keyState) checkHome(key sharedKey, r routing.Route) error {
	got := fmt.Sprintf("bucket %d of partition %d of table %d", r.Bucket, r.Partition, r.Table)
	if s.home != "" && s.home != got {
		return fmt.Errorf("%s moved from %s to %s", key, s.home, got)
	}
	s.home = got
	return nil
}

// sharedWriter writes keys that no other writer uses.
type sharedWriter struct {
	id      int32
	router  *client.Router
	servers replica.Client
	rand    *rand.Rand
	keys    map[sharedKey]*keyState
	stats   *SharedRows
}

func (w *sharedWriter) run(ctx context.Context, newestPartition *atomic.Int64) error {
	for ctx.Err() == nil {
		if err := w.put(int(newestPartition.Load())); err != nil {
			return err
		}
	}
	return w.readBack()
}

// put writes the next number to a random key in one of the newest partitions. An unacknowledged put
// may still have taken effect.
func (w *sharedWriter) put(newestPartition int) error {
	id := w.id*keysPerWriter + w.rand.Int32N(keysPerWriter)
	partition := max(0, newestPartition-w.rand.IntN(3))
	key := sharedKey{id: id, partition: "p" + strconv.Itoa(partition)}
	if w.keys[key] == nil {
		w.keys[key] = &keyState{}
	}
	known := w.keys[key]
	known.attempted++

	ctx, cancel := context.WithTimeout(context.Background(), putTimeout)
	defer cancel()

	var route routing.Route
	err := w.router.Do(ctx, key.row(), func(ctx context.Context, r routing.Route) error {
		route = r
		return w.servers.Put(ctx, r, key.id, known.attempted)
	}, client.CreatePartition(), client.Idempotent())
	if err != nil {
		w.stats.Rejected++
		cluster.Sleep(ctx, 50*time.Millisecond)
		return nil
	}

	w.stats.Acked++
	known.acked = known.attempted
	cluster.Sleep(ctx, 5*time.Millisecond)
	return known.checkHome(key, route)
}

// readBack reads every key that has at least one acknowledged write.
func (w *sharedWriter) readBack() error {
	ctx, cancel := context.WithTimeout(context.Background(), readBackTimeout)
	defer cancel()

	for key, known := range w.keys {
		if known.acked == 0 {
			continue
		}

		var route routing.Route
		var got int
		err := w.router.Do(ctx, key.row(), func(ctx context.Context, r routing.Route) (err error) {
			route = r
			got, err = w.servers.Get(ctx, r, key.id)
			return err
		}, client.Idempotent())
		if err != nil {
			return fmt.Errorf("read %s (last acknowledged value %d): %w", key, known.acked, err)
		}

		if got < known.acked || got > known.attempted {
			return fmt.Errorf("%s is %d, want between %d (acknowledged) and %d (attempted)",
				key, got, known.acked, known.attempted)
		}
		if err := known.checkHome(key, route); err != nil {
			return err
		}
		w.stats.Keys++
	}
	return nil
}
