package machines

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

const rowBytes = 8 << 10

func startUnpartitioned(t *testing.T) *cluster {
	c := &cluster{t: t, lacksPartitions: true}
	c.Cluster = stavetest.NewEmbeddedCluster(t, 3, c.program)
	c.createTable(3)
	c.eventually("the machines serve rows", func() bool { return c.put(c.within(ttl), 8) == nil })
	return c
}

// put writes rows through n1.
func (c *cluster) put(ctx context.Context, rows int) error {
	peers := tabletserver.NewClient(c.Dial)
	defer peers.Close()

	for key := range rows {
		if _, err := peers.Call(ctx, "n1:80", fmt.Sprint("/rows/p/", key), make([]byte, rowBytes)); err != nil {
			return err
		}
	}
	return nil
}

// restartBehind restarts n3 with rows to fetch over a narrow link.
func (c *cluster) restartBehind(rows, bitsPerSecond int) *narrowLink {
	c.Stop("n3")
	c.check(c.put(c.within(time.Minute), rows))

	link := &narrowLink{bitsPerSecond: bitsPerSecond}
	c.downlinks.Store("n3", link)
	c.Restart("n3")
	return link
}

func (c *cluster) counts() *pb.StateCounts {
	return testkit.Must(
		pb.NewClusterClient(c.Server("n1").Client()).Status(c.t.Context(), &pb.StatusRequest{}),
	)(
		c.t,
	).GetCounts()
}

// After each response that arrived in time, the follower requested one that was too large for the link, and discarded it.
func TestCatchUp_FetchesEachByteOnce(t *testing.T) {
	testkit.Slow(t)
	const rows = 1024
	for _, bitsPerSecond := range []int{2e6, 4e6, 10e6} {
		t.Run(fmt.Sprint(bitsPerSecond), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startUnpartitioned(t)
				link := c.restartBehind(rows, bitsPerSecond)
				needed := link.timeOf(rows * rowBytes)
				start := time.Now()
				for c.counts().GetUnderReplicatedBuckets() > 0 {
					if time.Since(start) > needed*5/4+ttl {
						t.Fatalf("the follower is still behind after %s, but its rows need only %s", time.Since(start), needed)
					}
					time.Sleep(200 * time.Millisecond)
				}
			})
		})
	}
}
