package machines

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

// startRacks starts the given number of machines. The racks also include those of later hosts.
func startRacks(t *testing.T, size int, racks ...string) *cluster {
	c := &cluster{t: t, racks: racks, lacksPartitions: true}
	c.Cluster = stavetest.NewEmbeddedCluster(t, size, c.program)
	c.createTable(size)
	return c
}

func (c *cluster) isAtRisk() bool {
	for _, id := range c.IDs() { // health is the view of any node
		c.check(c.Server(id).Ready(c.within(time.Minute)))
	}

	health := testkit.Must(admin.New(c.Client()).Health(c.t.Context()))(c.t)
	return slices.ContainsFunc(health.Problems, func(p admin.Problem) bool { return p.Code == "PLACEMENT_AT_RISK" })
}

// expectRebalanceSpreadsRacks checks that health reports a problem, and that its command gives each replica a rack.
func (c *cluster) expectRebalanceSpreadsRacks() {
	c.t.Helper()
	if !c.isAtRisk() {
		c.t.Error("the loss of one rack would stop writes, but health reports no problem")
	}

	_, err := admin.New(c.Client()).Rebalance(c.within(time.Minute), admin.RebalanceOptions{})
	c.check(err)
	if c.isAtRisk() {
		c.t.Error("the problem remains after a rebalance")
	}

	chunks, err := client.Collect[pb.ListBucketsResponse](c.t.Context(), c.Client(),
		pb.Placement_ListBuckets_FullMethodName, &pb.ListBucketsRequest{})
	c.check(err)
	for _, b := range chunks[0].GetBuckets() {
		racks := map[string]bool{}
		for _, id := range b.GetState().GetIsr() {
			racks[c.racks[id-1]] = true
		}
		if len(racks) != 3 || b.GetState().GetMinIsr() != 2 {
			c.t.Errorf("after the rebalance, a bucket has the state %v", b.GetState())
		}
	}
}

// A rack without replicas was ignored, so health called it advice that the loss of rack a would stop all writes.
func TestHealth_NewRackRevealsRisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startRacks(t, 3, "a", "a", "b", "c")
		if c.isAtRisk() {
			t.Error("two racks allow no better placement, but health reports a problem")
		}

		c.AddHost("n4", c.program)
		c.eventually("the new server registers", func() bool {
			servers, _, _ := c.Client().Servers(t.Context())
			return len(servers) == 4
		})
		c.expectRebalanceSpreadsRacks()
	})
}

// Four replicas need three in sync, so two in one rack are a risk, although a replica too many is otherwise harmless.
func TestHealth_ExtraReplicaDependsOnOneRack(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startRacks(t, 4, "a", "a", "b", "c")
		c.check(c.Client().CreateTable(t.Context(), "kv.wide", client.TableSpec{
			Columns: []catalog.NewColumn{{Name: "key", Type: "STRING"}}, Buckets: 4, ReplicationFactor: 4,
		}))
		_, err := c.Client().Do(t.Context(), catalog.AlterTable{
			Table: "kv.wide", Set: []catalog.Property{{Key: catalog.PropReplication, Value: "3"}},
		})
		c.check(err)
		time.Sleep(ttl)
		c.expectRebalanceSpreadsRacks()
	})
}
