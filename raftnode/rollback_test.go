package raftnode

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestNode_RollbackWaitsQuietlyForOwnSnapshot(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.propose(l, catalog.CreateDatabase{Name: "d"})
		c.propose(l, catalog.CreateTable{
			Table: "d.t", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}, {Name: "p", Type: "STRING"}},
			PartitionKeys: []string{"p"},
			Properties: []catalog.Property{
				{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: "table.auto-partition.time-unit", Value: "HOUR"},
			},
		})
		register := syscmd.RegisterServer{ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 1_000}
		c.propose(l, register)
		session := c.propose(l, syscmd.RegisterClient{TTL: catalog.MinClientTTL}).Client

		register.ClusterID = l.State().Cluster().ID
		register.Seen = 1 << 40
		c.propose(l, syscmd.ReportRollback{Server: 1, ClusterID: register.ClusterID, Seen: register.Seen})

		// The lease and the session expire, and partitions or their replicas are due.
		const wait = time.Minute
		before := l.State().Revision()
		time.Sleep(wait)
		if health := l.Status().Health; len(health) != 1 || health[0].Code != "ROLLED_BACK" {
			t.Errorf("health = %v, want only ROLLED_BACK", health)
		}
		if n := l.State().Revision() - before; n > catalog.Revision(wait/time.Second) {
			t.Errorf("the leader proposed %d commands in %s", n, wait)
		}
		if _, ok := l.State().Client(session); ok {
			t.Error("the session has not expired")
		}
		_, err := l.Propose(c.timeout(time.Second), catalog.CreateDatabase{Name: "e"})
		if !errors.Is(err, catalog.ErrInvalidCoordinator) {
			t.Errorf("CreateDatabase returned %v, want the rollback error", err)
		}

		var file bytes.Buffer
		testkit.Must(l.Snapshot(c.timeout(5*time.Second), Linearizable, &file))(t)
		testkit.Must(l.Restore(c.timeout(30*time.Second), &file))(t)
		time.Sleep(time.Minute + time.Second) // the grace period
		c.propose(c.leader(), register)
		if hasHealth(c.leader(), "ROLLED_BACK") {
			t.Error("the node still reports ROLLED_BACK after the restore")
		}
	})
}
