package rpc_test

import (
	"bytes"
	"encoding/binary"
	"runtime"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// The tests in this file check what meteredConn assumes about gRPC. They measure the whole process,
// so they do not run in parallel with other tests.

// A client keeps sending on calls that were rejected but cannot be closed, because it does not read
// their responses. gRPC must drop those frames, keep the connection, and return the frames' credit.
func TestConn_DiscardsFramesOfRejectedCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const calls, frames = 10, 200
		s := testserver.NewNode(t, smallBudget)
		s.Put("k")
		read := testkit.Must(proto.Marshal(&pb.ReadsRequest{
			Reads: []*pb.Read{{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}}},
		}))(t)

		h := newHostile(s)
		filler := bytes.Repeat([]byte{0xff}, rpc.MaxFrameBytes)
		synctest.Wait()
		before := liveMemory()
		credit := h.credit.Load()
		for range calls {
			h.call(pb.Cluster_Reads_FullMethodName, len(read), append(read, 0)) // the next prefix has started
			synctest.Wait()
			for range frames { // the first frame announces a message of 4 GiB
				h.check(h.framer.WriteData(h.next-2, false, filler))
			}
		}

		synctest.Wait()
		const sent = calls * frames * rpc.MaxFrameBytes
		if grown := liveMemory() - before; grown > sent/10 {
			t.Errorf("memory grew by %d bytes after rejected calls sent %d, want their frames to be dropped", grown, sent)
		}
		if got := h.credit.Load() - credit; got < sent*9/10 {
			t.Errorf("the server returned credit for %d of %d bytes, want nearly all", got, sent)
		}

		h.request(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: "after"})
		s.Await(rpc.SharedWait, "a write on the same connection", func() error {
			_, err := s.KV.Get(s.Ctx(), &pb.GetRequest{Key: "after"})
			return err
		})
	})
}

// A distant client needs a large window. A client on a slow link needs frequent credit, which shows that its
// request is arriving. gRPC alone returns credit only after a quarter of the window.
func TestConn_GrantsLargeWindowAndCreditsEachFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const initialWindow = 65_535 // RFC 9113, section 6.9.2
		h := newHostile(testserver.NewNode(t, smallBudget))
		synctest.Wait()
		if got, want := initialWindow+h.credit.Load(), int64(rpc.ConnWindow.Get()); got != want {
			t.Errorf("the connection's window is %d bytes, want %d", got, want)
		}

		h.call(pb.KV_Put_FullMethodName, 1_000_000, nil)
		for i := range 8 {
			before := h.credit.Load()
			h.check(h.framer.WriteData(1, false, make([]byte, rpc.MaxFrameBytes)))
			synctest.Wait()
			if got := h.credit.Load() - before; got < rpc.MaxFrameBytes {
				t.Errorf("frame %d returned %d bytes of credit, want at least %d", i, got, rpc.MaxFrameBytes)
			}
		}
	})
}

// However a client divides its messages into frames, the call is charged for what gRPC buffers. The
// sizes are just above the powers of two that a buffer pool would round up from.
func TestConn_ChargesForBufferedFrames(t *testing.T) {
	testkit.Slow(t)
	for name, tt := range map[string]struct{ frames, frameBytes, messageBytes, padding int }{
		"one message in small frames": {2000, 1025, 4_000_000, 0},
		"one message in large frames": {800, 4097, 4_000_000, 0},
		"one padded message":          {10_000, 60, 4_000_000, 255},
		"tiny messages":               {30_000, 60, 60, 0},
		"small messages":              {2000, 1025, 1025, 0},
		"large messages":              {800, 4097, 4097, 0},
		"padded messages":             {10_000, 60, 60, 255},
		"split prefixes":              {30_000, 1, 5, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := testserver.NewNode(t, func(c *testserver.Config) { c.RequestBytes = 64 << 20 })
				message := make([]byte, tt.messageBytes)
				binary.BigEndian.PutUint32(message[1:], uint32(len(message)-5))
				data := bytes.Repeat(message, 1+tt.frames*tt.frameBytes/len(message))
				var padding []byte
				if tt.padding > 0 {
					padding = make([]byte, tt.padding)
				}

				h := newHostile(s)
				budget := s.Srv.API.Limits().Memory
				// A unary handler reads nothing until the client has finished sending.
				h.call(pb.KV_Put_FullMethodName, 1, nil)
				h.check(h.framer.WriteData(1, false, []byte{0}))
				synctest.Wait()
				before := liveMemory()
				used := budget.Used()
				for i := range tt.frames {
					h.check(h.framer.WriteDataPadded(1, false, data[i*tt.frameBytes:][:tt.frameBytes], padding))
				}

				synctest.Wait()
				// Go's allocator rounds sizes up by as much as a fifth.
				grown := liveMemory() - before
				charged := budget.Used() - used
				if grown > charged*5/4 || charged < int64(tt.frames*tt.frameBytes) {
					t.Errorf("memory grew by %d bytes, but the call was charged %d", grown, charged)
				}
				runtime.KeepAlive(data)
			})
		})
	}
}
