package rpc

import (
	"bytes"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/http2frame"
)

// recordingConn keeps what is written to it.
type recordingConn struct {
	net.Conn
	mu      sync.Mutex
	written []byte
}

func (c *recordingConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.written = append(c.written, p...)
	return len(p), nil
}

func (*recordingConn) Close() error { return nil }

// take returns what was written since the last call.
func (c *recordingConn) take() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	written := c.written
	c.written = nil
	return written
}

// heartbeatTest is a connection whose stream 1 has received one request.
type heartbeatTest struct {
	t      *testing.T
	server *Server
	peer   *recordingConn
	conn   *meteredConn
	call   *Call
}

func newHeartbeatTest(t *testing.T, method string, info grpc.MethodInfo) *heartbeatTest {
	h := &heartbeatTest{t: t, server: &Server{}, peer: &recordingConn{}, call: &Call{info: info}}
	h.server.waiting.set = map[*meteredConn]struct{}{}
	h.conn = newMeteredConn(h.peer, nil, nil)
	h.conn.waiting = &h.server.waiting
	h.write(frame(http2.FrameSettings, 0))

	h.call.Method = method
	h.conn.calls[1] = h.call
	h.call.unanswered.Add(1)
	h.conn.recordRequest()
	return h
}

func frame(kind http2.FrameType, stream uint32) []byte {
	var b bytes.Buffer
	_ = http2.NewFramer(&b, nil).WriteRawFrame(kind, 0, stream, nil) // a buffer never fails
	return b.Bytes()
}

// write writes as gRPC does.
func (h *heartbeatTest) write(p []byte) {
	if _, err := h.conn.Write(p); err != nil {
		h.t.Fatal(err)
	}
	h.peer.take()
}

// respond sends one message on the stream.
func (h *heartbeatTest) respond() {
	h.call.recordMessageSent()
	h.write(frame(http2.FrameHeaders, 1))
}

// wantHeartbeats polls seven times, and checks which of the polls have sent a heartbeat.
func (h *heartbeatTest) wantHeartbeats(want ...int) {
	h.t.Helper()
	var got []int
	for poll := 1; poll <= 7; poll++ {
		h.server.sendHeartbeats(false)
		synctest.Wait()

		written := h.peer.take()
		if len(written) == 0 {
			continue
		}
		if header := http2frame.ParseHeader(written); header != (http2frame.Header{Type: http2frame.Heartbeat}) {
			h.t.Errorf("poll %d wrote %+v, want a heartbeat", poll, header)
		}
		got = append(got, poll)
	}

	if !slices.Equal(got, want) {
		h.t.Errorf("heartbeats at polls %v, want %v", got, want)
	}
}

func (h *heartbeatTest) wantIdle() {
	h.t.Helper()
	h.wantHeartbeats()
	if n := len(h.server.waiting.all()); n != 0 {
		h.t.Errorf("%d connections are polled, want none", n)
	}
}

var (
	serverStream = grpc.MethodInfo{IsServerStream: true}
	bidiStream   = grpc.MethodInfo{IsServerStream: true, IsClientStream: true}
)

func TestHeartbeat_RepeatsUntilResponse(t *testing.T) {
	for method, info := range map[string]grpc.MethodInfo{
		pb.Cluster_Commands_FullMethodName: bidiStream,
		pb.Watch_Watch_FullMethodName:      serverStream,
	} {
		synctest.Test(t, func(t *testing.T) {
			h := newHeartbeatTest(t, method, info)
			h.wantHeartbeats(3, 6)
			h.respond()
			h.wantIdle()
		})
	}
}

func TestHeartbeat_ContinuesUntilListEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHeartbeatTest(t, pb.KV_List_FullMethodName, serverStream)
		h.respond()
		h.wantHeartbeats(4, 7) // the first poll sees the response
	})
}

// The client still expects a sign of life.
func TestHeartbeat_FollowsAbandonedRequestOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHeartbeatTest(t, pb.KV_Get_FullMethodName, grpc.MethodInfo{})
		delete(h.conn.calls, 1)
		h.wantHeartbeats(3)
		h.wantIdle()
	})
}

