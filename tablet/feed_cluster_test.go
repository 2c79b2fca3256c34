package tablet_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

func openFeed(t *testing.T, c *client.Client, l catalog.Lease) (pb.Placement_FeedClient, error) {
	return pb.NewPlacementClient(c).Feed(t.Context(), &pb.FeedRequest{
		ServerId: int32(l.ID), Incarnation: uint64(l.Incarnation),
	})
}

// A tablet server receives exactly the changes that package feed computes, even if they span
// several messages. When a bucket moves to another server, the old server does not treat its table
// as dropped.
func TestFeed_DecodesSteps(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := stavetest.NewCluster(t, 1).Client()
		do := func(cmd catalog.Command) catalog.Result {
			t.Helper()
			res, err := cl.Do(t.Context(), cmd)
			if err != nil {
				t.Fatalf("%s: %v", cmd.Kind(), err)
			}
			return res
		}

		leases := make([]catalog.Lease, 2)
		for id := range catalog.ServerID(2) {
			res := do(syscmd.RegisterServer{ID: id, DirectoryID: fmt.Sprint("d", id), Listeners: []string{"h:1"}, TTL: 600_000})
			incarnation := res.ServerIncarnation
			leases[id] = catalog.Lease{ID: id, Incarnation: incarnation}
		}

		do(catalog.CreateDatabase{Name: "shop"})
		do(catalog.CreateTable{
			Table: "shop.wide", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, Buckets: catalog.Some[int32](2000),
			ReplicationFactor: 1,
		})

		// Both servers host a table's historical partition, so both learn which partitions were
		// dropped.
		do(catalog.CreateTable{
			Table: "shop.days", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"},
			PrimaryKey:    []string{"a", "dt"}, BucketKeys: []string{"a"}, Properties: []catalog.Property{
				{Key: catalog.PropReplication, Value: "2"},
				{Key: catalog.PropHistorical, Value: "true"},
				{Key: catalog.PropLakeEnabled, Value: "true"},
				{Key: catalog.PropLakeFormat, Value: "paimon"},
				{Key: catalog.PropAutoEnabled, Value: "true"},
				{Key: catalog.PropAutoPrecreate, Value: "0"},
				{Key: catalog.PropAutoRetention, Value: "-1"},
			},
		})

		day := []catalog.PartitionSpec{{{Key: "dt", Value: "20200101"}}}
		do(catalog.CreatePartitions{Table: "shop.days", Specs: day})
		do(catalog.DropPartitions{Table: "shop.days", Specs: day})
		f, err := openFeed(t, cl, leases[0])
		if err != nil {
			t.Fatal(err)
		}

		g := guard.New()
		next := func() feed.Step {
			t.Helper()
			for {
				step, err := tablet.ReceiveStep(f, func() {})
				if err != nil {
					t.Fatal(err)
				}
				if err := g.Apply(step.GuardUpdate(0)); err != nil {
					t.Fatal(err)
				}
				if !step.Empty() {
					return step
				}
			}
		}

		step := next()
		l, err := cl.CompleteLayout(t.Context(), "shop.wide")
		if err != nil {
			t.Fatal(err)
		}
		if d := cmp.Diff([]feed.TableEpoch{{Table: 0, Keyless: true}, {Table: 1}}, step.Epochs); d != "" {
			t.Errorf("epochs (-want +got):\n%s", d)
		}

		if d := cmp.Diff([]catalog.PastPartition{{Table: 1, Name: "20200101", Buckets: 1}}, step.Past); d != "" {
			t.Errorf("past partitions (-want +got):\n%s", d)
		}
		if len(step.Activations) != 1002 || !step.Snapshot || step.Incarnation != l.Incarnation() {
			t.Errorf("step has %d activations, Snapshot = %v and incarnation %s; want 1002, with the dropped one",
				len(step.Activations), step.Snapshot, step.Incarnation)
		}

		moved := step.Activations[0].Bucket
		do(catalog.Reassign{Moves: []catalog.Move{{Bucket: moved, To: []catalog.ServerID{1}}}})
		// The new server receives all its buckets at once, and the old server has no buckets left.
		other, err := openFeed(t, cl, leases[1])
		if err != nil {
			t.Fatal(err)
		}

		theirs, err := tablet.ReceiveStep(other, func() {})
		if err != nil {
			t.Fatal(err)
		}

		for _, a := range theirs.Activations {
			if a.Bucket == moved {
				step = next()
				do(syscmd.AdjustISR{Server: 0, Incarnation: leases[0].Incarnation, Changes: []syscmd.ISRChange{{
					Bucket: moved, LeaderEpoch: a.State.LeaderEpoch, BucketEpoch: a.State.BucketEpoch,
					Coordinator: a.State.CoordinatorEpoch, ISR: a.Replicas, Added: leases[1:],
				}}})
			}
		}

		step = next()
		want := []feed.Deletion{{Table: moved.Table, Bucket: catalog.Some(moved.Bucket)}}
		if diff := cmp.Diff(want, step.Deletions); diff != "" || len(step.Removed) != 1 || step.Removed[0] != moved {
			t.Errorf("Removed = %v, want only the moved bucket; Deletions (-want +got):\n%s", step.Removed, diff)
		}

		served := 0
		for b := range int32(2000) {
			if g.Check(routing.Request{
				Bucket: routing.TableBucket{Table: moved.Table, Partition: routing.NoPartition, Bucket: b}, Count: 2000,
			}) == catalog.Done {
				served++
			}
		}

		if served != 999 {
			t.Errorf("%d buckets are served after one of 1000 was moved away, want 999", served)
		}
	})
}

