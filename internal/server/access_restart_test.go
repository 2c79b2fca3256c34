package server_test

import (
	"net/http"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/raftnode"
)

// A node that restarts without a quorum must not rely on the permissions in its snapshot.
func TestAccess_OutdatedSnapshot(t *testing.T) {
	testkit.Slow(t)
	for name, grants := range map[string][]string{
		"before the first grant": nil, "before a revocation": {"ann operator", "bob operator"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := testserver.Start(t, testserver.Options{Size: 3, TLS: true})
				nodes := s.Sorted()
				ann := s.At(nodes[0], "ann")
				n := nodes[2].Node
				id := nodes[2].Srv.ID
				restart := func(cfg raftnode.Config) {
					s.OK(n.Close())
					n = testkit.Must(raftnode.Open(s.Ctx(), cfg))(t)
				}
				t.Cleanup(func() { _ = n.Close() })

				testkit.Must(ann.KV.Put(s.Ctx(), &pb.PutRequest{Key: "secret"}))(t)
				for _, g := range grants {
					s.OK(ann.Grant(g))
				}

				snapshotting := s.Cfgs[id]
				snapshotting.SnapshotThreshold = 1
				snapshotting.SnapshotInterval = time.Second
				restart(snapshotting)
				time.Sleep(4 * time.Second)
				restart(s.Cfgs[id])
				s.OK(ann.Revoke("bob operator"))
				testkit.Must(n.Read(s.Ctx(), raftnode.Linearizable))(t)
				s.Net.CutBoth(id, nodes[0].Srv.ID)
				s.Net.CutBoth(id, nodes[1].Srv.ID)
				restart(s.Cfgs[id])

				alone := s.Serve(server.Config{Node: n})
				bob := s.At(alone, "bob")
				get := &pb.GetRequest{
					Key: "secret", Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE},
				}
				testkit.Must(s.At(alone, id).KV.Get(s.Ctx(), get))(t)
				testkit.Must(bob.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
				_, err := bob.KV.Get(s.Ctx(), get)
				wantCode(t, err, catalog.ErrUnavailable)
				_, err = testkit.Must(bob.Catalog.Export(s.Ctx(), &pb.ExportRequest{Consistency: get.GetConsistency()}))(t).Recv()
				wantCode(t, err, catalog.ErrUnavailable)
				if code, _ := s.Get(alone, "bob", "", "/debug/pprof/heap"); code != http.StatusServiceUnavailable {
					t.Errorf("pprof returned status %d, want 503", code)
				}

				// Once the node has caught up, it can serve stale reads without a quorum, even if
				// it received no requests while it had a quorum.
				s.Net.HealAll()
				time.Sleep(8 * time.Second)
				s.Net.CutBoth(id, nodes[0].Srv.ID)
				s.Net.CutBoth(id, nodes[1].Srv.ID)
				testkit.Must(s.At(alone, "ann").KV.Get(s.Ctx(), get))(t)
			})
		})
	}
}
