package watchers

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// deliveryTimeout is the time limit for writes to reach all watchers.
const deliveryTimeout = 30 * time.Second

// watcherGroup is a set of watchers that measure delivery latency. Each watched value contains the
// time at which it was written.
type watcherGroup struct {
	clients []*client.Client
	group   sync.WaitGroup
	stop    context.CancelFunc
	events  atomic.Int64
	failed  chan error
	// The reached channel is signaled when events reaches want.
	want    atomic.Int64
	reached chan struct{}

	mu     sync.Mutex
	delays []time.Duration // protected by mu
}

// openWatchers opens n watchers. Watcher i watches the keys that start with prefix(i).
func (b *bench) openWatchers(ctx context.Context, n int, prefix func(int) string) (*watcherGroup, error) {
	life, stop := context.WithCancel(ctx)
	c := &watcherGroup{stop: stop, failed: make(chan error, 1), reached: make(chan struct{}, 1)}
	for range (n + b.perClient - 1) / b.perClient {
		cl, err := client.New(b.cluster.Endpoints())
		if err != nil {
			return nil, errors.Join(err, c.close())
		}
		c.clients = append(c.clients, cl)
	}

	err := load.Each(ctx, 32, n, func(ctx context.Context, i int) error {
		w, err := c.clients[i/b.perClient].Watch(life, client.WatchOptions{
			Snapshot: true, Filter: client.WatchFilter{KeyPrefix: prefix(i)},
		})
		if err != nil {
			return err
		}
		if _, err := w.Next(ctx); err != nil { // receive the initial snapshot, so that every later change arrives as an event
			return err
		}
		c.group.Go(func() { c.follow(life, w) })
		return nil
	})
	if err != nil {
		return nil, errors.Join(err, c.close())
	}
	return c, nil
}

func (c *watcherGroup) follow(ctx context.Context, w *client.Watcher) {
	defer w.Close() //nolint:errcheck // the call only waits for completion
	var delays []time.Duration
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.delays = append(c.delays, delays...)
	}()

	for {
		b, err := w.Next(ctx)
		if ctx.Err() != nil {
			return
		}
		if err == nil && b.Snapshot {
			err = errors.New("the watch history was compacted")
		}
		if err != nil {
			select {
			case c.failed <- fmt.Errorf("a watch was interrupted: %w", err):
			default:
			}
			return
		}
		if b.Event == nil {
			continue
		}

		for _, change := range b.Event.Changes {
			if kv, ok := change.After.(*catalog.KeyValue); ok {
				writtenNanos := int64(binary.BigEndian.Uint64(kv.Value))
				delays = append(delays, time.Duration(time.Now().UnixNano()-writtenNanos))
				c.countEvent()
			}
		}
	}
}

func (c *watcherGroup) countEvent() {
	events := c.events.Add(1)
	if events != c.want.Load() {
		return
	}

	select {
	case c.reached <- struct{}{}:
	default: // already signaled
	}
}

// awaitEvents waits until a total of n events have arrived.
func (c *watcherGroup) awaitEvents(ctx context.Context, n int64) error {
	deadline := time.After(deliveryTimeout)
	c.want.Store(n)
	for c.events.Load() < n {
		select {
		case <-c.reached:
		case err := <-c.failed:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-deadline:
			return fmt.Errorf("only %d of %d events arrived within %s of the last write", c.events.Load(), n, deliveryTimeout)
		}
	}
	return nil
}

// close cancels all watches. Afterward, the delays field contains the sorted latencies of all
// events.
func (c *watcherGroup) close() error {
	c.stop()
	c.group.Wait()
	var errs []error
	for _, cl := range c.clients {
		errs = append(errs, cl.Close())
	}
	slices.Sort(c.delays)
	return errors.Join(errs...)
}

// timestampedValue returns a value that contains the current time.
func timestampedValue() []byte {
	return binary.BigEndian.AppendUint64(make([]byte, 0, 8), uint64(time.Now().UnixNano()))
}

// write puts keys at a fixed rate and returns the number of writes. It does not wait for one put to
// complete before it starts the next (open loop).
func write(ctx context.Context, c *client.Client, perSecond int, d time.Duration, key func(int) string) (int, error) {
	var group sync.WaitGroup
	n := int(d.Seconds() * float64(perSecond))
	errs := make([]error, n)
	begin := time.Now()
	for i := range n {
		if wait := time.Until(begin.Add(time.Duration(i) * time.Second / time.Duration(perSecond))); wait > 0 {
			time.Sleep(wait)
		}
		group.Go(func() { _, errs[i] = c.Do(ctx, catalog.PutKV{Key: key(i), Value: timestampedValue()}) })
	}
	group.Wait()
	return n, errors.Join(errs...)
}
