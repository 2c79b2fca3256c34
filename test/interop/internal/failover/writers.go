package failover

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

const writeInterval = 50 * time.Millisecond

// writers sends unique records to every server, so a second primary would receive records too.
type writers struct {
	t    *testing.T
	app  Application
	stop func() // waits for the goroutines; idempotent

	mu     sync.Mutex
	acks   []ack // ordered by end
	errors [Servers]error
}

type ack struct {
	id    int
	start time.Time
	end   time.Time
}

func startWriters(t *testing.T, app Application) *writers {
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	w := &writers{t: t, app: app, stop: func() {
		cancel()
		group.Wait()
	}}
	t.Cleanup(w.stop)

	for server := range Servers {
		group.Go(func() {
			tick := time.Tick(writeInterval)
			for id := server; ctx.Err() == nil; id += Servers {
				start := <-tick
				err := app.Write(ctx, server, id)
				w.mu.Lock()
				w.errors[server] = err
				if err == nil {
					w.acks = append(w.acks, ack{id: id, start: start, end: time.Now()})
				}
				w.mu.Unlock()
			}
		})
	}
	return w
}

// awaitWrites waits until 20 writes that started at least the given time after the call are acknowledged.
func (w *writers) awaitWrites(delay time.Duration) {
	w.t.Helper()
	const want = 20
	after := time.Now().Add(delay)
	Await(w.t, func(context.Context) error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if got := len(w.acks); got < want || !w.acks[got-want].start.After(after) {
			return fmt.Errorf("fewer than %d new writes were acknowledged; last errors: %v", want, w.errors)
		}
		return nil
	})
}

// longestGap returns the longest time between two acknowledgments since the given time.
func (w *writers) longestGap(since time.Time) (longest time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range w.acks {
		if a.end.After(since) {
			longest = max(longest, a.end.Sub(since))
			since = a.end
		}
	}
	return longest
}

// verify stops the writers, waits until every server has every acknowledged record, and returns their number.
func (w *writers) verify() int {
	w.t.Helper()
	w.stop()
	for server := range Servers {
		Await(w.t, func(ctx context.Context) error {
			content, err := w.app.Read(ctx, server)
			if err != nil {
				return err
			}
			ids := strings.Fields(content)
			slices.Sort(ids)
			for _, a := range w.acks {
				if _, found := slices.BinarySearch(ids, strconv.Itoa(a.id)); !found {
					return fmt.Errorf("server %d lacks record %d, which was acknowledged at %v", server, a.id, a.end)
				}
			}
			return nil
		})
	}
	return len(w.acks)
}
