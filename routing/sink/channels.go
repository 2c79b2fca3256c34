package sink

import (
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// ErrCountUnknown is returned when the bucket count of a row's partition cannot be determined.
// Routing never falls back to the table's default count.
var ErrCountUnknown = errors.New("sink: unknown bucket count")

// PartitionCount is the result of looking up the bucket count of a partition.
type PartitionCount struct {
	// Exists is true if the partition exists. Otherwise, the Partition field is not set.
	Exists    bool
	Partition routing.PartitionBuckets
	// Default is the bucket count for newly created partitions.
	Default int32
}

// CountSource looks up partitions in the current metadata. Its methods must not wait for another
// writer to create a partition, because that writer may be downstream of the caller. Channels
// retries without a delay, so any backoff is up to the implementation.
type CountSource interface {
	// Lookup returns the partition with the given name. For an unpartitioned table, the empty name
	// refers to the whole table.
	Lookup(ctx context.Context, partition string) (PartitionCount, error)
	// Create creates a partition if it does not exist, and returns the partition with its actual
	// bucket count. Channels calls Create only in strict mode.
	Create(ctx context.Context, partition string) (routing.PartitionBuckets, error)
}

// ChannelConfig configures Channels.
type ChannelConfig struct {
	Keys     *routing.TableKeys
	Channels int32
	Source   CountSource
	// Attempts is the maximum number of Source lookups for one row. The default is 3.
	Attempts int
	// MaxPartitions is the maximum number of cached partitions. When the limit is reached, the
	// whole cache is cleared. The default is 100,000.
	MaxPartitions int
	// If Strict is true, Channels creates a missing partition before the partition's first row is
	// sent, so that each bucket always maps to the same channel. If Strict is false, rows of a
	// missing partition are distributed using the table's current bucket count. Rows with the same
	// key may then go to two channels if the table is rescaled before the partition is created.
	Strict bool
}

// Channels maps each row to a channel (a writer subtask) so that exactly one channel writes to each
// bucket. It looks up each partition once and caches the bucket count, which is immutable.
//
// Channels is not safe for concurrent use.
type Channels struct {
	cfg     ChannelConfig
	shuffle Shuffle
	known   map[string]knownChannel
	name    []byte
	key     []byte
}

// knownChannel is the cache entry for an existing partition.
type knownChannel struct {
	partition routing.PartitionBuckets
	ref       PartitionRef
}

// NewChannels returns a Channels for cfg. It returns ErrParallelism if cfg.Channels is less than 1,
// and ErrNoBucketKey if the table has no bucket key.
func NewChannels(cfg ChannelConfig) (*Channels, error) {
	s, err := NewShuffle(cfg.Channels)
	if err != nil {
		return nil, err
	}
	if cfg.Keys.BucketKey() == nil {
		return nil, routing.ErrNoBucketKey
	}
	if cfg.Attempts < 1 {
		cfg.Attempts = 3
	}
	if cfg.MaxPartitions < 1 {
		cfg.MaxPartitions = 100_000
	}
	return &Channels{cfg: cfg, shuffle: s, known: map[string]knownChannel{}}, nil
}

// Channel returns the channel for a row:
//
//   - If the row's partition exists, Channel uses and caches that partition's bucket count.
//   - If it does not exist, Channel uses the count for new partitions without caching it. In strict
//     mode, it creates the partition first.
//   - If every lookup attempt fails, Channel returns an error that wraps ErrCountUnknown and the
//     last lookup error. It does not fall back to another count.
//
// An invalid row causes the same errors as in Layout.Route. Channel does not allocate if the
// partition is cached.
func (c *Channels) Channel(ctx context.Context, row []routing.Value) (int32, error) {
	c.name = c.name[:0]
	if n := c.cfg.Keys.Partition(); n != nil {
		var err error
		if c.name, err = n.Append(c.name, row); err != nil {
			return 0, err
		}
	}
	k, ok := c.known[string(c.name)]
	if !ok {
		var err error
		if k, err = c.find(ctx, string(c.name)); err != nil {
			return 0, err
		}
	}
	bucket, key, err := c.cfg.Keys.BucketKey().Bucket(c.key[:0], row, k.partition.Count)
	if c.key = key; err != nil {
		return 0, err
	}
	return c.shuffle.Channel(k.ref, bucket, k.partition.Count)
}

func (c *Channels) find(ctx context.Context, name string) (knownChannel, error) {
	var last error
	for range c.cfg.Attempts {
		if err := context.Cause(ctx); err != nil {
			return knownChannel{}, fmt.Errorf("partition '%s': %w: %w", name, ErrCountUnknown, err)
		}
		p, exists, err := c.lookup(ctx, name)
		if err == nil && p.Count < 1 {
			err = &routing.BucketCountError{Count: p.Count}
		}
		if last = err; err != nil {
			continue
		}
		p.Name = name
		k := knownChannel{partition: p}
		if c.cfg.Keys.Partition() != nil {
			k.ref = NamedPartition(name)
		}
		if exists {
			c.remember(k)
		}
		return k, nil
	}
	return knownChannel{}, fmt.Errorf("partition '%s': %w after %d attempts: %w", name, ErrCountUnknown,
		c.cfg.Attempts, last)
}

func (c *Channels) lookup(ctx context.Context, name string) (routing.PartitionBuckets, bool, error) {
	a, err := c.cfg.Source.Lookup(ctx, name)
	switch {
	case err != nil:
		return routing.PartitionBuckets{}, false, err
	case a.Exists:
		return a.Partition, true, nil
	case c.cfg.Strict && c.cfg.Keys.Partition() != nil:
		p, err := c.cfg.Source.Create(ctx, name)
		return p, true, err
	default:
		return routing.PartitionBuckets{Count: a.Default}, false, nil
	}
}

func (c *Channels) remember(k knownChannel) {
	if len(c.known) >= c.cfg.MaxPartitions {
		clear(c.known)
	}
	c.known[k.partition.Name] = k
}

// Follow processes an event from a watch on the table and evicts partitions that were dropped or
// recreated. The cache is keyed by partition name, so without Follow a recreated partition would
// keep its old bucket count, and after a rescale two writers could write to the same bucket.
//
// A nil event means that events were missed, and clears the cache. Call Follow(nil) for each watch
// snapshot, and after starting a watch that does not resume the previous one.
func (c *Channels) Follow(e *catalog.Event) {
	if e == nil {
		clear(c.known)
		return
	}
	for _, ch := range e.Changes {
		after, _ := ch.After.(*catalog.Partition)
		before, _ := ch.Before.(*catalog.Partition)
		table, _ := ch.After.(*catalog.Table)
		switch {
		case after != nil:
			if k, ok := c.known[after.Name]; ok && after.ID > k.partition.ID {
				c.Forget(after.Name)
			}
		case before != nil:
			if k, ok := c.known[before.Name]; ok && before.ID == k.partition.ID {
				c.Forget(before.Name)
			}
		case ch.Kind() == catalog.ObjectTable && (table == nil || table.Dropped):
			clear(c.known)
		}
	}
}

// Forget evicts a partition from the cache. Call it when a request is rejected because the
// partition was dropped.
func (c *Channels) Forget(name string) { delete(c.known, name) }
