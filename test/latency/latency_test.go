// Package latency measures how long writes wait, in virtual time. The disks and the network have fixed
// delays and CPU time is free, so any latency above the floor is time that a write spent in a queue.
// Run it with -v to print the mean and the 99th percentile of each load.
package latency

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
)

const (
	syncTime = 2 * time.Millisecond
	// maxMean limits the mean latency, as a multiple of the floor.
	maxMean = 1.6
	// Each measurement lasts for this many times the floor. Writes that start during the warm-up are
	// not counted.
	warmUp, measured = 4, 16
	maxCallers       = 256
)

// slowDisk delays every append by syncTime.
var slowDisk = testdisk.AfterWrite(func(op raftlog.Op) {
	if op == raftlog.OpAppend {
		time.Sleep(syncTime)
	}
})

// startCluster starts three nodes. All hosts, including the host "client", are one round trip apart.
func startCluster(t *testing.T, roundTrip time.Duration) *testcluster.Cluster {
	c := testcluster.New(t, testcluster.Options{Size: 3, Faults: slowDisk}, func(cfg *stave.Config) {
		cfg.ZooKeeper.Addr = cfg.ID + ":2181"
	})
	for _, id := range c.IDs() {
		for _, other := range append(c.IDs(), "client") {
			c.Network.Delay(id, other, roundTrip/2)
			c.Network.Delay(other, id, roundTrip/2)
		}
	}

	c.StartNodes(c.IDs()...)
	c.WaitReady()
	return c
}

// A writer performs one write. Only one goroutine uses it at a time.
type writer func() error

// grpcWriters returns maxCallers writers that share the given number of clients.
func grpcWriters(t *testing.T, host *memnet.Host, node string, clients int) (out []writer) {
	addr := node + ":7401"
	dial := func(ctx context.Context, to string) (net.Conn, error) {
		if to != addr { // otherwise, the client would move to the leader
			return nil, syscall.ECONNREFUSED
		}
		return host.Dial(ctx, to)
	}

	var all []*client.Client
	for range clients {
		c, err := client.New([]string{addr}, client.WithDialer(dial))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		all = append(all, c)
	}

	for i := range maxCallers {
		out = append(out, func() error {
			_, err := all[i%clients].Put(t.Context(), fmt.Sprint("key", i), []byte("value"))
			return err
		})
	}
	return out
}

