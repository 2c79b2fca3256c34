package client

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Commands that are issued while others are in flight are sent together, in order, and no timer
// delays a command.
func TestDo_BatchesConcurrentCommands(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client()
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}

		hold := make(chan struct{})
		f.hook(func(*fakeNode, any) error {
			<-hold
			return nil
		}, nil)

		start := time.Now()
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				if _, err := allocate(t.Context(), c); err != nil {
					t.Errorf("allocate: %v", err)
				}
			})
			synctest.Wait()
		}

		close(hold)
		wg.Wait()
		if d := time.Since(start); d != 0 {
			t.Errorf("the calls took %s of virtual time, want 0", d)
		}

		f.mu.Lock()
		defer f.mu.Unlock()

		if len(f.batches) > 2+call.MaxPipelined.Get() {
			t.Errorf("101 commands were sent in %d messages, want fewer", len(f.batches))
		}

		var seqs []uint64
		for _, b := range f.batches {
			seqs = append(seqs, b...)
		}

		if !slices.IsSorted(seqs) || len(seqs) != 101 {
			t.Errorf("sequence numbers were sent as %v, want 101 in ascending order", seqs)
		}
	})
}

// The commands of one caller take effect in order, even if the stream repeatedly breaks and moves
// to another node.
func TestDo_OrderPerCaller(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 3)
		c := f.client(WithTimeout(time.Minute))
		n := 0
		f.hook(func(*fakeNode, any) error {
			n++
			if n%9 == 0 {
				return &catalog.NotLeaderError{Leader: "n3", Addr: "n3:7401"}
			}
			return nil
		}, func(*fakeNode, any) bool { return n%5 == 0 })

		var wg sync.WaitGroup
		for caller := range 5 {
			wg.Go(func() {
				version := uint64(0)
				for range 20 {
					cmd := catalog.PutKV{Key: fmt.Sprint(caller), ExpectedVersion: catalog.Some(version)}
					res, err := c.Do(t.Context(), cmd)
					if err != nil {
						t.Errorf("put by caller %d failed: %v", caller, err)
						return
					}
					version = res.Version
				}
			})
		}
		wg.Wait()
	})
}

// A command that fails with an unclassified error does not delay other commands.
func TestDo_UnexpectedFailure(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client(WithTimeout(5 * time.Second))
		bad := true
		f.hook(func(_ *fakeNode, req any) error {
			if p, ok := req.(*pb.PutRequest); ok && p.GetKey() == "bad" && bad {
				return &catalog.Error{Code: catalog.ErrUnknownServerError, Message: "a bug"}
			}
			return nil
		}, nil)

		start := time.Now()
		_, err := c.Do(t.Context(), catalog.PutKV{Key: "bad"})
		if errCode(err) != catalog.ErrOutcomeUnknown || time.Since(start) > 2*time.Second {
			t.Errorf("call returned too late or with the wrong error: took %s, error = %v", time.Since(start), err)
		}
		if _, err := c.Do(t.Context(), catalog.PutKV{Key: "good"}); err != nil {
			t.Error(err)
		}

		f.locked(func() { bad = false })
		time.Sleep(10 * time.Second)
		if s := c.State(); s.Open != 0 || s.Pending != 0 {
			t.Errorf("client is not idle: %s", s)
		}
	})
}

// The client backs off if every node rejects calls immediately, as happens without a leader.
func TestDo_RejectedByAllNodes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 3)
		c := f.client(WithTimeout(5 * time.Second))
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}

		asked := 0
		f.hook(func(*fakeNode, any) error {
			asked++
			if asked > 1000 { // a busy loop would otherwise keep virtual time from advancing
				return nil
			}
			return &catalog.NotLeaderError{}
		}, nil)

		_, err := allocate(t.Context(), c)
		if err == nil || asked > 100 {
			t.Errorf("call made %d attempts in 5s and returned %v, want an error after at most 100", asked, err)
		}
	})
}

// A command whose deadline passes before it is sent has no effect.
func TestDo_NeverSent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client()
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}

		f.nodes[0].stop()
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		_, err := allocate(ctx, c)
		if errCode(err) != catalog.ErrUnavailable {
			t.Errorf("error = %v, want UNAVAILABLE", err)
		}
		if s := c.State(); s.Open != 0 || s.Queued != 0 {
			t.Errorf("client is not idle: %s", s)
		}
	})
}

// An unsent command does not inherit the unknown outcome of an earlier command. Once its caller has
// been told that nothing changed, the command is never executed.
func TestDo_NeverSentBehindUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client()
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}

		hold := make(chan struct{})
		f.hook(func(*fakeNode, any) error {
			<-hold
			return api.StatusFromError(catalog.ErrOutcomeUnknown).Err() // closes the stream
		}, nil)

		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()

		var wg sync.WaitGroup
		for i := range call.MaxPipelined.Get() + 1 {
			wg.Go(func() {
				_, err := c.Do(ctx, catalog.PutKV{Key: fmt.Sprint(i)})
				if sent := i < call.MaxPipelined.Get(); err == nil || errors.Is(err, catalog.ErrOutcomeUnknown) != sent {
					t.Errorf("put #%d (sent=%t): error = %v, want OUTCOME_UNKNOWN only if it was sent", i, sent, err)
				}
			})
			synctest.Wait()
		}

		close(hold)
		synctest.Wait()
		f.nodes[0].stop()
		wg.Wait()
		f.hook(nil, nil)
		f.locked(func() { f.nodes[0] = f.start("n1", "n1:7401") })
		testkit.Must(allocate(t.Context(), c))(t)
		time.Sleep(10 * time.Second)
		f.mu.Lock()
		defer f.mu.Unlock()

		if _, ok := f.state.KeyValue(fmt.Sprint(call.MaxPipelined.Get())); ok {
			t.Error("the unsent command was executed later")
		}
	})
}

// The backoff grows if every node redirects the client to another node.
func TestDo_BacksOffWhileRejected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 2)
		c := f.client(WithTimeout(10 * time.Second))
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}

		n := 0
		f.hook(func(*fakeNode, any) error {
			n++
			if n > 1000 {
				return nil
			}
			return &catalog.Error{Code: catalog.ErrUnavailable, Message: "no leader"}
		}, nil)

		if _, err := allocate(t.Context(), c); err == nil || n > 200 {
			t.Errorf("call made %d attempts in 10s and returned %v, want an error after at most 200", n, err)
		}
	})
}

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

		if n != 101 || len(f.readBatches) > 2+2*call.MaxBatches.Get() {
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
