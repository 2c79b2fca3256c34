package pushstore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

const (
	syncTime   = 20 * time.Millisecond
	deleteTime = 8 * time.Second
)

type record struct {
	epoch  catalog.LeaderEpoch
	row    int
	marker bool
}

// contents is the data of one replica. Copies share their slices, so elements are never overwritten.
type contents struct {
	start      catalog.LogOffset
	records    []record
	state      state
	unreadable bool // the first record is corrupt
}

// disk is a tablet.LogStore. It holds only what has been synced.
type disk struct {
	fetchState     func(ctx context.Context, addr string, bucket routing.TableBucket) (state, error)
	hung, deleting atomic.Bool

	mu     sync.Mutex
	synced map[routing.TableBucket]contents
}

func (d *disk) snapshot() map[routing.TableBucket]contents {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.synced)
}

func (d *disk) load(bucket routing.TableBucket) contents { return d.snapshot()[bucket] }

func (d *disk) update(bucket routing.TableBucket, edit func(*contents)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := d.synced[bucket]
	edit(&c)
	d.synced[bucket] = c
}

func (d *disk) Open(bucket routing.TableBucket) (tablet.Log, error) {
	c := d.load(bucket)
	c.records = slices.Clip(c.records)
	return &file{contents: c, disk: d, bucket: bucket}, nil
}

// Delete removes the older half of a log first, like a segmented store. The remainder looks like a trimmed log.
func (d *disk) Delete(ctx context.Context, deletion tablet.Deletion) error {
	d.deleting.Store(true)
	defer d.deleting.Store(false)
	for bucket := range d.snapshot() {
		if !deletion.Covers(bucket) {
			continue
		}
		d.update(bucket, func(c *contents) { _ = c.Trim((c.start + c.End()) / 2) })
		if err := sleep(ctx, deleteTime); err != nil {
			return err
		}
		d.update(bucket, func(c *contents) { *c = contents{} })
	}
	return nil
}

// file is an open log. It needs no lock, because the Server serializes the calls that modify it.
type file struct {
	contents
	disk   *disk
	bucket routing.TableBucket
}

var _ tablet.TrimmableLog = (*file)(nil)

func (c *contents) Start() catalog.LogOffset { return c.start }
func (c *contents) End() catalog.LogOffset   { return c.start + catalog.LogOffset(len(c.records)) }

func (c *contents) EpochAt(offset catalog.LogOffset) (catalog.LeaderEpoch, error) {
	return c.records[offset-c.start].epoch, nil
}

func (c *contents) add(records ...record) error {
	if len(records) > 1 && slices.ContainsFunc(records, func(r record) bool { return r.marker }) {
		panic("a marker came with other records, so a store that skips it would go unnoticed")
	}
	c.records = append(c.records, records...)
	return nil
}

func (c *contents) AppendMarker(epoch catalog.LeaderEpoch) error {
	return c.add(record{epoch: epoch, marker: true})
}

func (c *contents) Truncate(end catalog.LogOffset) error {
	if end < c.state.next {
		return tablet.ErrStateAhead
	}
	c.records = slices.Clip(c.records[:end-c.start])
	return nil
}

func (c *contents) Trim(start catalog.LogOffset) error {
	c.records = c.records[start-c.start:]
	c.start = start
	return nil
}

func (f *file) read(from, end catalog.LogOffset) ([]record, error) {
	if from == f.start && f.disk.load(f.bucket).unreadable {
		return nil, errors.New("checksum mismatch")
	}
	return f.records[from-f.start : end-f.start], nil
}

func (f *file) Sync() error {
	time.Sleep(syncTime)
	for f.disk.hung.Load() {
		time.Sleep(time.Second)
	}
	f.disk.update(f.bucket, func(c *contents) {
		c.start = f.start
		c.records = f.records
	})
	return nil
}

func (f *file) Reset(ctx context.Context, addr string, start catalog.LogOffset) error {
	copied, err := f.disk.fetchState(ctx, addr, f.bucket)
	if err != nil {
		return err
	}
	f.contents = contents{start: start, state: copied}
	f.disk.update(f.bucket, func(c *contents) { *c = f.contents })
	return nil
}

func (f *file) Close() error { return nil }

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err()
}
