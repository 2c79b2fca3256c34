package call

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
)

// A small batch waits for a larger one in flight, and a large queue is divided between two batches.
func TestBatcher_BatchSizes(t *testing.T) {
	for _, c := range []struct{ queued, inFlight, want int }{
		{1, 0, 1},
		{1, 1, 1},
		{100, 0, 100},
		{1, 15, 0},
		{15, 15, 15},
		{31, 500, 0},
		{32, 500, 32},
		{256, 0, 128},
		{255, 1, 128},
		{4000, 0, maxBatchCalls.Get()},
	} {
		s := &pipeline[int, int]{batcher: &batcher[int, int]{load: &batchLoad{}}, batches: min(c.inFlight, 1)}
		s.inFlight = make([]*batchedCall[int, int], c.inFlight)
		for range c.queued {
			s.add(&batchedCall[int, int]{})
		}
		if batch, _, _ := s.take(); len(batch) != c.want {
			t.Errorf("batch size with %d calls queued and %d in flight = %d, want %d",
				c.queued, c.inFlight, len(batch), c.want)
		}
	}
}

// If a stream fails to open, the call gets the stream's error, no matter how quickly the stream
// fails.
func TestBatcher_OpenFailsImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStub(t).caller()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		var callers sync.WaitGroup
		for range 8 {
			callers.Go(func() {
				n := &batcher[int, int]{
					pool: c.pool, link: &connection.Link{}, load: &c.reads,
					open: func(context.Context, *registration) (batchStream[int, int], error) {
						return nil, errors.New("failed to connect")
					},
				}
				for i := range 10_000 {
					if err := n.do(ctx, &call{}, 0, 0).err; err == nil || ctx.Err() != nil {
						t.Errorf("call #%d: error = %v, want the stream's error", i, err)
						return
					}
				}
			})
		}
		callers.Wait()
	})
}

// Every read type that the batch message defines can be batched, and the batched response contains
// all fields.
func TestReads_Kinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStub(t).caller()
		reads := (&pb.Read{}).ProtoReflect()
		for i := range reads.Descriptor().Oneofs().Get(0).Fields().Len() {
			fd := reads.Descriptor().Oneofs().Get(0).Fields().Get(i)
			req := reads.NewField(fd).Message()
			encoded := c.encodeBatchedRead(t.Context(), c.classify(req.Interface()), req.Interface(), nil)
			m := &pb.Read{}
			if err := proto.Unmarshal(encoded, m); err != nil ||
				m.ProtoReflect().WhichOneof(fd.ContainingOneof()) != fd {
				t.Errorf("batchedRead() for kind %s = %v, want a read of that kind", fd.Name(), m)
			}

			o := (&pb.ReadOutcome{}).ProtoReflect()
			from := o.Mutable(o.Descriptor().Fields().ByName(fd.Name())).Message()
			for k := range from.Descriptor().Fields().Len() {
				switch f := from.Descriptor().Fields().Get(k); {
				// Skip the header, which is set per batch, and the fields that only writes use.
				case f.Name() == "header", f.Name() == "result", f.Name() == "first_partition":
				case f.IsList():
					from.Mutable(f).List().AppendMutable()
				case f.Kind() == protoreflect.Uint32Kind:
					from.Set(f, protoreflect.ValueOfUint32(1))
				default:
					from.Mutable(f)
				}
			}

			reply := from.New().Interface()
			outcome := o.Interface().(*pb.ReadOutcome)
			if err := fillReply(reply, nil, outcome); err != nil || !proto.Equal(reply, from.Interface()) {
				t.Errorf("fill() did not copy response %v of kind %s: got %v, error %v", from, fd.Name(), reply, err)
			}
			if err := fillReply(&pb.StatusResponse{}, nil, outcome); !errors.Is(err, errWrongResponse) {
				t.Errorf("fill() with the wrong response type = %v, want errWrongResponse", err)
			}
		}
	})
}

