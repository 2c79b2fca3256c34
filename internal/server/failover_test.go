package server_test

import (
	"fmt"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// The steps of a failover go up by ID, so the buckets that clients waited for could get their leaders last.
func TestFailover_StartsWithBucketsInUse(t *testing.T) {
	const ttl = 10 * time.Second
	layout := func(s *testserver.Node, table, partition string) {
		testkit.Must(s.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{Table: table, Names: []string{partition}}))(s.T)
	}
	route := func(s *testserver.Node, table, partition string) {
		row := fmt.Sprintf(`{"a": 1, "day": %q}`, partition)
		testkit.Must(s.Catalog.Route(s.Ctx(), &pb.RouteRequest{Table: table, Rows: []string{row}}))(s.T)
	}

	for name, c := range map[string]struct {
		table, partition string
		lookUp           func(s *testserver.Node, table, partition string)
		// at is the time of the lookup since the last renewal.
		at        time.Duration
		wantFirst bool
	}{
		"old partition":        {"d.days", "1", layout, ttl * 3 / 4, true},
		"unpartitioned table":  {"d.plain", "", layout, ttl * 3 / 4, true},
		"routed row":           {"d.days", "1", route, ttl * 3 / 4, true},
		"routed, no partition": {"d.plain", "", route, ttl * 3 / 4, true},
		"newest partition":     {"d.days", "2", layout, 0, true},
		"healthy at the time":  {"d.days", "1", layout, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newNodeWithSilentServer(t, ttl)
				events := testkit.Must(s.Node.Watch(watch.Options{From: s.Node.State().Revision()}))(t)
				defer events.Close()

				time.Sleep(c.at)
				c.lookUp(s, c.table, c.partition)

				kind := firstChangeOf(s, events, c.table, c.partition)
				if isFirst := kind == opcode.ElectLeaders; isFirst != c.wantFirst {
					t.Errorf("the bucket got its leader from %s; want it ahead of the steps: %t", kind, c.wantFirst)
				}
			})
		})
	}
}

// newNodeWithSilentServer opens a node whose tablet server 0 never renews its lease. That server leads d.plain and the
// partitions 1 and 2 of d.days, which a failover only reaches after dozens of steps.
func newNodeWithSilentServer(t *testing.T, ttl time.Duration) *testserver.Node {
	s := testserver.NewNode(t, nil)
	do := func(cmd catalog.Command) { testkit.Must(s.Node.Propose(s.Ctx(), cmd))(t) }
	do(syscmd.RegisterServer{DirectoryID: "d", Listeners: []string{"h:1"}, TTL: catalog.Millis(ttl.Milliseconds())})
	registerTablet(s, 1)
	registerTablet(s, 2)
	do(catalog.CreateDatabase{Name: "d"})
	addLargeTables(t, s)

	columns := []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "day", Type: "STRING"}}
	do(catalog.CreateTable{
		Table: "d.plain", Columns: columns, BucketKeys: []string{"a"}, Buckets: catalog.Some[int32](1),
		ReplicationFactor: 3,
	})
	plain, _ := s.Node.State().Table("d.plain")
	bucket := catalog.BucketRef{Table: plain.ID}
	do(catalog.Reassign{Moves: []catalog.Move{{Bucket: bucket, To: []catalog.ServerID{0, 1, 2}}}})
	do(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{bucket}})
	do(catalog.CreateTable{
		Table: "d.days", Columns: columns, BucketKeys: []string{"a"}, Buckets: catalog.Some[int32](1),
		ReplicationFactor: 3, PartitionKeys: []string{"day"},
	})
	do(catalog.CreatePartitions{
		Table: "d.days", Specs: []catalog.PartitionSpec{{{Key: "day", Value: "1"}}, {{Key: "day", Value: "2"}}},
		Assignment: [][]catalog.ServerID{{0, 1, 2}},
	})
	return s
}

// firstChangeOf returns the kind of the next command that changes a partition, or a table if partition is empty.
func firstChangeOf(s *testserver.Node, events *watch.Subscription, table, partition string) catalog.Kind {
	ctx := timeout(s.T, time.Minute)
	for {
		e := testkit.Must(events.Next(ctx))(s.T).Event
		for _, c := range e.Changes {
			if t, ok := c.After.(*catalog.Table); ok && t.Path == table {
				return e.Kind
			}
			if p, ok := c.After.(*catalog.Partition); ok && p.Name == partition {
				return e.Kind
			}
		}
	}
}
