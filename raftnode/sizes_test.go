package raftnode

import (
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/sizing"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const tabletTTL = time.Minute

// registerSharedTablet registers server 1 with shared storage, so that it leads its buckets at once.
func (c *cluster) registerSharedTablet() {
	c.propose(c.leader(), syscmd.RegisterServer{
		ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: catalog.Millis(tabletTTL.Milliseconds()),
		Storage: catalog.StorageShared,
	})
}

// startWithTable returns a cluster with tablet server 1 and the table d.t.
func startWithTable(t *testing.T, buckets int32) *cluster {
	c := newCluster(t, 1, nil)
	c.registerSharedTablet()
	c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
	c.propose(c.leader(), catalog.CreateTable{
		Table: "d.t", Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}}, Buckets: catalog.Some(buckets),
	})
	return c
}

// reportFirstBucket reports 1 byte for bucket 0 of d.t, and returns the table's totals.
func (c *cluster) reportFirstBucket(t *testing.T) sizing.Totals {
	n := c.leader()
	table, _ := n.State().Table("d.t")
	server, _ := n.State().Server(1)
	_, epoch := table.Placement.Leader(0)
	_, isStored := n.Sizes().Record(t.Context(), sizing.Report{
		Lease: catalog.Lease{ID: server.ID, Incarnation: server.Incarnation}, Sequence: 1,
		Buckets: []sizing.BucketSize{{Bucket: catalog.BucketRef{Table: table.ID}, LeaderEpoch: epoch, Bytes: 1}},
	})
	if !isStored {
		t.Error("the report was not stored")
	}
	return testkit.Must(n.Sizes().Table(t.Context(), table.ID))(t).Totals
}

// In the snapshot of another cluster, the same ID names a table with another bucket count.
func TestSizes_DoNotSurviveARestore(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		other := startWithTable(t, 8)
		file := other.snapshotOf(other.leader())

		c := startWithTable(t, 2)
		c.reportFirstBucket(t)
		testkit.Must(c.leader().Restore(c.timeout(30*time.Second), file, AsCopy()))(t)
		time.Sleep(2 * tabletTTL) // the grace period
		c.registerSharedTablet()
		time.Sleep(time.Second)

		want := sizing.Totals{KnownBuckets: 1, UnknownBuckets: 7, KnownBytes: 1, LargestBytes: 1}
		if got := c.reportFirstBucket(t); got != want {
			t.Errorf("totals = %+v, want %+v", got, want)
		}
	})
}

func TestSizes_ScansRunOneAtATime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := startWithTable(t, 2).leader()
		n.sizes.scan <- struct{}{} // a scan that does not finish

		if _, err := n.Sizes().Table(t.Context(), 0); !isCode(err, catalog.ErrUnavailable) {
			t.Errorf("TableSize = %v, want %v", err, catalog.ErrUnavailable)
		}
		testkit.Must(n.Sizes().Query(t.Context(), []SizeQuery{{}}))(t)

		<-n.sizes.scan
		testkit.Must(n.Sizes().Table(t.Context(), 0))(t)
	})
}
