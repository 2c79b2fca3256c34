package main

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
)

// Each process is isolated in turn. A bucket never has two writers, and it has exactly one writer
// after the failover.
func TestOneWriterPerBucket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := stavetest.NewCluster(t, 3)
		shards := []*shard{}
		for i, id := range cl.IDs() {
			opts := options{id: i, addr: id + ":80", dir: t.TempDir()}
			s := testkit.Must(startShard(t.Context(), cl.Server(id).Client(), opts))(t)
			defer s.close()
			shards = append(shards, s)
		}

		route := testkit.Must(shards[0].router.Route(t.Context(), []routing.Value{routing.String("day"), routing.String("k")},
			client.CreatePartition()))(t)
		rejects := func(s *shard) bool { return s.tablet.Check(route.Request()) != nil }
		for _, id := range slices.Repeat(cl.IDs(), 2) {
			cl.Isolate(id)
			for i := range 1000 {
				time.Sleep(10 * time.Millisecond)
				synctest.Wait()
				writers := len(slices.DeleteFunc(slices.Clone(shards), rejects))
				failoverOverdue := writers == 0 && i == 999
				if writers > 1 || failoverOverdue {
					t.Fatalf("bucket has %d writers at %d ms after %s was isolated", writers, 10*i, id)
				}
			}
			cl.Heal()
			time.Sleep(10 * time.Second)
		}
	})
}
