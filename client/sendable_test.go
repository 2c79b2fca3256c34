package client

import (
	"bytes"
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
)

// Calls that no node would accept fail immediately, whether or not they are batched. Concurrent
// calls still succeed.
func TestClient_UnsendableMessageIsIsolated(t *testing.T) {
	for _, batching := range []bool{true, false} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 3)
			c := f.client(WithBatching(batching), WithTimeout(10*time.Second))
			kv := pb.NewKVClient(c)
			ctx := t.Context()
			long := strings.Repeat("x", connection.MaxMessageBytes)
			var wg sync.WaitGroup
			for what, call := range map[string]struct {
				code catalog.Code
				do   func() error
			}{
				"command": {catalog.ErrInvalidArgument, func() error {
					_, err := c.Do(ctx, catalog.PutKV{Key: "a\xff"})
					return err
				}},
				"long command": {catalog.ErrTooLarge, func() error { _, err := c.Do(ctx, catalog.PutKV{Key: long}); return err }},
				"write": {catalog.ErrInvalidArgument, func() error {
					_, err := kv.Put(ctx, &pb.PutRequest{Key: "a\xff"})
					return err
				}},
				"read": {catalog.ErrInvalidArgument, func() error {
					_, err := kv.Get(ctx, &pb.GetRequest{Key: "a\xff"})
					return err
				}},
				"long read": {catalog.ErrTooLarge, func() error {
					_, err := kv.Get(ctx, &pb.GetRequest{Key: long})
					return err
				}},
				"list": {catalog.ErrInvalidArgument, func() error { _, _, err := c.Tables(ctx, "a\xff"); return err }},
				"stream": {catalog.ErrInvalidArgument, func() error {
					_, err := kv.List(ctx, &pb.ListRequest{Prefix: "a\xff"})
					return err
				}},
				"watch": {catalog.ErrInvalidArgument, func() error {
					_, err := c.Watch(ctx, WatchOptions{Filter: WatchFilter{KeyPrefix: "a\xff"}})
					return err
				}},
			} {
				wg.Go(func() {
					start := time.Now()
					err := call.do()
					if errCode(err) != call.code || time.Since(start) > 0 {
						t.Errorf("%s, batching=%t: call returned after %s with %v, want an immediate rejection", what, batching,
							time.Since(start), err)
					}
				})
			}

			for range 3 {
				wg.Go(func() {
					if _, err := c.Do(ctx, catalog.PutKV{Key: "good"}); err != nil {
						t.Errorf("batching=%t: a concurrent valid command failed: %v", batching, err)
					}
					if _, err := kv.Get(ctx, &pb.GetRequest{Key: "good"}); err != nil {
						t.Errorf("batching=%t: a concurrent valid read failed: %v", batching, err)
					}
				})
			}

			wg.Wait()
			if s := c.State(); s.Open != 0 || s.Pending != 0 || s.Queued != 0 {
				t.Errorf("client is not idle: %s", s)
			}
		})
	}
}

// A message that is too large for a node does not break the command or read stream.
func TestClient_TooLargeForNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1) // accepts at most 4 MiB, which is the gRPC default
		c := f.client()
		if _, err := c.Do(context.Background(), catalog.PutKV{Key: "a", Value: bytes.Repeat([]byte{1}, 5<<20)}); err == nil {
			t.Error("a command of 5 MiB was accepted")
		}
		if _, err := pb.NewKVClient(c).Get(t.Context(), &pb.GetRequest{Key: strings.Repeat("x", 5<<20)}); err == nil {
			t.Error("a read of 5 MiB was accepted")
		}
	})
}
