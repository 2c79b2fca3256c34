package raftnode

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// BenchmarkSubmit puts keys on the leader of a three-node, in-process cluster that uses TCP and
// real disks. It reports puts per second and the combined CPU time of all nodes per put.
func BenchmarkSubmit(b *testing.B) {
	for _, callers := range []int{1, 32, 256} {
		b.Run(fmt.Sprint(callers, "-callers"), func(b *testing.B) {
			l, _ := benchNodes(b)
			value := make([]byte, 64)
			var next atomic.Int64
			var wg sync.WaitGroup
			used := cpuTime(b)
			b.ResetTimer()
			for range callers {
				wg.Go(func() {
					for i := next.Add(1); i <= int64(b.N); i = next.Add(1) {
						put := catalog.PutKV{Key: fmt.Sprint("k", i%10_000), Value: value}
						if _, err := l.Submit(b.Context(), state.Envelope{}, put); err != nil {
							b.Errorf("put %d: %v", i, err)
							return
						}
					}
				})
			}

			wg.Wait()
			b.StopTimer()
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "puts/s")
			b.ReportMetric(float64((cpuTime(b)-used).Nanoseconds())/1000/float64(b.N), "cpu-us/put")
		})
	}
}

// BenchmarkRead performs linearizable reads on the leader and on a follower of the same kind of
// cluster. It reports reads per second and the combined CPU time of all nodes per read.
func BenchmarkRead(b *testing.B) {
	for _, callers := range []int{1, 32} {
		for _, at := range []string{"leader", "follower"} {
			b.Run(fmt.Sprint(at, "/", callers, "-callers"), func(b *testing.B) {
				n, follower := benchNodes(b)
				if at == "follower" {
					n = follower
				}

				var left atomic.Int64
				left.Store(int64(b.N))
				var wg sync.WaitGroup
				used := cpuTime(b)
				b.ResetTimer()
				for range callers {
					wg.Go(func() {
						for left.Add(-1) >= 0 {
							if _, err := n.Read(b.Context(), Linearizable); err != nil {
								b.Errorf("read: %v", err)
								return
							}
						}
					})
				}

				wg.Wait()
				b.StopTimer()
				b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "reads/s")
				b.ReportMetric(float64((cpuTime(b)-used).Nanoseconds())/1000/float64(b.N), "cpu-us/read")
			})
		}
	}
}

// benchNodes opens three nodes and returns the leader and a follower.
func benchNodes(b *testing.B) (leader, follower *Node) {
	b.Helper()
	peers := map[string]string{}
	listeners := map[string]net.Listener{}
	for i := range 3 {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		id := fmt.Sprint("n", i)
		peers[id] = ln.Addr().String()
		listeners[id] = ln
	}

	dir := b.TempDir()
	nodes := make(chan *Node, len(peers))
	for id, ln := range listeners {
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
			defer cancel()
			n, err := Open(ctx, Config{ID: id, Dir: filepath.Join(dir, id), RaftListener: ln, InitialCluster: peers})
			if err != nil {
				b.Errorf("open %s: %v", id, err)
			}
			nodes <- n
		}()
	}

	var all []*Node
	for range peers {
		if n := <-nodes; n != nil {
			all = append(all, n)
			b.Cleanup(func() { _ = n.Close() })
		}
	}

	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		for i, n := range all {
			if _, err := n.Submit(b.Context(), state.Envelope{}, catalog.PutKV{Key: "first"}); err == nil &&
				n.Status().Role == "leader" {
				return n, all[(i+1)%len(all)]
			} else if err != nil && !errors.Is(err, ErrNotLeader) && !errors.Is(err, ErrUnavailable) {
				b.Logf("first put at %s: %v", n.cfg.ID, err)
			}
		}
	}

	b.Fatal("no leader within 20 s")
	return nil, nil
}

// cpuTime returns the CPU time that this process has used.
func cpuTime(b *testing.B) time.Duration {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
