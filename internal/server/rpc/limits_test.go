package rpc_test

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// raw is an already encoded message that is sent unchanged.
type raw []byte

type rawCodec struct{ rpc.Codec }

func (rawCodec) Marshal(v any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(v.(raw))}, nil
}

// Decoding a message that contains many small values must not allocate hundreds of times the
// message's size.
func TestLimits_DecodedSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		for name, tt := range map[string]struct {
			method string
			field  string // the encoding of one empty list element
			stream bool
		}{
			"commands":     {pb.Cluster_Commands_FullMethodName, "\x1a\x00", true},
			"reads":        {pb.Cluster_Reads_FullMethodName, "\x0a\x00", true},
			"transactions": {pb.KV_Txn_FullMethodName, "\x1a\x00", false},
		} {
			message := raw(bytes.Repeat([]byte(tt.field), 2_000_000))
			var err error
			took := testserver.Allocated(func() {
				if !tt.stream {
					err = s.Conn.Invoke(s.Ctx(), tt.method, message, &pb.WriteResponse{}, grpc.ForceCodecV2(rawCodec{}))
					return
				}
				bidirectional := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
				stream := testkit.Must(s.Conn.NewStream(s.Ctx(), bidirectional, tt.method, grpc.ForceCodecV2(rawCodec{})))(t)
				if err = stream.SendMsg(message); err == nil {
					err = stream.RecvMsg(&pb.CommandsResponse{})
				}
			})
			if api.CodeOf(api.ErrorFromStatus(status.Convert(err))) != catalog.ErrTooLarge {
				t.Errorf("%s: %v", name, err)
			}
			if took > 64<<20 {
				t.Errorf("%s: decoding 4 MB allocated %d MB, want at most 64", name, took>>20)
			}
		}
	})
}

// Headers are decoded before the call is authenticated, so their size must be limited.
func TestLimits_Headers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		ctx := metadata.AppendToOutgoingContext(s.Ctx(), "x-long", strings.Repeat("a", rpc.HeaderBytes))
		if _, err := s.Cluster.Status(ctx, &pb.StatusRequest{}); err == nil ||
			!strings.Contains(err.Error(), "header list size") {
			t.Errorf("a call with oversized headers returned %v, want a header size error", err)
		}
	})
}

// A connection that has all the watches that it may have still serves other calls.
func TestLimits_WatchesPerConnection(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		s := testserver.NewNode(t, func(c *testserver.Config) { c.RequestBytes = 4 << 30 })
		watch := func(ctx context.Context) error {
			_, err := testkit.Must(s.Watch.Watch(ctx, &pb.WatchRequest{}))(t).Recv()
			return err
		}

		first, closeFirst := context.WithCancel(t.Context())
		testkit.NoError(t, watch(first))
		for range rpc.MaxWatches - 1 {
			testkit.NoError(t, watch(t.Context()))
		}
		_ = wantCode(t, watch(s.Ctx()), catalog.ErrBusy)
		testkit.Must(s.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)

		closeFirst()
		synctest.Wait()
		testkit.NoError(t, watch(s.Ctx()))
	})
}

// A watch that the server closes during its snapshot must stop, and thereby release the old rows,
// although its stream stays blocked.
func TestLimits_WatchReleasesPinnedState(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		testkit.Must(s.Cluster.SetLimits(s.Ctx(), &pb.SetLimitsRequest{Limits: &pb.Limits{Bytes: 16 << 20}}))(t)
		unread := pb.NewWatchClient(s.DialFixed())
		for range 4 {
			s.Fill(70) // 7 MB
			testkit.Must(unread.Watch(t.Context(), &pb.WatchRequest{Snapshot: true}))(t)
			time.Sleep(2 * rpc.PollInterval)
		}
		if n := len(s.Srv.API.Calls()); n == 0 || n > 3 {
			t.Errorf("%d watches are running, want 1 to 3, because the oldest of 4 must stop", n)
		}
	})
}
