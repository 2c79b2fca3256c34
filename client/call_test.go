package client

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// connectedClient returns a registered client that has a link to one of two nodes.
func connectedClient(t *testing.T) *Client {
	c := newFake(t, 2).client()
	testkit.Must(c.Put(t.Context(), "k", nil))(t)
	synctest.Wait()
	return c
}

// errgroup.WithContext cancels its context with one call's error as the cause. The client must not
// mistake that error for the response to another call. An unsent write must not report an unknown
// outcome, and the registration that other callers depend on must survive.
func TestWrite_CauseOfContext(t *testing.T) {
	for name, cause := range map[string]error{
		"none":             nil,
		"a lease was lost": &catalog.Error{Code: catalog.ErrSessionExpired, Message: "the lease is lost"},
		"another write timed out": &CallError{
			Method: "PutKV", Code: catalog.ErrOutcomeUnknown, Cause: context.DeadlineExceeded,
		},
		"the cluster was restored": &catalog.Error{Code: catalog.ErrRestored, Message: "restored"},
	} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1)
			c := f.client()
			put := func(ctx context.Context, key string) error {
				_, err := c.Do(ctx, catalog.PutKV{Key: key})
				return err
			}

			if err := put(t.Context(), "first"); err != nil {
				t.Fatal(err)
			}

			before := c.State()
			start := time.Now()
			lost := false
			isOther := func(req any) bool { r, ok := req.(*pb.PutRequest); return ok && r.GetKey() == "of another caller" }
			f.hook(func(_ *fakeNode, req any) error {
				if isOther(req) && lost && time.Since(start) < time.Second {
					return status.Error(codes.Unavailable, "down")
				}
				return nil
			}, func(_ *fakeNode, req any) bool { // drop its first response to force a retry
				first := isOther(req) && !lost
				lost = lost || first
				return first
			})

			other := make(chan error, 1)
			go func() { other <- put(t.Context(), "of another caller") }()
			time.Sleep(300 * time.Millisecond)
			ctx, cancel := context.WithCancelCause(t.Context())
			cancel(cause)
			if err := put(ctx, "never sent"); err == nil || errors.Is(err, catalog.ErrOutcomeUnknown) {
				t.Errorf("%s: unsent write: error = %v, want an error other than OUTCOME_UNKNOWN", name, err)
			}

			if err := <-other; err != nil {
				t.Errorf("%s: another caller's write failed: %v", name, err)
			}

			time.Sleep(time.Minute) // unknown outcomes are resolved in the background
			if err := put(t.Context(), "last"); err != nil {
				t.Error(err)
			}
			if after := c.State(); after.Client != before.Client || after.Pending != 0 {
				t.Errorf("%s: client state = %+v, want the same registration as in %+v and no pending writes", name, after, before)
			}
		})
	}
}

// A write that has no client sequence number also fails with OUTCOME_UNKNOWN if its response is
// lost.
func TestClient_LostResponseIsUnknown(t *testing.T) {
	for name, write := range map[string]func(context.Context, *Client) error{
		"route": func(ctx context.Context, c *Client) error {
			_, err := pb.NewCatalogClient(c).Route(ctx, &pb.RouteRequest{CreatePartitions: true})
			return err
		},
		"unregister": func(ctx context.Context, c *Client) error {
			_, err := pb.NewClusterClient(c).UnregisterClient(ctx, &pb.UnregisterClientRequest{ClientId: 1})
			return err
		},
		"commands": func(ctx context.Context, c *Client) error {
			s, err := pb.NewClusterClient(c).Commands(ctx)
			if err != nil {
				return err
			}
			sendErr := s.Send(&pb.CommandsRequest{
				Commands: []*pb.SequencedCommand{{Command: testwire.Command(&pb.PutRequest{Key: "k"})}},
			})
			_, err = s.Recv()
			return errors.Join(sendErr, err)
		},
		"restore": func(ctx context.Context, c *Client) error {
			s, err := pb.NewClusterClient(c).SnapshotRestore(ctx)
			if err != nil {
				return err
			}
			sendErr := s.Send(&pb.SnapshotRestoreRequest{Last: true})
			_, err = s.CloseAndRecv()
			return errors.Join(sendErr, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := withKey(newFake(t, 1))
				c := f.client()
				if _, _, err := c.KeyValue(t.Context(), "k"); err != nil {
					t.Fatal(err)
				}
				f.net.Cut("n1", "client")
				defer f.net.HealAll()
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()
				if err := write(ctx, c); api.CodeOf(err) != catalog.ErrOutcomeUnknown || errors.Is(err, catalog.ErrRequestTimeOut) {
					t.Errorf("error = %v, want OUTCOME_UNKNOWN and no other code", err)
				}
			})
		})
	}
}

// Each error code determines whether a write is retried and which error the caller gets. For every
// code, the command takes effect at most once.
func TestWrite_EveryCode(t *testing.T) {
	for _, code := range catalog.Codes() {
		if code == catalog.Done {
			continue
		}
		for _, d := range doers {
			t.Run(code.String()+"/"+d.name, func(t *testing.T) {
				inBubble(t, func(t *testing.T) { testCode(t, code, d) })
			})
		}
	}
}

