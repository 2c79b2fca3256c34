package rpc

import (
	"bytes"
	"math"
	"slices"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/server"
)

func TestCoalesce(t *testing.T) {
	var outputs []watchOutput
	var want, got []*pb.WatchOutput
	full := coalescedBytes.Get()
	for i, size := range []int{1, 200, smallResponse, smallResponse + 1, 5, full, 7, 3 * full, 9} {
		body := bytes.Repeat([]byte{byte(i)}, size)
		id := uint64(math.MaxUint64) >> (7 * i)
		outputs = append(outputs, watchOutput{
			id: id, body: server.Frame{mem.SliceBuffer(body[:size/2]), mem.SliceBuffer(body[size/2:])}, exhausted: i%2 == 0,
		})
		want = append(want, &pb.WatchOutput{Id: id, Response: body, Exhausted: i%2 == 0})
	}

	var counts []int
	for len(outputs) > 0 {
		message, n := coalesce(outputs)
		r := &pb.WatchesResponse{}
		if err := proto.Unmarshal(mem.BufferSlice(message).Materialize(), r); err != nil {
			t.Fatal(err)
		}
		got = append(got, r.GetOutputs()...)
		counts = append(counts, n)
		outputs = outputs[n:]
	}

	if !slices.EqualFunc(got, want, func(a, b *pb.WatchOutput) bool { return proto.Equal(a, b) }) {
		t.Error("the decoded outputs differ from the queued outputs")
	}
	if !slices.Equal(counts, []int{6, 2, 1}) {
		t.Errorf("outputs per message = %v, want [6 2 1]", counts)
	}
}
