package tablet_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

const (
	tieredTable = "db.tiered"
	// expiryPeriod is long enough for several rounds of the leader's expiry task, and for the grace period.
	expiryPeriod = time.Minute
)

// createTiered creates a tiered table with one old partition of one bucket, and makes that bucket the fixture's.
func (f *fixture) createTiered(replicas int32) {
	f.do(catalog.CreateDatabase{Name: "db", IfNotExists: true})
	f.do(catalog.CreateTable{
		Table: tieredTable, Columns: []catalog.NewColumn{{Name: "dt", Type: "STRING"}}, PartitionKeys: []string{"dt"},
		ReplicationFactor: replicas,
		Properties: []catalog.Property{
			{Key: catalog.PropLakeEnabled, Value: "true"},
			{Key: "table.datalake.freshness", Value: "5s"},
			{Key: catalog.PropAutoEnabled, Value: "true"},
			{Key: catalog.PropAutoPrecreate, Value: "0"},
			{Key: catalog.PropAutoRetention, Value: "-1"},
			{Key: catalog.PropGracePeriod, Value: "20s"},
		},
	})
	f.do(catalog.CreatePartitions{Table: tieredTable, Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "19990101"}}}})

	t, _ := f.catalog().Table(tieredTable)
	p, _ := f.catalog().Partition(t.ID, "19990101")
	f.requests = []routing.Request{{Bucket: routing.TableBucket{Table: t.ID, Partition: p.ID}, Count: 1}}
	time.Sleep(time.Second)
}

func (f *fixture) catalog() *state.State { return f.Server("n1").Node().State() }

func (f *fixture) setRetention(days string) {
	f.do(catalog.AlterTable{
		Table: tieredTable, Set: []catalog.Property{{Key: catalog.PropAutoRetention, Value: days}}, MaxExpired: 1,
	})
	time.Sleep(2 * time.Second)
}

// tier commits a lake position in the first leader epoch, in which these tests write their rows.
func (f *fixture) tier(end catalog.LogOffset) { f.tierAt(catalog.LogPosition{Offset: end}) }

func (f *fixture) tierAt(end catalog.LogPosition) {
	bucket := f.requests[0].Bucket
	tiered := catalog.BucketOffset{Position: end}
	f.do(catalog.CommitLakeSnapshot{
		Table: tieredTable, ID: f.catalog().LakeSnapshot(bucket.Table).ID + 1,
		Offsets: []catalog.LakeOffsets{
			{Partition: catalog.Some(bucket.Partition), Buckets: []catalog.BucketOffset{tiered}},
		},
	})
}

// wantKept checks that the partition survives the expiry period, and is reported.
func (f *fixture) wantKept() {
	f.t.Helper()
	time.Sleep(expiryPeriod)
	if got := f.Server("n1").Node().Monitor().LakeBacklog(f.catalog()); got.Overdue != 1 {
		f.t.Fatalf("LakeBacklog() = %+v, want an overdue partition", got)
	}
}

func (f *fixture) wantDropped() {
	f.t.Helper()
	time.Sleep(expiryPeriod)
	if p, exists := f.catalog().PartitionByID(f.requests[0].Bucket.Partition); exists {
		f.t.Fatalf("the partition still exists, with expiry %+v", p.Expiry)
	}
}

func runTiered(t *testing.T, test func(*testing.T, *group)) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.createTiered(3)
		g.acked = nil
		g.write(100)
		test(t, g)
	})
}

func TestSeal_KeepsUntieredRows(t *testing.T) {
	testkit.Slow(t)
	runTiered(t, func(t *testing.T, g *group) {
		g.tier(10)
		g.setRetention("1")
		if _, err := g.leading().Append(t.Context(), g.requests[0], []byte("late")); !errors.Is(err, tablet.ErrSealed) {
			t.Errorf("Append() = %v, want ErrSealed", err)
		}
		g.wantKept()
		g.tier(99)
		g.wantKept()
		g.wantRows()

		g.tier(100)
		g.wantDropped()
	})
}

// The ends that were reported for the first seal must not count for the second.
func TestSeal_UnsealedPartitionGetsMoreRows(t *testing.T) {
	testkit.Slow(t)
	runTiered(t, func(_ *testing.T, g *group) {
		g.tier(100)
		g.setRetention("1")
		g.setRetention("-1")
		g.write(5)
		g.setRetention("1")
		g.wantKept()
		g.wantRows()
	})
}

// Silence does not show that the lake has all rows.
func TestSeal_WaitsForServersThatAreDown(t *testing.T) {
	testkit.Slow(t)
	runTiered(t, func(_ *testing.T, g *group) {
		g.tier(100)
		g.stop(0, 1, 2)
		g.setRetention("1")
		g.wantKept()

		g.boot(0, 1, 2)
		g.tier(1000)
		g.wantKept()
		g.tier(100)
		g.wantDropped()
	})
}

// A row whose append was accepted before the seal is part of the end, however late it is written.
func TestSeal_WaitsForAppendInFlight(t *testing.T) {
	testkit.Slow(t)
	runTiered(t, func(t *testing.T, g *group) {
		g.tier(100)
		leader := g.leading()
		for id := range catalog.ServerID(3) {
			g.machine(id).intercept(func(op string, _ routing.TableBucket) error {
				if op == "append" && g.server(id) == leader {
					time.Sleep(1500 * time.Millisecond)
				}
				return nil
			})
		}

		appended := make(chan error, 1)
		go func() {
			_, err := leader.Append(t.Context(), g.requests[0], []byte("slow"))
			appended <- err
		}()

		// This append passes Check before the seal, but gets the log only afterward.
		queued := make(chan error, 1)
		go func() {
			time.Sleep(time.Millisecond)
			_, err := leader.Append(t.Context(), g.requests[0], []byte("queued"))
			queued <- err
		}()

		g.setRetention("1")
		if err := <-appended; err != nil {
			t.Fatal(err)
		}
		if err := <-queued; !errors.Is(err, tablet.ErrSealed) {
			t.Errorf("queued Append() = %v, want ErrSealed", err)
		}
		g.wantKept()
	})
}

// sealingStore is a shared store whose buckets end at an offset, or cannot be sealed while that is negative.
type sealingStore struct {
	*store
	end atomic.Int64
}

func (s *sealingStore) Seal(context.Context, tablet.Replica) (catalog.LogPosition, error) {
	if s.end.Load() < 0 {
		return catalog.LogPosition{}, errors.New("the storage is down")
	}
	return catalog.LogPosition{Offset: catalog.LogOffset(s.end.Load())}, nil
}

func TestSeal_Store(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		plain := f.start(0)
		f.createTiered(1)
		f.tier(7)
		f.setRetention("1")
		if err := plain.Check(f.requests[0]); !errors.Is(err, tablet.ErrSealed) {
			t.Errorf("Check() = %v, want ErrSealed", err)
		}
		if _, err := plain.CheckRead(f.requests[0]); err != nil {
			t.Errorf("CheckRead() = %v", err)
		}
		f.wantKept()
		_ = plain.Close()

		sealer := &sealingStore{store: f.newProcess(0).store}
		sealer.end.Store(-1)
		ts, err := tablet.Start(t.Context(), f.Client(), tablet.Config{ID: 0, Addr: "s0:1", Store: sealer})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = ts.Close() }()
		f.wantKept()
		if f.catalog().ServersWithWarnings() != 1 {
			t.Error("the failing Seal is not reported")
		}

		sealer.end.Store(7)
		f.wantDropped()
	})
}
