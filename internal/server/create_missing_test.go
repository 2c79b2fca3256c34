package server_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// rush sends concurrent requests for partitions of shop.orders to a node. It returns how many commands they
// have caused, and how many requests had each result.
func rush(s *testserver.Node, requests int, names func(i int) []string) (catalog.Revision, map[catalog.Code]int) {
	before := s.Node.State().Revision()
	errs := make([]error, requests)
	var wg sync.WaitGroup
	for i := range requests {
		wg.Go(func() {
			_, errs[i] = s.Catalog.EnsureLayout(s.Ctx(), &pb.EnsureLayoutRequest{Table: "shop.orders", Names: names(i)})
		})
	}
	wg.Wait()

	results := map[catalog.Code]int{}
	for _, err := range errs {
		results[api.CodeOf(api.ErrorFromStatus(status.Convert(err)))]++
	}
	return s.Node.State().Revision() - before, results
}

// However many requests need the same partitions, they cause a few commands.
func TestEnsureLayout_Rush(t *testing.T) {
	const requests = 500
	const ownCommands = 2 // that a new cluster may propose meanwhile
	today := func(int) []string { return []string{"today"} }
	threeOfFive := func(i int) []string {
		return []string{fmt.Sprint(i % 5), fmt.Sprint(i / 5 % 5), fmt.Sprint(i / 25 % 5)}
	}
	todayAndOwn := func(i int) []string { return []string{"today", fmt.Sprint(i)} }
	reachLimit := func(leader *testserver.Node) {
		testkit.Must(leader.Catalog.CreatePartitions(leader.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("yesterday"),
		}))(leader.T)
		limit := catalog.SetLimits{Limits: catalog.Limits{Partitions: 1}}
		testkit.Must(leader.Node.Propose(leader.Ctx(), limit))(leader.T)
	}
	success := api.CodeOf(nil)
	for _, tc := range []struct {
		name        string
		prepare     func(leader *testserver.Node)
		names       func(i int) []string
		want        catalog.Code
		maxCommands catalog.Revision
	}{
		{name: "same partition", names: today, want: success, maxCommands: 1},
		{name: "overlapping batches", names: threeOfFive, want: success, maxCommands: 5},
		{
			// A rejection only answers the requests that read an earlier state, and they read in two rounds.
			name: "rejected", names: today, want: catalog.ErrPartitionMaxNum, maxCommands: 2,
			prepare: reachLimit,
		},
		{
			// No rejection answers another request. Each needs a command for both partitions, and one for the first.
			name: "rejected in different batches", names: todayAndOwn, want: catalog.ErrPartitionMaxNum,
			maxCommands: 2 * requests, prepare: reachLimit,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				leader, _ := testserver.SlowCluster(t)
				if tc.prepare != nil {
					tc.prepare(leader)
				}
				limit := tc.maxCommands + ownCommands
				if commands, results := rush(leader, requests, tc.names); commands > limit || results[tc.want] != requests {
					t.Errorf("got %d commands and results %v, want at most %d and only %v", commands, results, limit, tc.want)
				}
			})
		})
	}
}

// A creation that takes seconds causes one more command for each second, not one for each request.
func TestEnsureLayout_RushDuringSlowCommit(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		const requests = 500
		cluster := testserver.Start(t, testserver.Options{Size: 3})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		leader.OrdersTable(2)
		for delay := 100 * time.Millisecond; delay <= 1200*time.Millisecond; delay += 100 * time.Millisecond {
			cluster.Net.Delay(leader.ID, followers[0].ID, delay)
			cluster.Net.Delay(leader.ID, followers[1].ID, delay)
			time.Sleep(3 * time.Second) // Raft adapts its timeouts to a link that slows down gradually
		}

		commands, results := rush(leader, requests, func(int) []string { return []string{"today"} })
		if commands > 5 || results[api.CodeOf(nil)] != requests {
			t.Errorf("got %d commands and results %v, want at most 5 and no error", commands, results)
		}
	})
}
