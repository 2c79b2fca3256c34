package main

import (
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func (b *bucket) checkSize(t *testing.T, when string, want int) {
	t.Helper()
	if got, ok := b.store.Size(tablet.Replica{Bucket: b.id}); !ok || got != int64(want) {
		t.Errorf("Size %s = %d, %t, want %d, true", when, got, ok, want)
	}
}

func TestSize_FollowsRows(t *testing.T) {
	put := func(key, value string) row { return row{Key: []byte(key), Value: []byte(value)} }
	remove := func(key string) row { return row{Key: []byte(key), IsDeleted: true} }

	s := newStore(t.TempDir(), nil)
	b := must(s.Open(routing.TableBucket{})).(*bucket)
	b.checkSize(t, "of a new bucket", 0)

	b.commit(t, put("a", "1"), put("b", "22"), put("a", "333"))
	b.checkSize(t, "of unsaved rows", len("a333b22"))

	if err := b.Trim(b.End()); err != nil {
		t.Fatal(err)
	}
	b.checkSize(t, "after a trim", len("a333b22"))

	b.commit(t, put("a", "4"), remove("missing"))
	b.checkSize(t, "after a saved row was replaced", len("a4b22"))

	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	b = must(s.Open(routing.TableBucket{})).(*bucket)
	defer b.Close()
	if size, ok := s.Size(tablet.Replica{}); ok {
		t.Errorf("Size before the log is applied = %d, want it to be unknown", size)
	}
	if err := b.applyAll(); err != nil {
		t.Fatal(err)
	}
	b.checkSize(t, "after a restart", len("a4b22"))

	b.commit(t, remove("a"), remove("b"))
	b.checkSize(t, "without rows", 0)
}

func TestSize_SurvivesReshardAndFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		c.awaitHealthy()
		settings := c.credentials("admin").Client()
		var want int64
		for i := range 40 {
			key := fmt.Sprint("key", i)
			if status, text := c.call(settings, http.MethodPut, "n1", "/rows/p/"+key, "value"); status != http.StatusOK {
				t.Fatalf("PUT of %s returned %d %s", key, status, text)
			}
			want += int64(len(key + "value"))
		}

		operator := c.operator()
		checkSize := func(when string) {
			t.Helper()
			time.Sleep(2*trimInterval + 5*testTTL)
			size, err := pb.NewCatalogClient(operator).GetTableSize(c.context(), &pb.GetTableSizeRequest{Table: table})
			if err != nil || size.GetKnownBytes() != want || size.GetUnknownBuckets() > 0 {
				t.Fatalf("size %s = %v, %v, want %d bytes and no unknown bucket", when, size, err, want)
			}
		}
		checkSize("after the writes")

		spec := catalog.PartitionSpec{{Key: "part", Value: "p"}}
		c.check(operator.Reshard(c.context(), catalog.ReshardTable{Table: table, Partition: spec, Buckets: 7}, nil))
		checkSize("after a reshard")

		c.Crash("n1")
		checkSize("after a failover")
	})
}
