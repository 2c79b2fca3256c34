package testtablet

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
	"github.com/stavedb/stave/examples/bucketkv/kv"
	"github.com/stavedb/stave/routing"
)

const (
	table = "rows.t"
	// keysEach is the number of keys per writer and partition.
	keysEach = 40
	// partitionEvery is how often the table is rescaled and the writers move to a new partition.
	partitionEvery = 8 * time.Second
	putTimeout     = 5 * time.Second
	readTimeout    = time.Minute
)

// key identifies a row. Each row has a single writer, which writes increasing numbers to it.
type key struct {
	a         int32
	partition string
}

// keyState holds the limits for the number stored under a key. The stored number must be at least
// the last acknowledged number and at most the last attempted number.
type keyState struct {
	acked, tried int
	home         string // the key's table, partition and bucket, which must never change
}

// writer writes keys that no other writer uses.
type writer struct {
	id   int32
	t    *kv.Table
	r    *rand.Rand
	keys map[key]*keyState
}

// Written contains the statistics of a call to Write.
type Written struct {
	Acked, Rejected, Keys int
	Found                 kv.Found
}

// Write runs concurrent writers that put rows until ctx is done. It rescales the table before each
// new partition is created. At the end, it reads back every key and checks the files of all
// buckets. All faults must be cleared before ctx is done.
func (s *Servers) Write(ctx context.Context, writers int, seed uint64) (Written, error) {
	var sum Written
	c, err := s.c.Client(nil, client.WithName("rows"))
	if err != nil {
		return sum, err
	}
	defer func() { _ = c.Close() }()

	if err := create(ctx, c); err != nil {
		return sum, err
	}

	t, err := kv.OpenTable(ctx, c, table)
	if err != nil {
		return sum, err
	}
	defer func() { _ = t.Close() }()

	var newest atomic.Int64 // number of the newest partition
	var all sync.WaitGroup
	errs := make([]error, writers)
	sums := make([]Written, writers)
	for i := range writers {
		w := &writer{id: int32(i), t: t, r: rand.New(rand.NewPCG(seed, uint64(i))), keys: map[key]*keyState{}}
		all.Go(func() {
			for ctx.Err() == nil && errs[i] == nil {
				errs[i] = w.put(int(newest.Load()), &sums[i])
			}
			errs[i] = errors.Join(errs[i], w.readAll(&sums[i]))
		})
	}

	r := rand.New(rand.NewPCG(seed, uint64(writers)))
	for cluster.Sleep(ctx, partitionEvery); ctx.Err() == nil; cluster.Sleep(ctx, partitionEvery) {
		// The rescale may fail, in which case the next partition has the old bucket count.
		_, _ = c.Do(ctx, catalog.RescaleTable{Table: table, Buckets: 1 + r.Int32N(8)}) // see above
		newest.Add(1)
	}

	all.Wait()
	for _, w := range sums {
		sum.Acked = sum.Acked + w.Acked
		sum.Rejected = sum.Rejected + w.Rejected
		sum.Keys = sum.Keys + w.Keys
	}

	sum.Found, err = kv.CheckDir(s.dir)
	return sum, errors.Join(errors.Join(errs...), err)
}

func create(ctx context.Context, c *client.Client) error {
	for _, cmd := range []catalog.Command{
		catalog.CreateDatabase{Name: "rows", IfNotExists: true},
		catalog.CreateTable{
			Table: table, Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
			Buckets:           catalog.Some[int32](3),
			ReplicationFactor: 2, IfNotExists: true,
		},
	} {
		if _, err := c.Do(ctx, cmd); err != nil {
			return fmt.Errorf("%s: %w", cmd.Kind(), err)
		}
	}
	return nil
}

func (k key) row() []routing.Value {
	return []routing.Value{routing.Int(k.a), routing.String(k.partition)}
}

// put writes the next number to a random key in one of the newest partitions. An unacknowledged put
// may still have taken effect.
func (w *writer) put(newest int, sum *Written) error {
	k := key{w.id*keysEach + w.r.Int32N(keysEach), "p" + strconv.Itoa(max(0, newest-w.r.IntN(3)))}
	f := w.keys[k]
	if f == nil {
		f = &keyState{}
		w.keys[k] = f
	}

	f.tried++
	ctx, cancel := context.WithTimeout(context.Background(), putTimeout)
	defer cancel()

	route, err := w.t.Put(ctx, k.row(), []byte(strconv.Itoa(f.tried)))
	if err != nil {
		sum.Rejected++
		cluster.Sleep(ctx, 50*time.Millisecond)
		return nil
	}

	sum.Acked++
	f.acked = f.tried
	cluster.Sleep(ctx, 5*time.Millisecond)
	return f.at(k, route)
}

// at records the bucket in which a key was found. It returns an error if the key was previously in
// a different bucket.
func (f *keyState) at(k key, r routing.Route) error {
	got := fmt.Sprintf("bucket %d of partition %d of table %d", r.Bucket, r.Partition, r.Table)
	if f.home != "" && f.home != got {
		return fmt.Errorf("key %d of %s moved from %s to %s", k.a, k.partition, f.home, got)
	}
	f.home = got
	return nil
}

// readAll reads back every key that has at least one acknowledged write.
func (w *writer) readAll(sum *Written) error {
	ctx, cancel := context.WithTimeout(context.Background(), readTimeout)
	defer cancel()

	for k, f := range w.keys {
		if f.acked == 0 {
			continue
		}

		row, route, err := w.t.Get(ctx, k.row())
		if err != nil {
			return fmt.Errorf("read key %d of %s (last acknowledged value %d): %w", k.a, k.partition, f.acked, err)
		}
		if got, err := strconv.Atoi(string(row.GetValue())); err != nil || got < f.acked || got > f.tried {
			return fmt.Errorf("key %d of %s is %q, want between %d (acknowledged) and %d (attempted)", k.a, k.partition,
				row.GetValue(), f.acked, f.tried)
		}

		if err := f.at(k, route); err != nil {
			return err
		}
		sum.Keys++
	}
	return nil
}