func TestHeartbeat_NeverSplitsFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHeartbeatTest(t, pb.KV_Get_FullMethodName, grpc.MethodInfo{})
		other := frame(http2.FrameSettings, 0)

		h.write(other[:4])
		h.wantHeartbeats()
		h.write(other[4:])
		h.wantHeartbeats(1, 4, 7)
	})
}

func TestHeartbeat_ForgetsClosedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHeartbeatTest(t, pb.KV_Get_FullMethodName, grpc.MethodInfo{})
		delete(h.conn.calls, 1)
		if err := h.conn.Close(); err != nil {
			t.Fatal(err)
		}
		h.wantIdle()
	})
}

// Heartbeats were window updates, which Envoy took for a flood after 39 s.
func TestHeartbeat_StaysWithinEnvoysLimit(t *testing.T) {
	const streams, dataFrames, polls = 1, 1, 7200
	const maxUpdates = 5 + 2*(streams+10*dataFrames)

	synctest.Test(t, func(t *testing.T) {
		h := newHeartbeatTest(t, pb.KV_Get_FullMethodName, grpc.MethodInfo{})
		for range polls {
			h.server.sendHeartbeats(false)
			synctest.Wait()
		}

		var scanner http2frame.Scanner
		updates := 1 // that of extendWindow
		signsOfLife := 0
		for header := range scanner.Scan(h.peer.take()) {
			if header.Type == http2.FrameWindowUpdate {
				updates++
			}
			if !header.IsData() { // the rule of the released clients
				signsOfLife++
			}
		}

		if updates > maxUpdates || signsOfLife != polls/heartbeatPolls {
			t.Errorf("got %d window updates and %d signs of life, want at most %d and %d",
				updates, signsOfLife, maxUpdates, polls/heartbeatPolls)
		}
	})
}

// The input may contain a request, whose client would otherwise take the node for dead.
func TestHeartbeat_WhileInputWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHeartbeatTest(t, pb.Cluster_Commands_FullMethodName, bidiStream)
		h.respond()
		h.wantIdle()

		start := make(chan struct{})
		go h.conn.heartbeatWhile(func() { <-start })
		synctest.Wait()
		h.wantHeartbeats(3, 6)

		close(start)
		synctest.Wait()
		h.wantIdle()
	})
}

func TestHeartbeat_StarvedNodeTakesBreaks(t *testing.T) {
	const polls = 20
	for name, tt := range map[string]struct {
		method                 string
		others                 int
		wantHeartbeats, breaks int
	}{
		"large fleet":   {pb.Cluster_Commands_FullMethodName, affordableHeartbeats, 2, 2},
		"small fleet":   {pb.Cluster_Commands_FullMethodName, affordableHeartbeats - 1, polls / heartbeatPolls, 0},
		"tablet server": {pb.Placement_Feed_FullMethodName, affordableHeartbeats, polls / heartbeatPolls, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := newHeartbeatTest(t, tt.method, bidiStream)
			h.call.conn = h.conn
			h.call.recordAuthorized()
			for range tt.others {
				other := newHeartbeatTest(t, pb.Cluster_Commands_FullMethodName, bidiStream)
				h.server.waiting.set[other.conn] = struct{}{}
			}

			heartbeats, breaks := 0, 0
			for range polls {
				time.Sleep(pollInterval)
				h.server.sendHeartbeats(true)
				synctest.Wait()
				if written := h.peer.take(); len(written) > 0 {
					heartbeats++
					if http2frame.ParseHeader(written).AnnouncesBreak() {
						breaks++
					}
				}
			}

			if heartbeats != tt.wantHeartbeats || breaks != tt.breaks {
				t.Errorf("%s: %d heartbeats and %d breaks, want %d and %d", name, heartbeats, breaks, tt.wantHeartbeats, tt.breaks)
			}
		})
	}
}
