package server_test

import (
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/raftnode"
)

// Any node returns the activity of all members. A read is counted on the node that served it, and
// writes do not count as reads.
func TestCluster_Activity(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		cluster := testserver.Start(t, testserver.Options{Size: 3})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		time.Sleep(2 * raftnode.ActivityInterval)
		f := followers[0]
		for range 3 {
			testkit.Must(f.KV.Put(f.Ctx(), &pb.PutRequest{Key: "k", Value: []byte("v")}))(t)
		}

		for range 5 {
			testkit.Must(f.KV.Get(f.Ctx(), &pb.GetRequest{Key: "k"}))(t)
		}

		time.Sleep(2 * raftnode.ActivityInterval)
		r := testkit.Must(leader.Cluster.Activity(leader.Ctx(), &pb.ActivityRequest{}))(t)
		if r.GetIntervalMs() != 10_000 || len(r.GetMembers()) != 3 {
			t.Errorf("activity = %v, want 3 members and an interval of 10 s", r)
		}

		for _, m := range r.GetMembers() {
			sum := func(list []uint32) (n uint32) {
				for _, v := range list[len(list)-2:] {
					n += v
				}
				return n
			}
			reads := map[bool]uint32{true: 5}[m.GetNodeId() == f.ID]
			if !m.GetReachable() || sum(m.GetWrites()) != 3 || sum(m.GetReads()) != reads || sum(m.GetElections()) != 0 ||
				m.GetDiskSize() < m.GetDiskFree() {
				t.Errorf("want 3 writes and %d reads in the member's activity, got %v", reads, m)
			}
		}
	})
}
