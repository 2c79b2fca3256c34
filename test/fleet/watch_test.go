package fleet_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Idle watches resume on nodes that have started from a snapshot, although its events begin after their
// last bookmark.
func TestIdleWatchesResumeAfterSnapshots(t *testing.T) {
	const (
		clients = 50
		writes  = 5000 // more than a snapshot retains
	)
	restarts := map[string]func(*fleet){
		"all at once": events["all nodes restart"].happen,
		"one by one":  (*fleet).restartOneByOne,
	}
	for name, restart := range restarts {
		t.Run(name, func(t *testing.T) {
			run(t, clients, func(t *testing.T, f *fleet) {
				f.snapshotOften()
				configKey := func(i int) string { return fmt.Sprintf("client/%d/config", i) }
				watchers := make([]*client.Watcher, clients)
				for i, c := range f.clients {
					options := client.WatchOptions{Filter: client.WatchFilter{KeyPrefix: configKey(i)}}
					watchers[i] = testkit.Must(c.Watch(t.Context(), options))(t)
					defer watchers[i].Close()
				}
				opened := f.Server(f.Leader()).Node().State().Revision()

				f.each(func(i int, c *client.Client) {
					for range writes / clients {
						f.mustPut(t.Context(), i, c)
					}
				})
				time.Sleep(time.Second)
				restart(f)

				f.WaitReady()
				for _, id := range f.IDs() {
					if oldest := f.Server(id).Node().WatchStats().Oldest; oldest <= opened+1 {
						t.Fatalf("the history of %s starts at revision %d, want a gap after %d", id, oldest, opened)
					}
				}

				f.each(func(i int, c *client.Client) {
					if err := writeAndAwait(t.Context(), c, watchers[i], configKey(i)); err != nil {
						t.Errorf("client %d: %v", i, err)
					}
				})
			})
		})
	}
}

// snapshotOften restarts the nodes with a low snapshot threshold.
func (f *fleet) snapshotOften() {
	for id, cfg := range f.Configs {
		cfg.SnapshotThreshold = 200
		cfg.SnapshotInterval = 200 * time.Millisecond
		f.Configs[id] = cfg
	}
	f.restartOneByOne()
}

func (f *fleet) restartOneByOne() {
	for _, id := range f.IDs() {
		f.Restart(id)
		f.WaitReady()
	}
}

// writeAndAwait writes a key, and checks that this is the next event of a watch.
func writeAndAwait(ctx context.Context, c *client.Client, w *client.Watcher, key string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	written, err := c.Put(ctx, key, nil)
	if err != nil {
		return err
	}

	for {
		b, err := w.Next(ctx)
		if err != nil {
			return err
		}
		if b.Event == nil {
			continue
		}
		if b.Revision != written {
			return fmt.Errorf("received an event at revision %d, want %d", b.Revision, written)
		}
		return nil
	}
}
