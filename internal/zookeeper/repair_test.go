package zookeeper_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

func TestRepair_IgnoresACLsAndTriggersWatches(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		z := c.connect("n1")
		operator := c.Server("n2").Client()
		readOnly := zk.ACL{Permissions: 1, Scheme: "world", ID: "anyone"}
		z.must(zk.Create("/a", nil, zk.Persistent, readOnly), zk.Create("/e", nil, zk.Ephemeral),
			zk.SetACL("/", zk.Any, readOnly), zk.AddWatch("/", true))
		open := []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
		repair := syscmd.RepairZnodes{Ops: []znode.RepairOp{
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
		holder := c.connect("n1")
		waiter := c.connect("n2")
		operator := c.Server("n3").Client()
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

func TestListSessions_ShowsConnectionsToAllNodes(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		nodes := c.Followers()
		waiter := c.connect(nodes[0])
		holder := c.connect(nodes[1])
		idle := c.connect(c.Leader())
		holder.must(zk.Auth("digest", "ann:secret"), create("/lock"), zk.Create("/lock/z", nil, zk.Ephemeral),
			zk.Create("/locker", nil, zk.Ephemeral))
		waiter.must(zk.Create("/lock/a", nil, zk.Ephemeral), zk.Exists("/lock/z", true))
		idle.must(zk.Sync())
		list := func(r *pb.ListSessionsRequest) (rows []string, czxids []int64) {
			stream, err := pb.NewKVClient(c.Client()).ListSessions(c.t.Context(), r)
			for err == nil {
				var page *pb.ListSessionsResponse
				page, err = stream.Recv()
				for _, s := range page.GetSessions() {
					if z := s.GetZookeeper(); z != nil {
						rows = append(rows, fmt.Sprint(z.GetNode(), "|", z.GetIdentities(), "|", z.GetWatches(), z.GetEphemerals()))
						czxids = append(czxids, z.GetOldestCzxid())
					}
				}
			}

			if !errors.Is(err, io.EOF) {
				c.t.Fatal(err)
			}
			return rows, czxids
		}

		rows, czxids := list(&pb.ListSessionsRequest{Znode: "/lock", All: true})
		equal(c.t, "owners", rows, []string{nodes[0] + "||1 [/lock/a]", nodes[1] + "|digest:ann|0 [/lock/z]"})
		if czxids[1] >= czxids[0] {
			c.t.Errorf("the holder has czxid %d, want less than the waiter's %d", czxids[1], czxids[0])
		}

		c.Isolate(nodes[0])
		rows, _ = list(&pb.ListSessionsRequest{All: true})
		equal(c.t, "all sessions", rows,
			[]string{"||0 [/lock/a]", nodes[1] + "|digest:ann|0 [/lock/z /locker]", c.Leader() + "||0 []"})
	})
}

func TestConfigZnode_ListsMembersOnlyIfAllAdvertise(t *testing.T) {
	for name, silent := range map[string]string{"all": "", "some": "n3"} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, 3, func(c *cluster) {
				time.Sleep(2 * time.Second)
				if c.Leader() == "n3" {
					c.Stop("n3")
					time.Sleep(5 * time.Second)
				}

				z := c.connect("n1")
				servers := func() string {
					var data []byte
					z.want(0, zk.GetData("/zookeeper/config", true), &data, new(zk.Stat))
					text, _, _ := strings.Cut(string(data), "version=")
					return text
				}

				two := "server.1=n1:2888:3888:participant;n1:2181\nserver.2=n2:2888:3888:participant;n2:2181\n"
				equal(c.t, "config", servers(), map[string]string{"all": two + "server.3=n3:2888:3888:participant;n3:2181\n"}[name])
				remove := &pb.RemoveMemberRequest{NodeId: "n3"}
				if _, err := pb.NewClusterClient(c.Client()).RemoveMember(c.t.Context(), remove); err != nil {
					c.t.Fatal(err)
				}

				time.Sleep(2 * time.Second)
				z.wantEvents(event(zk.DataChanged, "/zookeeper/config"))
				equal(c.t, "config after a removal", servers(), two)
			}, func(cfg *stave.Config) {
				if cfg.ID != silent {
					cfg.ZooKeeper.Advertise = cfg.ID + ":2181"
				}
			})
		})
	}
}
