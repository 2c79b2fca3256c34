package rpc_test

import (
	"bytes"
	"strings"
	"testing"
	"testing/synctest"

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
