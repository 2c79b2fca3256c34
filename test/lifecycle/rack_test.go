package lifecycle

import (
	"context"
	"fmt"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet"
)

const (
	serversPerRack = 2
	// serverTTL lets keepalives deliver the sizes within the few seconds that a day lasts.
	serverTTL = 3 * time.Second
)

// poller waits for failovers and rebalances.
var poller = testkit.Poller{Interval: time.Second, Timeout: 5 * time.Minute}

// rack is a group of tablet servers. They share a client, so that they lose the network together.
type rack struct {
	name    string
	firstID catalog.ServerID
	client  *client.Client
	servers [serversPerRack]*tablet.Server
	// stopStores ends the blocked calls of Size, for which Server.Close would wait.
	stopStores context.CancelFunc
}

func (y *year) addRack(c *client.Client) {
	index := len(y.racks)
	r := &rack{name: fmt.Sprint("rack", index), firstID: catalog.ServerID(index * serversPerRack), client: c}
	y.startServers(r)
	y.t.Cleanup(r.closeServers)
	y.racks = append(y.racks, r)
}

func (y *year) startServers(r *rack) {
	lifetime, stop := context.WithCancel(y.ctx)
	r.stopStores = stop

	for i := range r.servers {
		id := r.firstID + catalog.ServerID(i)
		store := &sizedStore{storage: y.storage, id: id, volumes: y.volumes, stopped: lifetime.Done()}
		cfg := tablet.Config{ID: id, Addr: fmt.Sprintf("tablet%d:9123", id), Rack: r.name, Store: store, TTL: serverTTL}
		r.servers[i] = testkit.Must(tablet.Start(y.ctx, r.client, cfg))(y.t)
	}
}

func (r *rack) closeServers() {
	r.stopStores()
	for _, s := range r.servers {
		_ = s.Close() // after a failed test, the server may be isolated
	}
}

func (y *year) server(id catalog.ServerID) *tablet.Server {
	return y.racks[id/serversPerRack].servers[id%serversPerRack]
}

// isolateRack cuts the network of the first rack. Its servers keep running, and lose their leases.
func (y *year) isolateRack() (repair func()) {
	y.cluster.IsolateClient(y.racks[0].client)
	y.seen[rackIsolated]++
	return y.cluster.Heal
}

// stopRack shuts down the servers of a random rack.
func (y *year) stopRack() (repair func()) {
	r := y.racks[y.random.IntN(len(y.racks))]
	r.closeServers()
	y.seen[rackStopped]++
	return func() { y.startServers(r) }
}

// failRack takes a rack down for some days. Only one rack is down at a time.
func (y *year) failRack(fault func() (repair func())) {
	if y.hasOutage {
		y.schedule(y.today+1, func() { y.failRack(fault) })
		return
	}

	repair := fault()
	y.hasOutage = true
	y.awaitLiveServers((len(y.racks) - 1) * serversPerRack)

	y.schedule(y.today+y.days(2, 4), func() {
		repair()
		y.hasOutage = false
		y.awaitLiveServers(len(y.racks) * serversPerRack)
	})
}

func (y *year) awaitLiveServers(want int) {
	poller.Await(y.t, fmt.Sprint(want, " live servers"), func() bool {
		servers, _, err := y.admin.Servers(y.ctx)
		testkit.NoError(y.t, err)

		live := 0
		for _, s := range servers {
			if s.Live {
				live++
			}
		}
		return live == want
	})
}

// rebalance does what 'stave rebalance apply' does. One plan must repair all goals of the partitions that it was made for.
func (y *year) rebalance() {
	partitions := y.node().State().Counts().Partitions
	placement := pb.NewPlacementClient(y.admin)
	plan := testkit.Must(placement.PlanRebalance(y.ctx, &pb.PlanRebalanceRequest{}))(y.t)
	start := &pb.StartRebalanceRequest{Id: fmt.Sprint("plan-", y.seen[rebalanced]), Moves: plan.GetMoves()}
	testkit.Must(placement.StartRebalance(y.ctx, start))(y.t)

	poller.AwaitNoError(y.t, "the rebalance", func() error {
		r := testkit.Must(placement.GetRebalance(y.ctx, &pb.GetRebalanceRequest{}))(y.t)
		if status := r.GetRebalance().GetStatus(); status != pb.RebalanceStatus_REBALANCE_STATUS_COMPLETED {
			return fmt.Errorf("its status is %s, with the problems %q", status, r.GetProblems())
		}
		return nil
	})

	v := y.check()
	hasSamePartitions := v.status.GetCounts().GetPartitions() == uint64(partitions)
	if hasSamePartitions && len(v.violatedGoals()) > 0 {
		y.t.Fatalf("a rebalance left the problems %v", v.status.GetDataConditions())
	}
	y.seen[rebalanced]++
}
