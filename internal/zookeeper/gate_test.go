package zookeeper

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// An account's many long jobs delay another account by at most one job, and the accounts then share
// time rather than turns.
func TestGate_SharesTimeAmongAccounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := gate{free: 1}
		order := ""
		var heavy, light, gone turns
		var jobs sync.WaitGroup
		start := func(ctx context.Context, account *turns, name string, d time.Duration) {
			jobs.Go(func() {
				_ = g.do(ctx, account, func() {
					order += name
					time.Sleep(d)
				})
			})
			synctest.Wait()
		}

		for range 4 {
			start(t.Context(), &heavy, "H", 10*time.Second)
		}

		ctx, cancel := context.WithCancel(t.Context())
		start(ctx, &gone, "G", 0)
		cancel()
		for range 5 {
			start(t.Context(), &light, "l", 3*time.Second)
		}

		jobs.Wait()
		if want := "HllllHlHH"; order != want || g.free != 1 || len(g.waiting) > 0 {
			t.Errorf("order = %s with %d free slots and %d waiting, want %s", order, g.free, len(g.waiting), want)
		}
	})
}

func TestAccountName(t *testing.T) {
	for _, tc := range []struct{ subject, host, want string }{
		{"", "10.0.0.1", "10.0.0.1"},
		{"", "2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"},
		{"", "fe80::1%eth0", "fe80::/64"},
		{"CN=fluss", "10.0.0.1", "CN=fluss"},
	} {
		if got := accountName(tc.subject, tc.host); got != "(zookeeper) "+tc.want {
			t.Errorf("accountName(%q, %q) = %q, want the suffix %q", tc.subject, tc.host, got, tc.want)
		}
	}
}