// A response without a header is accepted, and a response of the wrong type is rejected.
func TestFill_BrokenPeer(t *testing.T) {
	row := &pb.ReadOutcome{Outcome: &pb.ReadOutcome_Get{Get: &pb.GetResponse{KeyValue: &pb.KeyValue{Key: "k"}}}}
	var out pb.GetResponse
	if err := fillReply(&out, nil, row); err != nil || out.GetKeyValue().GetKey() != "k" {
		t.Errorf("%v, %v", &out, err)
	}
	for _, o := range []*pb.ReadOutcome{row, {}} {
		if err := fillReply(&pb.TableResponse{}, nil, o); !errors.Is(err, errWrongResponse) {
			t.Errorf("%v: %v", o, err)
		}
	}
}

// pipelineWith returns a pipeline that has sent the given calls, without a stream.
func pipelineWith(calls ...*batchedCall[int, int]) *pipeline[int, int] {
	p := &pipeline[int, int]{batcher: &batcher[int, int]{load: &batchLoad{}, pipelined: true}, cancel: func() {}}
	for _, k := range calls {
		k.done = make(chan struct{})
		p.add(k)
	}
	p.take()
	return p
}

func TestBatcher_LimitsBytesOfBatch(t *testing.T) {
	half := maxBatchBytes.Get()/2 + 1
	p := pipelineWith(&batchedCall[int, int]{size: half}, &batchedCall[int, int]{size: half})
	wantEqual(t, "calls in the first batch", len(p.inFlight), 1)
}

func TestBatcher_RejectsSurplusResponse(t *testing.T) {
	wantEqual(t, "matched", pipelineWith(&batchedCall[int, int]{}).deliver(nil, []int{1, 2}), false)
}

func TestBatcher_ResetsStreamOnceOnlyExpendableCallsWait(t *testing.T) {
	write := &batchedCall[int, int]{}
	read := &batchedCall[int, int]{expendable: true}
	abandoned := []*batchedCall[int, int]{{cost: maxAbandonedBytes.Get()}, {}, {}}
	p := pipelineWith(append([]*batchedCall[int, int]{write, read}, abandoned...)...)
	for _, k := range abandoned {
		p.abandon(k, context.Canceled)
	}
	wantError(t, "read while a write waits", read.err, nil)

	p.deliver(nil, []int{1})
	wantError(t, "read after the write's response", read.err, errStreamReset)
}

func TestBatcher_FailedStreamSaysWhetherCallWasSent(t *testing.T) {
	denied := &catalog.Error{Code: catalog.ErrAuthorization, Message: "denied"}
	for name, tc := range map[string]struct {
		hasServed            bool
		wantSent, wantQueued string
	}{
		"rejected stream": {false, denied.Error(), denied.Error()},
		"accepted stream": {true, "no response: " + denied.Error(), "not sent: " + denied.Error()},
	} {
		sent := &batchedCall[int, int]{}
		queued := &batchedCall[int, int]{done: make(chan struct{})}
		p := pipelineWith(sent)
		p.add(queued)
		p.served = tc.hasServed

		p.end(denied)
		wantEqual(t, name, []string{sent.err.Error(), queued.err.Error()}, []string{tc.wantSent, tc.wantQueued})
	}
}

// A cancellation behind the write that it cancels would come too late.
func TestBatcher_CancellationsHaveOwnStream(t *testing.T) {
	b := &batchers{commands: &commandBatcher{}, cancellations: &commandBatcher{}}
	wantEqual(t, "shared", b.forCommand(&pb.CancelWriteRequest{}) == b.forCommand(&pb.AllocateIDsRequest{}), false)
}

// scriptedStream returns the same result for each receive.
type scriptedStream struct {
	batchStream[int, int]
	responses []int
	err       error
}

func (s scriptedStream) receive() (*pb.ResponseHeader, []int, error) { return nil, s.responses, s.err }

func TestBatcher_SaysWhyStreamHasEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		for want, stream := range map[error]scriptedStream{
			errStreamClosed: {err: io.EOF}, errResponseOrder: {responses: []int{1}},
		} {
			p := &pipeline[int, int]{batcher: &batcher[int, int]{pool: c.pool, link: linkOf(t, c)}, stream: stream}
			wantError(t, "end", p.receive(), want)
		}
	})
}
