package fleet

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/stavedb/stave/bench/target"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

const (
	watchedKey = "watched"
	table      = "fleet"
	// partitionPeriod is how often the routers need a new partition.
	partitionPeriod = 5 * time.Second
	// retryPause is the least time from the start of a call that fails until the application's next call.
	retryPause = 100 * time.Millisecond
	// overheadBytes is more than what a request or response adds to its value.
	overheadBytes = 4 << 10
)

var value = make([]byte, target.RecordBytes)

// member is one process of the fleet, with its own client.
type member struct {
	session target.Session
	key     string
	router  *client.Router // set by holdRouter
	// lost reports whether the member has lost its session or lease. It is nil if it has neither.
	lost func() bool
}

func keyOf(member int) string { return fmt.Sprint("k", member) }

// join creates the nth member, and returns when it has opened everything that it holds and has written once.
func (r *run) join(ctx context.Context, n int) error {
	session, err := r.open(ctx, n, r.largeBytes+overheadBytes)
	if err != nil {
		return err
	}

	m := &member{session: session, key: keyOf(n)}
	for _, h := range r.holds {
		if err := r.hold(ctx, m, n, h); err != nil {
			return fmt.Errorf("open %s: %w", h, err)
		}
	}
	if err := m.write(ctx); err != nil {
		return err
	}

	r.members[n] = m
	r.joined.Add(1)
	return nil
}

// open opens a client that prefers the nth endpoint. The client is closed when the run ends.
func (r *run) open(ctx context.Context, n, valueBytes int) (target.Session, error) {
	// A ZooKeeper session lasts as long as its context, which must therefore outlive the setup.
	life, abandon := context.WithCancel(r.life)
	defer context.AfterFunc(ctx, abandon)()

	options := target.Options{Endpoints: rotated(r.endpoints, n), ValueBytes: valueBytes, Dial: r.dial}
	session, err := target.Open(life, r.nodes, options)
	if err != nil {
		return nil, err
	}
	r.closeAtEnd(session.Close)
	return session, nil
}

func (r *run) dial(ctx context.Context, addr string) (net.Conn, error) {
	r.dials.Add(1)
	var dialer net.Dialer
	return dialer.DialContext(ctx, "tcp", addr)
}

func (r *run) hold(ctx context.Context, m *member, n int, h holding) (err error) {
	switch h {
	case holdWatch:
		err = r.watch(ctx, m.session, watchedKey)
	case holdSession:
		m.lost, err = m.session.KeepAlive(r.life)
	case holdLock:
		m.lost, err = r.queueForLock(ctx, target.StaveClient(m.session))
	case holdTablet:
		m.lost, err = r.serveTablets(ctx, target.StaveClient(m.session), catalog.ServerID(n))
	case holdRouter:
		m.router, err = target.StaveClient(m.session).OpenRouter(ctx, target.StavePath(table))
	}
	return err
}

// watch watches a key until the run ends, and returns when the key's value has arrived.
func (r *run) watch(ctx context.Context, session target.Session, key string) error {
	opened := make(chan struct{})
	markOpened := sync.OnceFunc(func() { close(opened) })
	seen := func() {
		markOpened()
		if r.largeBytes > 0 {
			r.completed.Add(1)
		}
	}

	r.background.Go(func() {
		for r.life.Err() == nil {
			_ = session.Watch(r.life, key, seen) // an application would also open the watch again
			_ = platform.Sleep(r.life, time.Second)
		}
	})

	select {
	case <-opened:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// queueForLock opens a session that takes the common lock, holds it for a moment, and queues for it again.
func (r *run) queueForLock(ctx context.Context, c *client.Client) (lost func() bool, err error) {
	session, err := c.OpenSession(ctx, target.SessionTTL)
	if err != nil {
		return nil, err
	}

	r.background.Go(func() {
		for r.life.Err() == nil && session.Err() == nil {
			lock, err := session.Lock(r.life, "fleet")
			_ = platform.Sleep(r.life, retryPause)
			if err == nil && lock.Unlock(r.life) == nil {
				r.handovers.Add(1)
			}
		}
	})
	return func() bool { return session.Err() != nil }, nil
}

func (r *run) serveTablets(ctx context.Context, c *client.Client, id catalog.ServerID) (lost func() bool, err error) {
	server, err := tablet.Start(ctx, c, tablet.Config{
		ID: id, Addr: fmt.Sprintf("ts%d:9123", id), Store: emptyStore{}, TTL: target.SessionTTL,
		Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, err
	}
	r.closeAtEnd(server.Close)

	first, _ := server.Lease()
	return func() bool {
		current, _ := server.Lease()
		return current != first
	}, nil
}

// emptyStore is shared storage without data.
type emptyStore struct{ tablet.SharedStore }

func (emptyStore) Claim(_ context.Context, _, record string, _ bool) (string, error) {
	return record, nil
}
func (emptyStore) Claims(context.Context, string) (map[string]string, error) { return nil, nil }
func (emptyStore) Release(context.Context, string) error                     { return nil }
func (emptyStore) Lead(context.Context, tablet.Replica) error                { return nil }

// write writes the member's key. A member with a router first routes a row to the current partition.
func (m *member) write(ctx context.Context) error {
	if m.router != nil {
		partition := fmt.Sprint(time.Now().Truncate(partitionPeriod).Unix())
		row := []routing.Value{routing.Int(1), routing.String(partition)}
		if _, err := m.router.Route(ctx, row, client.CreatePartition()); err != nil {
			return err
		}
	}
	return m.session.Put(ctx, m.key, value)
}

// offer writes at the given time and at every interval after it, until ctx is done. A write that is overdue
// starts at once, but the member does not make up for intervals that have passed completely.
func (r *run) offer(ctx context.Context, m *member, due time.Time, interval time.Duration) {
	// With one parent for all calls, the members would mostly contend for its mutex.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	for platform.Sleep(ctx, time.Until(due)) == nil {
		start := time.Now()
		call, cancel := context.WithTimeout(ctx, r.deadline)
		err := m.write(call)
		cancel()

		// The calls of the ZooKeeper client have no deadline.
		if err == nil && time.Since(start) <= r.deadline {
			r.completed.Add(1)
		} else if ctx.Err() == nil {
			r.failed.Add(1)
			_ = platform.Sleep(ctx, retryPause-time.Since(start))
		}

		if interval > 0 {
			due = due.Add(start.Sub(due).Truncate(interval) + interval)
		}
	}
}

// changeLargeValue writes the watched key every second until ctx is done.
func (r *run) changeLargeValue(ctx context.Context) {
	large := make([]byte, r.largeBytes)
	for ctx.Err() == nil {
		start := time.Now()
		err := r.admin.Put(ctx, watchedKey, large)
		if err != nil && ctx.Err() == nil {
			r.failed.Add(1)
		}
		_ = platform.Sleep(ctx, time.Second-time.Since(start))
	}
}
