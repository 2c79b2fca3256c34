package client

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// readFake returns a fake with the keys k0 to k99. The value of each key is the key's name.
func readFake(t *testing.T, nodes int, opts ...Option) (*fake, *Client) {
	t.Helper()
	f := newFake(t, nodes)
	f.locked(func() {
		for i := range 100 {
			key := fmt.Sprintf("k%d", i)
			f.apply(wire.Ref{}, catalog.PutKV{Key: key, Value: []byte(key)})
		}
	})
	return f, f.client(opts...)
}

// readKey reads one key and checks its value.
func readKey(ctx context.Context, t *testing.T, c *Client, i int) {
	t.Helper()
	key := fmt.Sprintf("k%d", i%100)
	kv, meta, err := c.KeyValue(ctx, key)
	if err != nil {
		t.Errorf("read of %s: %v", key, err)
	} else if string(kv.Value) != key || kv.Key != key || meta.Revision == 0 {
		t.Errorf("read of key %s returned value %q for key %s at revision %d", key, kv.Value, kv.Key, meta.Revision)
	}
}

// Reads that are issued while others are in flight are sent together. Each read gets its own
// response, and no timer delays a read.
func TestReads_BatchesConcurrentReads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, c := readFake(t, 1)
		readKey(t.Context(), t, c, 0)
		hold := make(chan struct{})
		f.hook(func(*fakeNode, any) error {
			<-hold
			return nil
		}, nil)

		start := time.Now()
		var wg sync.WaitGroup
		for i := range 100 {
			wg.Go(func() { readKey(t.Context(), t, c, i) })
		}

		for { // poll: synctest.Wait would block while the fake holds its lock
			if s := c.State(); s.ReadsQueued+s.ReadsSent == 100 {
				break
			}
			runtime.Gosched()
		}

		close(hold)
		wg.Wait()
		if d := time.Since(start); d != 0 {
			t.Errorf("the calls took %s of virtual time, want 0", d)
		}

		f.mu.Lock()
		defer f.mu.Unlock()

		n := 0
		for _, size := range f.readBatches {
			n += size
		}

		if n != 101 || len(f.readBatches) > 2+2*maxBatches.Get() {
			t.Errorf("%d reads were sent in batches of sizes %v, want 101 reads in fewer batches", n, f.readBatches)
		}
		if s := c.State(); s.ReadsQueued != 0 || s.ReadsSent != 0 {
			t.Errorf("client is not idle: %s", s)
		}
	})
}

// If one read of a batch is rejected, the others succeed.
func TestReads_RejectionIsIsolated(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, c := readFake(t, 1)
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				if i%2 == 0 {
					readKey(t.Context(), t, c, i)
				} else if _, _, err := c.KeyValue(t.Context(), "none"); errCode(err) != catalog.ErrKeyNotExist {
					t.Errorf("error = %v, want KEY_NOT_EXIST", err)
				}
			})
		}
		wg.Wait()
	})
}

// A reused reply message retains nothing from the previous response, as in any gRPC call.
func TestReads_ReplyUsedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		f.must(createDTs("a"))
		c := f.client()
		reply := &pb.GetLayoutResponse{}
		for _, want := range []int{1, 0} {
			names := []string{"a", "b"}[1-want:][:1]
			if err := c.Invoke(t.Context(), pb.Catalog_GetLayout_FullMethodName, &pb.GetLayoutRequest{
				Table: orders, Names: names,
			}, reply); err != nil {
				t.Fatal(err)
			}
			if got := len(reply.GetPartitions()); got != want {
				t.Errorf("got %d partitions for the names %s, want %d", got, names, want)
			}
		}
	})
}

// Every read type that the batch message defines can be batched, and the batched response contains
// all fields.
func TestReads_Kinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFake(t, 1).client()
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

// Reads succeed despite broken streams, busy nodes and leader changes.
func TestReads_Survive(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, c := readFake(t, 3, WithTimeout(time.Minute))
		n := 0
		f.hook(func(*fakeNode, any) error {
			n++
			switch {
			case n%23 == 0:
				return errLost
			case n%11 == 0:
				return &catalog.Error{Code: catalog.ErrUnavailable, Message: "no leader"}
			case n%17 == 0:
				f.leader = fmt.Sprintf("n%d", 1+n%3)
			}
			return nil
		}, nil)

		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() {
				for j := range 20 {
					readKey(t.Context(), t, c, i*20+j)
				}
			})
		}

		wg.Wait()
		if n < 170 {
			t.Errorf("got %d attempts, want at least 170", n)
		}
	})
}

// A read fails at its deadline, whether it is sent or queued, and leaves nothing in the batcher.
func TestReads_Deadline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, c := readFake(t, 1)
		readKey(t.Context(), t, c, 0)
		f.nodes[0].stop()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		_, _, err := c.KeyValue(ctx, "k1")
		if errCode(err) != catalog.ErrUnavailable || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("error = %v, want UNAVAILABLE that wraps DeadlineExceeded", err)
		}
		if s := c.State(); s.ReadsQueued != 0 || s.ReadsSent != 0 {
			t.Errorf("client is not idle: %s", s)
		}
	})
}

// Close fails pending reads.
func TestReads_Close(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, c := readFake(t, 1)
		f.nodes[0].stop()
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() {
				if _, _, err := c.KeyValue(t.Context(), "k1"); !errors.Is(err, ErrClosed) {
					t.Errorf("error = %v, want ErrClosed", err)
				}
			})
		}

		time.Sleep(time.Second)
		if err := c.Close(); err != nil {
			t.Error(err)
		}

		wg.Wait()
		if _, _, err := c.KeyValue(t.Context(), "k1"); !errors.Is(err, ErrClosed) {
			t.Errorf("error = %v, want ErrClosed", err)
		}
	})
}

// A request may be modified as soon as Invoke returns, even if the context was canceled during the
// send. This test relies on the race detector.
func TestReads_RequestUsedAgain(t *testing.T) {
	c := newFake(t, 1).client()
	var wg sync.WaitGroup
	for range 64 {
		wg.Go(func() {
			req := &pb.GetRequest{}
			for i := range 200 {
				req.Key = fmt.Sprint(i)
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i%40)*10*time.Microsecond)
				_ = c.Invoke(ctx, pb.KV_Get_FullMethodName, req, &pb.GetResponse{})
				cancel()
			}
		})
	}
	wg.Wait()
}
