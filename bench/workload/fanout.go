package workload

import (
	"context"
	"fmt"
	"sync"
)

// countdown counts the watchers that have yet to see the current change.
type countdown struct {
	mu   sync.Mutex
	left int
	all  chan struct{}
}

// expect starts a countdown for n watchers. The channel is closed once all of them have seen the
// change.
func (c *countdown) expect(n int) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.left = n
	c.all = make(chan struct{})
	return c.all
}

func (c *countdown) countDelivery() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.left--
	if c.left == 0 {
		close(c.all)
	}
}

// fanOut returns a workload that repeatedly writes one key and waits until every watch has
// delivered the change. The watches belong to one shared client, or each to a client of its own.
func fanOut(shared bool) func(context.Context, *trial) error {
	return func(ctx context.Context, t *trial) error {
		watches := t.key.Size
		clients := t.key.Size
		if shared {
			clients = 1
		}

		writer, err := t.open(ctx, t.directOptions())
		if err != nil {
			return err
		}

		sessions, err := t.openSpread(ctx, clients)
		if err != nil {
			return err
		}

		var group sync.WaitGroup
		defer group.Wait()

		ctx, stop := context.WithCancelCause(ctx)
		defer stop(nil)

		var c countdown
		all := c.expect(watches)
		for i := range watches {
			group.Go(func() {
				if err := sessions[i%clients].Watch(ctx, keys[0], c.countDelivery); err != nil {
					stop(fmt.Errorf("watch: %w", err))
				}
			})
		}

		if err := awaitDeliveries(ctx, all); err != nil {
			return err
		}

		return t.measure(ctx, 1, watches, func(ctx context.Context, _, _ int) error {
			all := c.expect(watches)
			if err := put(ctx, writer, keys[0]); err != nil {
				return err
			}
			return awaitDeliveries(ctx, all)
		})
	}
}

func awaitDeliveries(ctx context.Context, all <-chan struct{}) error {
	select {
	case <-all:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("not every watch delivered the value: %w", context.Cause(ctx))
	}
}
