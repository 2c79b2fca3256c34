package feed

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A server that registers again may have lost its data. Its feed does not name it as a leader while
// the failover has not reached the buckets that its previous incarnation led.
func TestFeed_RestartedServerDoesNotLeadUnsettledBuckets(t *testing.T) {
	testkit.Slow(t)
	const restarted, buckets, objects = 1, 1024, 8
	tx := state.New().Begin()
	do := func(c catalog.Command) *catalog.Event {
		t.Helper()
		res, ev := tx.Apply(tx.View().Revision()+1, state.Envelope{Wall: 1}, c)
		if res.Err() != nil {
			t.Fatalf("%s: %v", c.Kind(), res.Err())
		}
		return ev
	}

	register := func(id catalog.ServerID) {
		do(syscmd.RegisterServer{ID: id, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 5000})
	}
	create := func(path string, partitionKeys ...string) {
		do(catalog.CreateTable{
			Table: path, Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: partitionKeys, Buckets: catalog.Some[int32](buckets), ReplicationFactor: 3,
		})
	}

	for id := range catalog.ServerID(3) {
		register(id)
	}

	do(catalog.CreateDatabase{Name: "d"})
	create("d.p", "dt")
	for i := range objects {
		create(fmt.Sprint("d.t", i))
		do(catalog.CreatePartitions{Table: "d.p", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: fmt.Sprint(i)}}}})
	}

	register(restarted)

	f := New(restarted)
	resumed := newServerState()
	st := tx.Publish()
	resumed.takeSnapshot(t, f.Snapshot(st))
	var tables, partitions bool
	for _, a := range resumed.Buckets {
		stored, _, _ := st.Bucket(a.Bucket)
		if stored.Leader == restarted {
			tables = tables || a.Partition == ""
			partitions = partitions || a.Partition != ""
		} else if a.State.Leader != stored.Leader {
			t.Fatalf("%s has leader %d in the feed, want %d", a.Bucket, a.State.Leader, stored.Leader)
		}
	}

	if !tables || !partitions {
		t.Fatalf("unsettled tables: %t, unsettled partitions: %t; the test needs both", tables, partitions)
	}

	// Altering a table gives its row a new revision, which must not expose the old leader.
	var next catalog.Command = catalog.AlterTable{Table: fmt.Sprint("d.t", objects-1), Comment: catalog.Some("c")}
	fresh := newServerState()
	for {
		fresh.takeSnapshot(t, f.Snapshot(st))
		for _, known := range []*serverState{fresh, resumed} {
			for _, a := range known.Buckets {
				if a.State.Leader == restarted {
					t.Fatalf("at revision %d, the feed names the restarted server as the leader of %s", st.Revision(), a.Bucket)
				}
			}
		}

		if !st.FailingOver() {
			break
		}

		ev := do(next)
		next = (state.StepFailover{})
		st = tx.Publish()
		if ev != nil {
			step, _ := f.Event(ev, st)
			resumed.take(t, step)
		}
	}

	for key, a := range resumed.Buckets {
		if want := fresh.Buckets[key].State; a.State.Leader == catalog.NoServer || a.State.Leader != want.Leader ||
			!slices.Equal(a.State.ISR, want.ISR) {
			t.Fatalf("%s after the failover (-snapshot +feed):\n%s", a.Bucket, cmp.Diff(want, a.State))
		}
	}
}
