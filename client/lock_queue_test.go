package client_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/client"
)

// With 1,000 waiters, a release wakes the next one, and at most the watch of the holder itself.
func TestLock_LongQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const sessions, waitersPerSession = 125, 8
		c := newCluster(t)
		cl := c.client()
		holder := lock(t, openSession(t, cl, time.Hour), "busy")
		acquired := make(chan client.Lock, sessions*waitersPerSession)
		for range sessions {
			s := openSession(t, cl, time.Hour)
			for range waitersPerSession {
				go func() {
					if l, err := s.Lock(t.Context(), "busy"); err == nil {
						acquired <- l
					}
				}()
			}
		}
		time.Sleep(5 * time.Second)

		count := func() (watches int, wakeups int64) {
			synctest.Wait()
			for _, id := range []string{"n1", "n2", "n3"} {
				stats := c.node(id).WatchStats()
				watches += stats.Subscriptions
				wakeups += stats.Wakeups
			}
			return watches, wakeups
		}
		watches, before := count()
		if want := 1 + sessions*waitersPerSession; watches != want {
			t.Fatalf("the holder and the waiters have %d watches, want %d", watches, want)
		}

		const releases = 10
		for range releases {
			checkErr(t, holder.Unlock(t.Context()), nil)
			previous := holder.Token()
			holder = <-acquired
			if holder.Token() <= previous {
				t.Errorf("token %d follows token %d", holder.Token(), previous)
			}
		}
		if _, after := count(); after-before > 2*releases {
			t.Errorf("%d releases caused %d wakeups, want at most %d", releases, after-before, 2*releases)
		}
	})
}