func testCode(t *testing.T, code catalog.Code, d doer) {
	f := newFake(t, 2)
	c := f.client(d.opts...)
	tries := 0
	f.hook(func(_ *fakeNode, req any) error {
		if _, ok := req.(*pb.AllocateIDsRequest); !ok {
			return nil
		}
		tries++
		if tries == 1 {
			return &catalog.Error{Code: code, Message: "injected"}
		}
		return nil
	}, nil)

	_, err := d.do(t.Context(), c)
	f.mu.Lock()
	got := tries
	f.mu.Unlock()

	retry := api.RetryOf(code)
	wantErr := code
	wantTries := 1
	switch {
	// These errors are final. The cluster stores them as the write's result, so a retry with the
	// same sequence number would return the same error.
	case code == catalog.ErrTableImporting, code == catalog.ErrGracePeriod:
	case code == catalog.ErrRestored, code == catalog.ErrAlreadyAcknowledged:
		wantErr = catalog.ErrOutcomeUnknown
	case code == catalog.ErrUnknownServerError, code == catalog.ErrClientExpired:
		wantErr = catalog.Done
		wantTries = 2
	case retry == api.RetryBackoff, retry == api.RetryElsewhere, retry == api.RetrySameSequence:
		wantErr = catalog.Done
		wantTries = 2
	}

	if code := api.CodeOf(err); code != wantErr || got != wantTries {
		t.Errorf("got code %v after %d attempts, want %v after %d attempts; error: %v", code, got, wantErr, wantTries, err)
	}
	if n, ran := f.counter("c"), wantErr == catalog.Done; n != map[bool]uint64{true: 1}[ran] {
		t.Errorf("the command was executed %d times, which is inconsistent with the returned error %v", n, err)
	}
	if s := c.State(); wantErr != catalog.ErrOutcomeUnknown && s.Open != 0 {
		t.Errorf("%d sequence numbers are still open, want 0; client state: %s", s.Open, s)
	}
}

// A read is retried after a transient failure, and never after a final response.
func TestRead_EveryCode(t *testing.T) {
	for _, code := range catalog.Codes() {
		if code == catalog.Done {
			continue
		}

		t.Run(code.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 2)
				f.apply(wire.Ref{}, catalog.PutKV{Key: "k", Value: []byte("v")})
				c := f.client()
				var nodes []string
				f.hook(func(n *fakeNode, _ any) error {
					nodes = append(nodes, n.id)
					if len(nodes) == 1 {
						return &catalog.Error{Code: code, Message: "injected"}
					}
					return nil
				}, nil)

				_, _, err := c.KeyValue(t.Context(), "k")
				f.mu.Lock()
				defer f.mu.Unlock()

				again := code == catalog.ErrUnknownServerError
				switch api.RetryOf(code) {
				case api.RetryBackoff, api.RetryElsewhere, api.RetrySameSequence:
					again = code != catalog.ErrTableImporting && code != catalog.ErrGracePeriod
				}

				if again && (err != nil || len(nodes) != 2) {
					t.Errorf("read queried nodes %v and returned %v, want success after two attempts", nodes, err)
				}
				if !again && (!errors.Is(err, code) || len(nodes) != 1) {
					t.Errorf("read queried nodes %v and returned %v, want the error after one attempt", nodes, err)
				}
			})
		})
	}
}

// With random lost responses and rejections, every acknowledged command takes effect exactly once,
// and no ID is allocated twice.
func TestWrite_LostResponses(t *testing.T) {
	for _, d := range doers {
		t.Run(d.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 3)
				c := f.client(append(d.opts, WithTimeout(time.Minute))...)
				i := 0
				f.hook(func(n *fakeNode, _ any) error {
					i++
					if i%7 == 3 {
						return &catalog.NotLeaderError{Leader: "n2", Addr: "n2:7401"}
					} else if i%11 == 4 {
						return &catalog.Error{Code: catalog.ErrOutcomeUnknown, Message: "injected"}
					}
					return nil
				}, func(*fakeNode, any) bool { i++; return i%3 == 0 })

				const callers, each = 8, 20
				var mu sync.Mutex
				ids := map[uint64]int{}
				var wg sync.WaitGroup
				for range callers {
					wg.Go(func() {
						for range each {
							id, err := d.do(t.Context(), c)
							if err != nil {
								t.Errorf("allocate: %v", err)
								return
							}
							mu.Lock()
							ids[id]++
							mu.Unlock()
						}
					})
				}

				wg.Wait()
				if n := f.counter("c"); n != callers*each || len(ids) != callers*each {
					t.Errorf("%d commands were executed %d times and returned %d distinct IDs, want all three to be equal",
						callers*each, n, len(ids))
				}
				if s := c.State(); s.Open != 0 || s.Queued != 0 || s.Sent != 0 || s.Registrations != 1 {
					t.Errorf("client is not idle: %s", s)
				}
			})
		})
	}
}

// If a call times out during an attempt, its error includes the previous attempt's response.
func TestRead_TimeoutKeepsLastError(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		f.must(catalog.PutKV{Key: "a"})
		c := f.client()
		var tries atomic.Int32
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		f.mu.Lock()
		f.before = func(*fakeNode, any) error {
			if tries.Add(1) == 1 {
				return &catalog.Error{Code: catalog.ErrUnavailable, Message: "the reason"}
			}
			<-t.Context().Done() // no response before the deadline
			return nil
		}
		f.mu.Unlock()
		if _, _, err := c.KeyValues(ctx, ""); err == nil || !strings.Contains(err.Error(), "the reason") {
			t.Errorf("after %d attempts: error = %v, want it to include the previous response", tries.Load(), err)
		}
	})
}
