package zookeeper_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

func response(xid int, code int32) string { return fmt.Sprintf("response %d code %d", xid, code) }

// As in ZooKeeper, a ping waits for its turn, and a write's events come directly before its response. The pipeline
// is longer than the connection's queue, and takes several renewals of the session.
func TestFrames_PipelineKeepsOrder(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		follower := c.Followers()[0]
		c.network.Delay(c.Leader(), follower, 100*time.Millisecond)

		requests := []zk.Request{zk.AddWatch("/", true)}
		want := []string{response(1, 0)}
		for i, path := range paths("/", 1000) {
			if i%50 == 0 {
				requests = append(requests, zk.Ping())
				want = append(want, "ping")
			}
			requests = append(requests, create(path), create(path))
			want = append(want, fmt.Sprintf("event %d %s", zk.Created, path),
				response(len(requests)-1, 0), response(len(requests), zk.NodeExists))
		}

		got := testkit.Must(zk.Transcript(c.dial(follower), timeout, 0, requests...))(c.t)
		equal(c.t, "frames", got, want)
	})
}

// Pings overtake a late request, from the queue and from the socket, and get no second response in their turn.
func TestFrames_PingsOvertakeLateRequest(t *testing.T) {
	for name, late := range map[string]zk.Request{
		"unread request":   zk.SetData("/large", make([]byte, 8<<10), zk.Any),
		"unbuilt response": zk.MultiRead(repeat(15, zk.GetData("/large", false))...),
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, 1, func(c *cluster) {
				c.connect("n1").must(zk.Create("/large", make([]byte, 1<<20), zk.Persistent))
				c.exhaustMemory(timeout / 2)

				requests := []zk.Request{late}
				want := append(slices.Repeat([]string{"ping"}, 300), response(1, 0))
				for range 300 {
					requests = append(requests, zk.Ping(), zk.Exists("/", false))
					want = append(want, response(len(requests), 0))
				}

				got := testkit.Must(zk.Transcript(c.dial("n1"), 2*timeout, 0, requests...))(c.t)
				equal(c.t, "frames", got, want)
			}, smallMemory)
		})
	}
}

// Pings do not keep a connection without any progress open forever, but its session outlives it.
func TestOverload_EndlessDelayClosesConnection(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		z.must(zk.Create("/lock", nil, zk.Ephemeral))
		c.exhaustMemory(time.Hour)

		start := time.Now()
		z.send(zk.SetData("/lock", make([]byte, 8<<10), zk.Any))
		<-z.Lost()
		equal(c.t, "delay", time.Since(start).Round(timeout), time.Minute)
		c.attach(c.dial("n1"), z.Session).must(zk.Delete("/lock", 0))
	}, smallMemory)
}