// zooKeeperWriters returns maxCallers writers that each have a session.
func zooKeeperWriters(t *testing.T, host *memnet.Host, node string) (out []writer) {
	for range maxCallers {
		conn, err := host.Dial(t.Context(), node+":2181")
		if err != nil {
			t.Fatal(err)
		}

		c, err := testzk.Connect(conn, testzk.Session{Timeout: 40 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.Close)

		out = append(out, func() error {
			f, err := c.Do(testzk.SetData("/", []byte("value"), testzk.Any))
			if err == nil && f.Code != 0 {
				err = fmt.Errorf("setData: error %d", f.Code)
			}
			return err
		})
	}
	return out
}

// run collects the latencies of one load.
type run struct {
	t          *testing.T
	floor      time.Duration
	from, end  time.Time
	goroutines sync.WaitGroup
	mu         sync.Mutex
	latencies  []time.Duration
}

func newRun(t *testing.T, floor time.Duration) *run {
	time.Sleep(10 * floor) // let the previous load drain
	from := time.Now().Add(warmUp * floor)
	return &run{t: t, floor: floor, from: from, end: from.Add(measured * floor)}
}

// time performs a write, and reports whether it succeeded.
func (r *run) time(write writer) bool {
	start := time.Now()
	err := write()
	if err != nil {
		r.t.Error(err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !start.Before(r.from) {
		r.latencies = append(r.latencies, time.Since(start))
	}
	return err == nil
}

// closedLoop runs callers that each start a write as soon as their previous write has completed. Their
// first writes are spread over one floor, so that they do not start in step.
func (r *run) closedLoop(writers []writer) {
	for i, write := range writers {
		r.goroutines.Go(func() {
			time.Sleep(r.floor * time.Duration(i) / time.Duration(len(writers)))
			for time.Now().Before(r.end) {
				if !r.time(write) {
					return
				}
			}
		})
	}
}

// openLoop starts writes at Poisson-distributed times, on average perFloor of them in each floor.
func (r *run) openLoop(writers []writer, perFloor float64) {
	r.end = r.from.Add(max(r.end.Sub(r.from), time.Duration(300/perFloor)*r.floor)) // 300 samples or more
	random := rand.New(rand.NewPCG(1, 2))
	idle := make(chan writer, len(writers))
	for _, write := range writers {
		idle <- write
	}

	for time.Now().Before(r.end) {
		time.Sleep(time.Duration(random.ExpFloat64() * float64(r.floor) / perFloor))
		if len(idle) == 0 {
			r.t.Errorf("all %d writers are busy", len(writers))
			return
		}
		write := <-idle
		r.goroutines.Go(func() {
			r.time(write)
			idle <- write
		})
	}
}

// result checks the mean latency, and returns the mean and the 99th percentile as a table cell.
func (r *run) result(load string) string {
	r.goroutines.Wait()
	if len(r.latencies) == 0 {
		r.t.Fatalf("%s: no write started after the warm-up", load)
	}

	slices.Sort(r.latencies)
	var sum time.Duration
	for _, d := range r.latencies {
		sum += d
	}

	n := len(r.latencies)
	floor := float64(r.floor)
	mean := float64(sum) / float64(n) / floor
	if r.latencies[0] < r.floor {
		r.t.Errorf("%s: a write took %s, which is less than the floor of %s", load, r.latencies[0], r.floor)
	}
	if mean > maxMean {
		r.t.Errorf("%s: the mean latency is %.2f times the floor, want at most %.1f", load, mean, maxMean)
	}
	return fmt.Sprintf(" %.2f / %.2f |", mean, float64(r.latencies[n*99/100])/floor)
}

// measure runs every load, and returns a table row.
func measure(t *testing.T, writers []writer, floor time.Duration) (row string) {
	r := newRun(t, floor)
	for _, write := range writers { // connect and register
		r.goroutines.Go(func() { r.time(write) })
	}

	r.goroutines.Wait()
	for _, callers := range []int{1, 4, 16, 64, maxCallers} {
		r = newRun(t, floor)
		r.closedLoop(writers[:callers])
		row += r.result(fmt.Sprint(callers, " callers"))
	}

	for _, perFloor := range []float64{1, 32} {
		r = newRun(t, floor)
		r.openLoop(writers, perFloor)
		row += r.result(fmt.Sprint(perFloor, " arrivals per floor"))
	}
	return row
}

// The floor of a write is one sync and two round trips: from the client to the leader, and from the
// leader to a follower. A write through a follower needs a third round trip.
func TestWriteLatency_StaysNearTheFloor(t *testing.T) {
	table := "\n| Round trip | Through | Clients | 1 caller | 4 | 16 | 64 | 256 | Open loop, 1 per floor | 32 per floor |"
	for _, roundTrip := range []time.Duration{time.Millisecond, 30 * time.Millisecond} {
		for _, through := range []string{"leader", "follower"} {
			for _, clients := range []string{"one gRPC client", "16 gRPC clients", "ZooKeeper sessions"} {
				t.Run(fmt.Sprint(roundTrip, "/", through, "/", clients), func(t *testing.T) {
					if roundTrip > time.Millisecond || through != "leader" || clients != "one gRPC client" {
						testkit.Slow(t)
					}

					synctest.Test(t, func(t *testing.T) {
						c := startCluster(t, roundTrip)
						node := c.Leader()
						follower := c.Followers()[0]
						floor := syncTime + 2*roundTrip
						if through == "follower" {
							node = follower
							floor += roundTrip
						}

						var writers []writer
						host := c.Network.Host("client")
						switch clients {
						case "one gRPC client":
							writers = grpcWriters(t, host, node, 1)
						case "16 gRPC clients":
							writers = grpcWriters(t, host, node, 16)
						default:
							writers = zooKeeperWriters(t, host, node)
						}
						table += fmt.Sprintf("\n| %s | %s | %s |%s", roundTrip, through, clients, measure(t, writers, floor))
					})
				})
			}
		}
	}
	t.Log(table)
}
