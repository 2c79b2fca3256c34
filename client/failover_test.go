package client_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// The network silently drops the leader's packets to the other nodes. In one variant, it also drops
// the leader's packets to the client.
func TestFailover_CallsFollowNewLeader(t *testing.T) {
	for _, wholeHost := range []bool{false, true} {
		t.Run(fmt.Sprint("whole host=", wholeHost), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSecuredCluster(t)
				cl := c.client(client.WithCertsDir(filepath.Join(c.ca.Dir, "alice")))
				write := func() {
					if _, err := cl.Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil {
						t.Errorf("write: %v", err)
					}
				}

				for range 5 {
					time.Sleep(530 * time.Millisecond)
					write()
				}

				old := c.node("n1").Leader()
				for _, id := range c.IDs() {
					c.net.CutBoth(id, old)
				}

				if wholeHost {
					c.net.CutBoth("client", old)
				}
				defer c.net.HealAll()

				var calls sync.WaitGroup
				calls.Go(write)
				calls.Go(func() {
					if _, _, err := cl.KeyValue(t.Context(), "k"); err != nil {
						t.Errorf("read: %v", err)
					}
				})

				isSuccessor := func(id string) bool { return id != old && c.node(id).Leads() }
				testkit.Poller{Interval: time.Millisecond}.Await(t, "a new leader", func() bool {
					return slices.ContainsFunc(c.IDs(), isSuccessor)
				})

				serving := time.Now()
				calls.Wait()
				if took := time.Since(serving); took > 300*time.Millisecond {
					t.Errorf("calls completed %s after the new leader started serving, want at most 300ms", took)
				}
			})
		})
	}
}
