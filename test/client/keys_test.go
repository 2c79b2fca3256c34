package client_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// writeKeys executes operations of the form "key=value" and "-key" in one transaction.
func writeKeys(t *testing.T, c *client.Client, ops ...string) catalog.Revision {
	t.Helper()
	var txn catalog.Txn
	for _, op := range ops {
		key, value, put := strings.Cut(strings.TrimPrefix(op, "-"), "=")
		txn.Ops = append(txn.Ops, catalog.Op{Key: key, Value: []byte(value), Delete: !put})
	}
	res, err := c.Do(t.Context(), txn)
	if err != nil {
		t.Fatal(err)
	}
	return res.Revision
}

func describeKeys(put []*catalog.KeyValue, deleted ...string) string {
	var words []string
	for _, kv := range put {
		words = append(words, kv.Key+"="+string(kv.Value))
	}
	for _, key := range deleted {
		words = append(words, "-"+key)
	}
	return strings.Join(words, " ")
}

func openCache(t *testing.T, c *client.Client, prefix string) *client.Cache {
	t.Helper()
	cache, err := c.OpenCache(t.Context(), prefix)
	if err != nil {
		t.Fatal(err)
	}
	return cache
}

func TestWatchKeys_SurvivesCompactionAndRestore(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		writer := c.client()
		reader := c.on("reader")
		writeKeys(t, writer, "k/a=1", "k/b=1", "other=1")
		backup := c.backup()
		cache := openCache(t, reader, "k/")
		next, stop := iter.Pull2(reader.WatchKeys(t.Context(), "k/"))
		defer stop()

		want := func(event, state string) {
			t.Helper()
			e, err, _ := next()
			if got := describeKeys(e.Put, e.Deleted...); got != event || err != nil {
				t.Fatalf("event = %q, %v; want %q", got, err, event)
			}
			if err := cache.Wait(t.Context(), e.Revision); err != nil {
				t.Fatal(err)
			}
			if rows, err := cache.List(); describeKeys(rows) != state || err != nil {
				t.Fatalf("cache = %q, %v; want %q", describeKeys(rows), err, state)
			}
		}

		want("k/a=1 k/b=1", "k/a=1 k/b=1")
		writeKeys(t, writer, "other=2")
		writeKeys(t, writer, "k/c=1", "-k/b", "k/d=1")
		want("k/c=1 k/d=1 -k/b", "k/a=1 k/c=1 k/d=1")

		c.restartAll(true)
		writeKeys(t, writer, "k/c=2")
		want("k/c=2", "k/a=1 k/c=2 k/d=1")

		c.partitionHost("reader", true)
		time.Sleep(time.Minute)
		writeKeys(t, writer, "k/c=3")
		writeKeys(t, writer, "-k/d")
		for range 140 { // more than the history retains
			writeKeys(t, writer, "other="+strings.Repeat("x", catalog.MaxValueBytes))
		}

		c.partitionHost("reader", false)
		want("k/c=3 -k/d", "k/a=1 k/c=3")

		c.restoreBackup(backup)
		want("k/a=1 k/b=1 -k/c", "k/a=1 k/b=1")

		reader.Close()
		if _, err, _ := next(); !errors.Is(err, client.ErrClosed) {
			t.Errorf("the watch of a closed client yields error %v, want ErrClosed", err)
		}
		if _, err := cache.Get("k/a"); !errors.Is(err, client.ErrClosed) {
			t.Errorf("the cache of a closed client returns error %v, want ErrClosed", err)
		}
	})
}

// Concurrent readers see whole transactions, and slow readers are notified of the last change.
func TestCache_Changes(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client()
		cache := openCache(t, cl, "k/")
		for key, want := range map[string]error{"k/a": catalog.ErrKeyNotExist, "a": catalog.ErrInvalidArgument} {
			if _, err := cache.Get(key); !errors.Is(err, want) {
				t.Errorf("Get(%q) error = %v, want %v", key, err, want)
			}
		}

		var readers sync.WaitGroup
		for i := range 3 {
			readers.Go(func() {
				var last string
				for _, err := range cache.Changes(t.Context()) {
					if err != nil {
						if !errors.Is(err, client.ErrClosed) || last != "49" {
							t.Errorf("reader %d stopped at %q with %v, want 49 and ErrClosed", i, last, err)
						}
						return
					}
					if rows, _ := cache.List(); len(rows) > 0 {
						last = string(rows[0].Value)
						if len(rows) != 2 || string(rows[1].Value) != last {
							t.Errorf("the cache contains a partial transaction: %s", describeKeys(rows))
						}
					}
					time.Sleep(time.Duration(i) * time.Second)
				}
				t.Errorf("reader %d did not receive the reason why the cache stopped", i)
			})
		}

		for i := range 50 {
			if err := cache.Wait(t.Context(), writeKeys(t, cl, fmt.Sprint("k/a=", i), fmt.Sprint("k/b=", i))); err != nil {
				t.Fatal(err)
			}
			if got, err := cache.Get("k/a"); string(got) != fmt.Sprint(i) || err != nil {
				t.Errorf("Get() after Wait = %q, %v; want %d", got, err, i)
			}
			time.Sleep(100 * time.Millisecond)
		}

		time.Sleep(time.Minute)
		cache.Close()
		readers.Wait()
	})
}

func TestOpenCache_Unreachable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.partitionHost("reader", true)
		_, err := c.on("reader").OpenCache(t.Context(), "")
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, client.ErrNoNode) {
			t.Errorf("OpenCache() error = %v, want DeadlineExceeded and ErrNoNode", err)
		}
	})
}

func TestTxn_ReplacesSessionKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client()
		s := openSession(t, cl, time.Minute)
		for round := range 2 {
			txn := catalog.Txn{Ops: []catalog.Op{{Key: "mine/", DeletePrefix: true}}}
			for i := range 100 {
				txn.Ops = append(txn.Ops, catalog.Op{Key: fmt.Sprint("mine/", round, "/", i), Session: s.ID()})
			}
			if _, err := cl.Do(t.Context(), txn); err != nil {
				t.Errorf("round %d would leave the session 100 keys: %v", round, err)
			}
		}
	})
}

func TestPut_ReportsWhyNodeIsStopping(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		id := c.Followers()[0]
		s := c.Server(id)
		writeKeys(t, s.Client(), "k=v")
		c.Isolate(id)
		done := make(chan error)
		go func() { done <- s.Close() }()
		time.Sleep(100 * time.Millisecond)
		_, err := s.Client().Put(t.Context(), "k", nil)
		if !errors.Is(err, client.ErrClosed) || !errors.Is(err, s.Err()) {
			t.Errorf("Put() = %v, want it to wrap ErrClosed and %q", err, s.Err())
		}

		<-done
		if _, err := s.Client().Put(t.Context(), "k", nil); !errors.Is(err, s.Err()) {
			t.Errorf("%v", err)
		}
		c.Stop(id)
	})
}