// A server records feed updates before it acts on them. If that limited their rate, a steady stream of changes would
// make it fall behind until its lease lapses.
func TestFeed_SlowRecordsDoNotLimitRate(t *testing.T) {
	testkit.Slow(t)
	const (
		recordTime = int64(time.Second)
		interval   = 5 * time.Millisecond
		changes    = int(2 * ttl / interval)
	)
	slowCluster := func(p *process) { p.conn.ackDelay.Store(recordTime) }
	slowStorage := func(p *process) { p.store.claimDelay.Store(recordTime) }

	for name, c := range map[string]struct {
		slowDown func(*process)
		// One in so many changes creates a partition. The others are rescales, which need no record themselves.
		changesPerPartition int
	}{
		"slow cluster":    {slowCluster, 1},
		"slow storage":    {slowStorage, 20},
		"mostly rescales": {slowCluster, 20},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				p := f.setUp(1, 1, 1)[0]
				f.do(catalog.CreateTable{
					Table: "db.days", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}, {Name: "day", Type: "STRING"}},
					PartitionKeys: []string{"day"}, BucketKeys: []string{"k"}, Buckets: catalog.Some[int32](1),
				})
				c.slowDown(p)

				ticker := time.NewTicker(interval)
				defer ticker.Stop()
				for i := range changes {
					<-ticker.C
					if i%c.changesPerPartition == 0 {
						day := catalog.PartitionSpec{{Key: "day", Value: fmt.Sprint(i)}}
						f.do(catalog.CreatePartitions{Table: "db.days", Specs: []catalog.PartitionSpec{day}})
					} else {
						f.do(catalog.RescaleTable{Table: "db.days", Buckets: int32(1 + i%2)})
					}
				}

				if lapses := p.Metrics().LeaseLapses; lapses > 0 {
					t.Errorf("the lease lapsed %d times, want 0", lapses)
				}
			})
		})
	}
}

// A feed that a burst of changes had broken started over with a snapshot of all buckets, which made it fall behind
// again.
func TestFeed_ResumesAfterRecordedUpdate(t *testing.T) {
	for name, c := range map[string]struct {
		last          catalog.Command
		wantSnapshots int64
	}{
		"recorded update":   {catalog.AlterTable{Table: table, Comment: catalog.Some("unseen")}, 1},
		"unrecorded update": {catalog.RescaleTable{Table: "db.days", Buckets: 2}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				p := f.setUp(1, 1, 1)[0]
				f.do(catalog.CreateTable{
					Table: "db.days", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}, {Name: "day", Type: "STRING"}},
					PartitionKeys: []string{"day"}, BucketKeys: []string{"k"}, Buckets: catalog.Some[int32](1),
				})
				f.do(c.last)
				time.Sleep(ttl)

				p.conn.breaksFeed.Store(true)
				f.do(catalog.DropTable{Table: table})
				f.await(ttl, "the lost update has arrived", func() bool { return len(f.accepting(f.requests[0])) == 0 })
				if got := p.conn.snapshots.Load(); got != c.wantSnapshots || p.Metrics().Registrations != 1 {
					t.Errorf("%d snapshots and %d registrations, want %d and 1", got, p.Metrics().Registrations, c.wantSnapshots)
				}
			})
		})
	}
}
