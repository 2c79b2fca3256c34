package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const defaultWait = time.Second

func errCode(err error) catalog.Code { return api.CodeOf(err) }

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

		if len(f.batches) > 2+maxPipelined.Get() {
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
		for i := range maxPipelined.Get() + 1 {
			wg.Go(func() {
				_, err := c.Do(ctx, catalog.PutKV{Key: fmt.Sprint(i)})
				if sent := i < maxPipelined.Get(); err == nil || errors.Is(err, catalog.ErrOutcomeUnknown) != sent {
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

		if _, ok := f.state.KeyValue(fmt.Sprint(maxPipelined.Get())); ok {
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
