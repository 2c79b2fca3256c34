package raftnet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/memnet"
)

// report reports the median and 99th percentile latency of all calls.
func report(b *testing.B, took [][]time.Duration) {
	all := slices.Concat(took...)
	slices.Sort(all)
	b.ReportMetric(float64(all[len(all)/2].Microseconds()), "p50-us")
	b.ReportMetric(float64(all[len(all)*99/100].Microseconds()), "p99-us")
}

// pair returns a network with two nodes, and both ends of a connection from b to a.
func pair(t *testing.T, change func(node string) func(*MuxConfig)) (n *memnet.Network, dialed, accepted *conn) {
	t.Helper()
	n = memnet.New()
	a := newMux(t, n, "a", change("a"))
	b := newMux(t, n, "b", change("b"))
	addHandlers(t, a)
	if _, err := b.Call(t.Context(), dirOf("a"), methodEcho, nil); err != nil {
		t.Fatal(err)
	}
	all := func(*conn) bool { return true }
	return n, b.connsOf(all)[0], a.connsOf(all)[0]
}

// Pings keep an idle connection open. If nothing arrives for five seconds, not even a ping, both
// sides close the connection. This also applies in the middle of a frame.
func TestConn_Silence(t *testing.T) {
	for _, secure := range []bool{false, true} {
		for name, through := range map[string]int64{"between frames": 0, "inside a frame": 10} {
			t.Run(fmt.Sprintf("%s/TLS=%t", name, secure), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					change := func(string) func(*MuxConfig) { return nil }
					if secure {
						ca := issuer(t)
						change = func(node string) func(*MuxConfig) { return withTLS(t, ca, node) }
					}

					n, d, s := pair(t, change)
					time.Sleep(time.Hour)
					if d.ctx.Err() != nil || s.ctx.Err() != nil {
						t.Fatalf("an idle connection was closed: %v, %v", context.Cause(d.ctx), context.Cause(s.ctx))
					}
					if through > 0 {
						n.DropAfter("a", "b", through)
						n.DropAfter("b", "a", through)
					} else {
						n.CutBoth("a", "b")
					}

					start := time.Now()
					for _, c := range []*conn{d, s} {
						<-c.ctx.Done()
						if err := context.Cause(c.ctx); !errors.Is(err, errStalled) || time.Since(start) > stallAfter+pingInterval {
							t.Errorf("unexpected error or timing: got %v after %v", err, time.Since(start))
						}
					}
				})
			})
		}
	}
}

// A call does not time out while its bytes keep arriving, even if they are all part of a single TLS
// record.
func TestConn_SlowTransferIsNotAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := issuer(t)
		n, dialed, _ := pair(t, func(node string) func(*MuxConfig) { return withTLS(t, ca, node) })
		n.Throttle("a", "b", 20_000)
		n.Throttle("b", "a", 20_000)
		start := time.Now()
		if _, err := dialed.mux.Call(t.Context(), dirOf("a"), methodEcho, make([]byte, 500_000)); err != nil ||
			time.Since(start) < 400*time.Second {
			t.Errorf("Call() = %v after %s, want success after at least 400s", err, time.Since(start))
		}
	})
}

// If the sender of a snapshot goes silent, the transfer fails on both sides after five seconds,
// which unblocks the receiver's main goroutine.
func TestTransport_Snapshot_Stall(t *testing.T) {
	for name, through := range map[string]int64{"after the header": 700, "in the body": 300 << 10} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				free := make(chan time.Time, 1)
				c := newCluster(t, 1, clusterOptions{})
				receiver := c.leader().raft
				l := c.sender("l")
				servers := raft.Configuration{Servers: []raft.Server{{ID: idOf("n1"), Address: "n1"}}}
				const size = 64 << 20
				req := &raft.InstallSnapshotRequest{
					RPCHeader: from("l"), SnapshotVersion: 1, Term: 99, LastLogIndex: 900, LastLogTerm: 9,
					Configuration: raft.EncodeConfiguration(servers), ConfigurationIndex: 1, Size: size,
				}

				start := time.Now()
				c.net.DropAfter("l", "n1", through)
				time.AfterFunc(time.Second, func() {
					_ = receiver.VerifyLeader().Error() // requires a response from the main goroutine
					free <- time.Now()
				})

				err := l.InstallSnapshot(idOf("n1"), "", req, &raft.InstallSnapshotResponse{}, io.LimitReader(zeros{}, size))
				if err == nil || time.Since(start) > stallAfter+2*pingInterval {
					t.Errorf("InstallSnapshot() = %v after %v, want an error within the stall timeout", err, time.Since(start))
				}
				if d := (<-free).Sub(start); d > stallAfter+time.Second {
					t.Errorf("receiver was unblocked after %v, want it unblocked within the stall timeout", d)
				}
				if last := receiver.Stats()["last_snapshot_index"]; last != "0" {
					t.Errorf("a partial snapshot was installed (last index %s)", last)
				}

				c.net.HealAll()
				_ = l.Close()
				c.close()
			})
		})
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

// A frame that stops arriving partway closes the connection after five seconds, on both the serving
// side and the calling side.
func TestPeers_Stall(t *testing.T) {
	for _, side := range []string{"request", "response"} {
		t.Run(side, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New()
				a := addHandlers(t, newMux(t, n, "a", nil))
				b := addHandlers(t, newMux(t, n, "b", nil))
				defer b.Close()
				defer a.Close()

				if _, err := a.Call(t.Context(), dirOf("b"), methodEcho, nil); err != nil {
					t.Fatal(err)
				}
				if side == "request" {
					n.DropAfter("a", "b", 40)
				} else {
					n.DropAfter("b", "a", 40)
				}

				start := time.Now()
				_, err := a.Call(t.Context(), dirOf("b"), methodEcho, make([]byte, 1000))
				wantPeerError(t, err, true, nil)
				if d := time.Since(start); d < stallAfter || d > stallAfter+2*pingInterval {
					t.Errorf("unexpected error or timing: got %v after %v", err, d)
				}

				time.Sleep(2 * stallAfter)
				if open := len(b.connsOf(func(c *conn) bool { return c.accepted })); open != 0 {
					t.Errorf("the serving side still has %d connections", open)
				}
				n.HealAll()
			})
		})
	}
}

// A message that exceeds the size limit closes its connection before its payload is read.
func TestConn_LimitsMessageSize(t *testing.T) {
	f := frame{typ: frameRequest, payload: make([]byte, maxMessage+1)}
	if _, err := readFrame(bytes.NewReader(appendFrameHead(nil, &f)), maxMessage); !errors.As(err, new(*RejectedError)) {
		t.Errorf("readFrame() = %v, want a *RejectedError", err)
	}
}
