package zookeeper_test

import (
	"errors"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

func TestRepair_IgnoresACLsAndTriggersWatches(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		z, operator := c.connect("n1"), c.Server("n2").Client()
		readOnly := zk.ACL{Permissions: 1, Scheme: "world", ID: "anyone"}
		z.must(zk.Create("/a", nil, zk.Persistent, readOnly), zk.Create("/e", nil, zk.Ephemeral),
			zk.SetACL("/", zk.Any, readOnly), zk.AddWatch("/", true))
		open := []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
		repair := catalog.RepairZnodes{Ops: []znode.RepairOp{
			{Type: znode.SetData, Path: "/a", Data: []byte("x")},
			{Type: znode.Create, Path: "/a/b", ACL: open},
			{Type: znode.Delete, Path: "/e"},
			{Type: znode.SetACL, Path: "/", ACL: open, Version: 1},
			{Type: znode.Delete, Path: "/missing"},
		}}
		if r, err := operator.Do(c.t.Context(), repair); !errors.Is(err, catalog.ErrZnodeNotExist) || r.Rejection.Row != 5 {
			t.Fatalf("Do() = %+v, %v; want ZNODE_NOT_EXIST in row 5", r, err)
		}
		z.wantEvents()
		z.want(zk.NoAuth, create("/b"))

		repair.IfExists = true
		if _, err := operator.Do(c.t.Context(), repair); err != nil {
			t.Fatal(err)
		}
		z.wantEvents(event(zk.DataChanged, "/a"), event(zk.Created, "/a/b"), event(zk.Deleted, "/e"))
		z.must(create("/b"))
		if err := c.Server("n1").Node().State().Check(); err != nil {
			t.Error(err)
		}
	})
}

func TestRepair_ClosesSession(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		holder, waiter, operator := c.connect("n1"), c.connect("n2"), c.Server("n3").Client()
		holder.must(zk.Create("/lock", nil, zk.Ephemeral))
		waiter.must(zk.Sync(), zk.Exists("/lock", true))
		other, err := operator.OpenSession(c.t.Context(), timeout)
		if err != nil {
			t.Fatal(err)
		}
		unregister := func(id uint64, zookeeper bool) error {
			_, err := pb.NewClusterClient(operator).UnregisterClient(c.t.Context(),
				&pb.UnregisterClientRequest{ClientId: id, Zookeeper: zookeeper})
			return err
		}
		for id, zookeeper := range map[uint64]bool{uint64(holder.Session.ID): false, uint64(other.ID()): true, 999: true} {
			if err := unregister(id, zookeeper); !errors.Is(err, catalog.ErrSessionExpired) {
				t.Errorf("UnregisterClient(%d, zookeeper: %v) = %v, want SESSION_EXPIRED", id, zookeeper, err)
			}
		}
		waiter.wantEvents()
		if err := unregister(uint64(holder.Session.ID), true); err != nil {
			t.Fatal(err)
		}
		waiter.wantEvents(event(zk.Deleted, "/lock"))
		holder.wantLost()
	})
}
