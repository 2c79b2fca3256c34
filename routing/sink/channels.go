package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// maxCached is the number of partitions at which Channels clears its cache.
const maxCached = 100_000

// Source provides the metadata of one table. *client.Router implements it.
type Source interface {
	// Layout returns a layout of the table, which need not contain any partitions.
	Layout(ctx context.Context) (*routing.Layout, error)
	// EnsurePartition creates a partition if it does not exist, and returns a current layout that
	// contains it. The empty name refers to the whole of an unpartitioned table. EnsurePartition must
	// fail if the table no longer has the given ID.
	EnsurePartition(ctx context.Context, table catalog.TableID, partition string) (*routing.Layout, error)
}

// Channels maps each row to a channel (a writer subtask) so that exactly one channel writes to each
// bucket. A partition's bucket count is not known until the partition exists, so Channels creates a
// missing partition before it assigns the partition's first row. It then caches the count, which is
// immutable.
//
// Channels is not safe for concurrent use.
type Channels struct {
	source  Source
	table   catalog.TableID
	start   catalog.Revision // of the layout from which it was created
	keys    *routing.TableKeys
	shuffle Shuffle
	known   map[string]knownPartition
	limit   int // maximum size of known
	name    []byte
	key     []byte
}

type knownPartition struct {
	id    catalog.PartitionID
	count int32
	ref   PartitionRef
}

// NewChannels returns a Channels that distributes the rows of the source's table across the given
// number of channels. It returns ErrParallelism if channels is less than 1, and
// routing.ErrNoBucketKey if the table has no bucket key.
func NewChannels(ctx context.Context, source Source, channels int32) (*Channels, error) {
	s, err := NewShuffle(channels)
	if err != nil {
		return nil, err
	}

	l, err := source.Layout(ctx)
	if err != nil {
		return nil, err
	}
	if l.Keys().BucketKey() == nil {
		return nil, routing.ErrNoBucketKey
	}

	return &Channels{
		source:  source,
		table:   l.Table().ID,
		start:   l.Revision(),
		keys:    l.Keys(),
		shuffle: s,
		known:   map[string]knownPartition{},
		limit:   maxCached,
	}, nil
}

// Channel returns the channel for a row, and the request with which that channel must write the
// row. The request identifies the partition by ID, so tablet servers reject it if the partition was
// dropped and recreated, possibly with another bucket count. A channel must not route such a row
// again by itself, because the new bucket may belong to another channel. Instead, call Forget and
// then Channel.
//
// An invalid row causes the same errors as in routing.Layout.Route. If the source fails, Channel
// returns its error and never falls back to another count. The error is catalog.ErrTableNotExist if
// the table was dropped or recreated; create a new Channels in that case. It is a *ReshardError if the
// row's partition was resharded since NewChannels; restart the whole job then, because its checkpoints do not cover
// the copied rows. Channel does not allocate if the partition is cached.
func (c *Channels) Channel(ctx context.Context, row []routing.Value) (int32, routing.Request, error) {
	var err error
	c.name, err = c.keys.AppendPartition(c.name[:0], row)
	if err != nil {
		return 0, routing.Request{}, err
	}

	k, ok := c.known[string(c.name)]
	if !ok {
		k, err = c.find(ctx, string(c.name))
		if err != nil {
			return 0, routing.Request{}, fmt.Errorf("look up the bucket count of partition '%s': %w", c.name, err)
		}
	}

	b := routing.TableBucket{Table: c.table, Partition: k.id}
	b.Bucket, c.key, err = c.keys.BucketKey().Bucket(c.key[:0], row, k.count)
	if err != nil {
		return 0, routing.Request{}, err
	}

	channel, err := c.shuffle.Channel(k.ref, b.Bucket, k.count)
	return channel, routing.Request{Bucket: b, Count: k.count}, err
}

func (c *Channels) find(ctx context.Context, name string) (knownPartition, error) {
	l, err := c.source.EnsurePartition(ctx, c.table, name)
	if errors.Is(err, catalog.ErrTableNotExist) {
		return knownPartition{}, c.explainReplacement(ctx, err)
	}
	if err != nil {
		return knownPartition{}, err
	}

	p, err := partitionOf(l, name)
	if err != nil {
		return knownPartition{}, err
	}
	if err := checkNotReshardedSince(l, p, c.start); err != nil {
		return knownPartition{}, err
	}
	if len(c.known) >= c.limit {
		clear(c.known)
	}

	c.known[name] = knownPartition{id: p.ID, count: p.Count, ref: refOf(p)}
	return c.known[name], nil
}

// explainReplacement returns a *ReshardError if a reshard has given the table another ID, and otherwise the cause.
func (c *Channels) explainReplacement(ctx context.Context, cause error) error {
	l, err := c.source.Layout(ctx)
	if err != nil || l.Table().Origin == nil {
		return cause
	}
	return cmp.Or(checkNotReshardedSince(l, l.Known()[0], c.start), cause)
}

// partitionOf returns a partition whose bucket count is known.
func partitionOf(l *routing.Layout, name string) (*routing.LayoutPartition, error) {
	p, ok := l.Partition(name)
	if !ok {
		return nil, &routing.UnknownPartitionError{Table: l.Table().Path, Name: name}
	}
	return p, p.Err
}

// Follow processes an event from a watch on the table and evicts partitions that were dropped or
// recreated. Without Follow, requests for such a partition are rejected until the caller calls
// Forget.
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
			if k, ok := c.known[after.Name]; ok && after.ID > k.id {
				c.Forget(after.Name)
			}
		case before != nil:
			if k, ok := c.known[before.Name]; ok && before.ID == k.id {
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
