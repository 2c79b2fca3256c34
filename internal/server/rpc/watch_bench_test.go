package rpc_test

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// openIdleWatches opens watches of keys that nobody writes. Their client keeps nothing in memory for them.
func openIdleWatches(s *testserver.Node, n int) {
	h := newHostile(s)
	h.check(h.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20}))
	h.check(h.framer.WriteWindowUpdate(0, 1<<30))

	for i := 1; i <= n; i++ {
		filter := &pb.WatchFilter{KeyPrefix: fmt.Sprintf("app/%d/idle/", i)}
		h.request(pb.Watch_Watch_FullMethodName, &pb.WatchRequest{Filter: filter, Snapshot: true, Grouped: true})
		if i%1000 != 0 && i != n {
			continue
		}
		s.Await(20*time.Second, "opening the watches", func() error {
			if open := s.Node.WatchStats().Subscriptions; open < i {
				return fmt.Errorf("%d of %d are open", open, i)
			}
			return nil
		})
	}
}

func startForWatches(b *testing.B) *testserver.Node {
	tune := func(c *testserver.Config) { c.RequestBytes = 1 << 31 }
	return testserver.Start(b, testserver.Options{Loopback: true, Tune: tune}).Nodes[0]
}

// BenchmarkPut_UnrelatedWatches measures the writes of 64 callers of the Go client while a node has watches of
// other keys.
func BenchmarkPut_UnrelatedWatches(b *testing.B) {
	for _, watches := range []int{0, 5000, 15_000} {
		b.Run(fmt.Sprint("watches=", watches), func(b *testing.B) {
			s := startForWatches(b)
			openIdleWatches(s, watches)
			dial := func(ctx context.Context, _ string) (net.Conn, error) { return s.Dial(ctx) }
			c := testkit.Must(client.New([]string{"127.0.0.1:1"}, client.WithDialer(dial)))(b)
			defer c.Close()

			keys := make(chan string)
			var callers sync.WaitGroup
			for range 64 {
				callers.Go(func() {
					for key := range keys {
						if _, err := c.Do(b.Context(), catalog.PutKV{Key: key, Value: make([]byte, 100)}); err != nil {
							b.Error(err)
						}
					}
				})
			}

			for i := 0; b.Loop(); i++ {
				keys <- fmt.Sprintf("app/%d/busy", i%20_000)
			}
			close(keys)
			callers.Wait()
		})
	}
}

// BenchmarkWatch_Memory reports what an idle watch costs a node.
func BenchmarkWatch_Memory(b *testing.B) {
	const watches = 15_000
	measure := func() (m runtime.MemStats, goroutines int) {
		for range 3 { // each cycle can halve a stack
			runtime.GC()
		}
		runtime.ReadMemStats(&m)
		return m, runtime.NumGoroutine()
	}

	for b.Loop() {
		s := startForWatches(b)
		before, goroutinesBefore := measure()
		openIdleWatches(s, watches)
		after, goroutines := measure()

		heap := (after.HeapAlloc - before.HeapAlloc) / watches
		stacks := (after.StackInuse - before.StackInuse) / watches
		if heap+stacks > rpc.WatchBytes {
			b.Errorf("a watch uses %d bytes, but is charged %d", heap+stacks, rpc.WatchBytes)
		}
		b.ReportMetric(float64(heap), "heap-B/watch")
		b.ReportMetric(float64(stacks), "stack-B/watch")
		b.ReportMetric(float64(goroutines-goroutinesBefore)/watches, "goroutines/watch")
	}
}
