package tablet_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// fillPartitions creates partitions that each have a row on the given server.
func (r *resharded) fillPartitions(count int, holder catalog.ServerID) {
	r.t.Helper()
	var specs []catalog.PartitionSpec
	for i := range count {
		specs = append(specs, catalog.PartitionSpec{{Key: "p", Value: fmt.Sprint("filled", i)}})
	}
	r.do(catalog.CreatePartitions{Table: table, Specs: specs})
	time.Sleep(ttl)

	for _, spec := range specs {
		p, _ := r.catalog().Partition(r.table().ID, spec[0].Value)
		i := 0
		for !slices.Contains(p.Placement.Bucket(i).Replicas, holder) {
			i++
		}

		bucket := routing.TableBucket{Table: p.Table, Partition: p.ID, Bucket: int32(i)}
		leader := r.server(p.Placement.Bucket(i).Leader)
		testkit.Must(leader.Append(r.t.Context(), routing.Request{Bucket: bucket, Count: p.Buckets}, []byte("k=v")))(r.t)
	}
	time.Sleep(ttl)
}

// A server cannot tell kept partitions from orphans, and here they are more than one report can list.
func TestOrphans_AreFoundAmongKeptPartitions(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, true, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		backup := r.backup()
		r.fillPartitions(1, 0)
		r.restoreAndWait(backup)

		r.fillPartitions(catalog.MaxBucketChanges, 0)
		stored := r.storedBuckets()
		r.do(catalog.DropTable{Table: table})
		time.Sleep(3 * ttl)
		if n := r.catalog().ServersWithOrphans(); n != 3 {
			t.Errorf("%d servers have orphans, want 3", n)
		}

		r.deleteOrphans(0, 1, 2)
		if n := r.catalog().ServersWithOrphans(); n != 0 {
			t.Errorf("%d servers have orphans after their deletion, want 0", n)
		}
		if n := stored - r.storedBuckets(); n != 4 {
			t.Errorf("%d logs were deleted, want the 4 of the orphan", n)
		}
	})
}

// Server 3 has no replica of the source, and more partitions that are newer than the successor than a report can list.
func TestRecover_LearnsOfReshardAmongManyOrphans(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, true, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.boot(3)
		backup := r.reshardAfterBackup(2)
		r.fillPartitions(catalog.MaxBucketChanges, 3)

		r.stop(0, 1, 2, 3)
		r.restore(backup, true)
		time.Sleep(time.Minute)
		r.boot(3)
		time.Sleep(3 * ttl)

		if n := len(r.catalog().UndecidedReshards()); n != 1 {
			t.Errorf("%d reshards are undecided, want 1", n)
		}
	})
}
