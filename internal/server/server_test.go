package server_test

import (
	"bytes"
	"errors"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/raftnode"
)

// openStreams opens a watch and a tablet server feed on a node.
func openStreams(
	s *testserver.Node, lease *pb.Lease,
) (grpc.ServerStreamingClient[pb.WatchResponse], grpc.ServerStreamingClient[pb.FeedResponse]) {
	s.T.Helper()
	w := testkit.Must(s.Watch.Watch(s.Ctx(), &pb.WatchRequest{}))(s.T)
	testkit.Must(w.Recv())(s.T)
	f := testkit.Must(s.Placement.Feed(s.Ctx(), &pb.FeedRequest{
		ServerId: lease.GetServerId(), Incarnation: lease.GetIncarnation(),
	}))(s.T)
	testkit.Must(f.Recv())(s.T)
	return w, f
}

// diverge reopens the node with a modified log, in which the put of the given key is replaced by a
// different command. The node's state then differs from the other nodes' state.
func diverge(s *testserver.Node, key string) *testserver.Node {
	s.T.Helper()
	s.Close()
	logConfig := raftlog.Config{Dir: filepath.Join(s.Cfg.Dir, "raft"), Verify: fsm.VerifyEntry}
	stores := testkit.Must(raftlog.Open(logConfig))(s.T)
	var logs []*raft.Log // the replaced entry and all later ones
	err := stores.Scan(0, func(l *raft.Log) error {
		l = &raft.Log{
			Index: l.Index, Term: l.Term, Type: l.Type, Data: l.Data, Extensions: l.Extensions, AppendedAt: l.AppendedAt,
		}
		if len(logs) == 0 && bytes.Contains(l.Data, []byte(key)) {
			l.Data = testkit.Must(fsm.AppendEntry(nil, state.Envelope{}, catalog.PutKV{Key: "other"}))(s.T)
			logs = append(logs, l)
		} else if len(logs) > 0 {
			logs = append(logs, l)
		}
		return nil
	})
	if err != nil || len(logs) == 0 {
		s.T.Fatalf("%s is not in the log of %s: %v", key, s.ID, err)
	}

	log := stores
	if err := errors.Join(log.DeleteRange(logs[0].Index, logs[len(logs)-1].Index), log.StoreLogs(logs),
		stores.Close()); err != nil {
		s.T.Fatal(err)
	}
	n := testkit.Must(raftnode.Open(s.Ctx(), s.Cfg))(s.T)
	return testserver.ServeNode(s.T, n, nil)
}

// A node that is partitioned, removed or fenced no longer receives new entries. It closes its
// watches and feeds and rejects new ones, but still serves Status.
func TestServer_IsolatedNodeClosesStreams(t *testing.T) {
	testkit.Slow(t)
	for name, c := range map[string]struct {
		cut       func(t *testing.T, net *memnet.Network, leader, node *testserver.Node)
		condition string
		code      catalog.Code
		stale     bool // true if stale reads are still served
	}{
		"isolated": {func(_ *testing.T, net *memnet.Network, _, node *testserver.Node) {
			for _, id := range []string{"n1", "n2", "n3"} {
				if id != node.ID {
					net.CutBoth(id, node.ID)
				}
			}
		}, "NO_LEADER", catalog.ErrUnavailable, true},
		"removed": {func(t *testing.T, _ *memnet.Network, leader, node *testserver.Node) {
			testkit.Must(leader.Cluster.RemoveMember(leader.Ctx(), &pb.RemoveMemberRequest{NodeId: node.ID}))(t)
		}, "REMOVED", catalog.ErrUnavailable, false},
		"fenced": {func(t *testing.T, _ *memnet.Network, leader, _ *testserver.Node) {
			for range 1000 { // enough entries to trigger a state comparison
				testkit.Must(leader.KV.Put(leader.Ctx(), &pb.PutRequest{Key: "k"}))(t)
			}
		}, "DIVERGED", catalog.ErrDiverged, false},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				net := memnet.New()
				nodes := testserver.Start(t, testserver.Options{Size: 3, Network: net}).Nodes
				leader, followers := testserver.LeaderOf(t, nodes)
				node := followers[0]
				node.Await(30*time.Second, "joining", func() error { time.Sleep(time.Second); return nil })
				if c.code == catalog.ErrDiverged {
					time.Sleep(5 * time.Second) // wait until the nodes have compared their states
					testkit.Must(leader.KV.Put(leader.Ctx(), &pb.PutRequest{Key: "differs"}))(t)
					time.Sleep(time.Second)
					node = diverge(node, "differs")
					node.Await(30*time.Second, "ready", func() error { return node.Srv.Ready(t.Context()) })
				}

				r := testkit.Must(leader.Placement.RegisterServer(leader.Ctx(), &pb.RegisterServerRequest{
					ServerId: 1, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 600_000,
				}))(t)
				lease := &pb.Lease{ServerId: 1, Incarnation: r.GetServer().GetIncarnation()}
				watch, feed := openStreams(node, lease)
				c.cut(t, net, leader, node)
				started := time.Now()
				wantStreamError(t, watch, c.code)
				wantStreamError(t, feed, c.code)
				if took := time.Since(started); took > 5*time.Second {
					t.Errorf("streams were closed after %s, want at most 5s", took)
				}

				again := testkit.Must(node.Watch.Watch(node.Ctx(), &pb.WatchRequest{FromRevision: new(uint64)}))(t)
				wantStreamError(t, again, c.code)

				time.Sleep(time.Until(started.Add(5 * time.Second))) // SLOW_NODE precedes the more specific NO_LEADER
				st := testkit.Must(node.Cluster.Status(node.Ctx(), &pb.StatusRequest{}))(t)
				if !slices.ContainsFunc(st.GetConditions(), func(got *pb.Condition) bool { return got.GetCode() == c.condition }) {
					t.Errorf("conditions = %q, want %s", st.GetConditions(), c.condition)
				}

				stale := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE}
				_, err := node.Catalog.GetDatabase(node.Ctx(), &pb.GetDatabaseRequest{Name: "none", Consistency: stale})
				if c.stale {
					wantCode(t, err, catalog.ErrDatabaseNotExist)
				} else {
					wantCode(t, err, c.code)
				}

				stale.MaxAgeMs = 1000
				_, err = node.Catalog.GetDatabase(node.Ctx(), &pb.GetDatabaseRequest{Name: "none", Consistency: stale})
				wantCode(t, err, c.code)
				_, err = leader.Catalog.GetDatabase(leader.Ctx(), &pb.GetDatabaseRequest{Name: "none", Consistency: stale})
				wantCode(t, err, catalog.ErrDatabaseNotExist)

				net.HealAll()
				if c.condition == "NO_LEADER" {
					node.Await(30*time.Second, "the node to serve requests again", node.Node.CheckServing)
					time.Sleep(time.Second)
					openStreams(node, lease)
				}
			})
		})
	}
}

// Watches are terminated when the server closes.
func TestServer_Close_TerminatesWatches(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		w, _ := openWatch(s, &pb.WatchRequest{})
		if err := s.Srv.Close(s.Ctx()); err != nil {
			t.Errorf("close: %v", err)
		}
		var err error
		for err == nil {
			_, err = w.Recv()
		}
		wantCode(t, err, catalog.ErrUnavailable)
	})
}
