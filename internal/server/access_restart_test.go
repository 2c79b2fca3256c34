package server

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/raftnode"
)

// A node that restarts without a quorum must not rely on the permissions in its snapshot.
func TestAccess_OutdatedSnapshot(t *testing.T) {
	for name, grants := range map[string][]string{
		"before the first grant": nil, "before a revocation": {"ann operator", "bob operator"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newTLSCluster(t, 3)
				nodes := s.sorted()
				ann, n, id := s.at(nodes[0], "ann"), nodes[2].node, nodes[2].srv.id
				restart := func(cfg raftnode.Config) {
					s.ok(n.Close())
					n = must(raftnode.Open(s.ctx(), cfg))(t)
				}
				t.Cleanup(func() { _ = n.Close() })
				must(ann.kv.Put(s.ctx(), &pb.PutRequest{Key: "secret"}))(t)
				for _, g := range grants {
					s.ok(ann.grant(g))
				}
				snapshotting := s.cfgs[id]
				snapshotting.SnapshotThreshold, snapshotting.SnapshotInterval = 1, time.Second
				restart(snapshotting)
				time.Sleep(4 * time.Second)
				restart(s.cfgs[id])
				s.ok(ann.grant("ann operator"), ann.revoke("bob operator"))
				must(n.Read(s.ctx(), raftnode.Linearizable))(t)
				s.net.CutBoth(id, nodes[0].srv.id)
				s.net.CutBoth(id, nodes[1].srv.id)
				restart(s.cfgs[id])

				alone := s.serve(Config{Node: n})
				bob := s.at(alone, "bob")
				get := &pb.GetRequest{
					Key: "secret", Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE},
				}
				must(s.at(alone, id).kv.Get(s.ctx(), get))(t)
				must(bob.cluster.Status(s.ctx(), &pb.StatusRequest{}))(t)
				_, err := bob.kv.Get(s.ctx(), get)
				wantCode(t, err, catalog.ErrUnavailable)
				_, err = must(bob.catalog.Export(s.ctx(), &pb.ExportRequest{Consistency: get.GetConsistency()}))(t).Recv()
				wantCode(t, err, catalog.ErrUnavailable)
				w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/debug/pprof/heap", nil)
				r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: "bob"}}}}}
				alone.srv.authenticated(alone.srv.requireOperator(http.NotFoundHandler())).ServeHTTP(w, r)
				if w.Code != http.StatusServiceUnavailable {
					t.Errorf("pprof returned status %d, want 503", w.Code)
				}

				// Once the node has caught up, it can serve stale reads without a quorum, even if
				// it received no requests while it had a quorum.
				s.net.HealAll()
				time.Sleep(8 * time.Second)
				s.net.CutBoth(id, nodes[0].srv.id)
				s.net.CutBoth(id, nodes[1].srv.id)
				must(s.at(alone, "ann").kv.Get(s.ctx(), get))(t)
			})
		})
	}
}
