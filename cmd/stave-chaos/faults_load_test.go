package main

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// load writes distinct keys and records when each write was acknowledged.
type load struct {
	size   int
	mu     sync.Mutex
	next   int
	acked  []string
	times  []time.Time
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func (l *load) value(key string) []byte { return bytes.Repeat([]byte(key+" "), l.size/(len(key)+1)+1) }

// run starts writers, which keep going after errors until stop is called.
func (l *load) run(cl *client.Client, writers int) {
	ctx, cancel := context.WithCancel(context.Background())
	l.cancel = cancel
	for range writers {
		l.wg.Go(func() {
			for ctx.Err() == nil {
				l.write(ctx, cl)
			}
		})
	}
}

func (l *load) write(ctx context.Context, cl *client.Client) {
	l.mu.Lock()
	l.next++
	key := fmt.Sprintf("k%07d", l.next)
	l.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()

	if _, err := cl.Do(ctx, catalog.PutKV{Key: key, Value: l.value(key)}); err != nil {
		select {
		case <-time.After(5 * time.Millisecond):
		case <-ctx.Done():
		}
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	l.acked = append(l.acked, key)
	l.times = append(l.times, time.Now())
}

func (l *load) stop() {
	l.cancel()
	l.wg.Wait()
}

func (l *load) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acked)
}

// await waits until n more writes have been acknowledged.
func (l *load) await(t *testing.T, n int) {
	t.Helper()
	want := l.count() + n
	testkit.AwaitState(t, fmt.Sprintf("%d acknowledged writes", want), func() (bool, string) {
		got := l.count()
		return got >= want, fmt.Sprint(got)
	})
}

// gap returns the longest interval between two consecutive acknowledgments. It ignores intervals
// that ended before t.
func (l *load) gap(t time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	var longest time.Duration
	for i := 1; i < len(l.times); i++ {
		if l.times[i].After(t) {
			longest = max(longest, l.times[i].Sub(l.times[i-1]))
		}
	}
	return longest
}

// verify reads all keys through cl and reports acknowledged writes that are missing or have the
// wrong value.
func (l *load) verify(t *testing.T, cl *client.Client) {
	t.Helper()
	l.mu.Lock()
	acked := slices.Clone(l.acked)
	l.mu.Unlock()

	have := map[string][]byte{}
	testkit.AwaitState(t, "a read of all keys", func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		list, _, err := cl.KeyValues(ctx, "k")
		for _, kv := range list {
			have[kv.Key] = kv.Value
		}
		return err == nil, fmt.Sprint(err)
	})

	lost := 0
	for _, key := range acked {
		if v, ok := have[key]; !ok || !bytes.Equal(v, l.value(key)) {
			lost++
			t.Errorf("acknowledged write %s was lost: key exists = %t, value matches = %t", key, ok,
				ok && bytes.Equal(v, l.value(key)))
		}
	}
	t.Logf("%d acknowledged writes, %d lost", len(acked), lost)
}
