package client

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestMain(m *testing.M) {
	testkit.SpeedUp()
	code := m.Run()
	if code == 0 {
		if err := goleak.Find(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// New reports every invalid endpoint and option, and does not connect.
func TestNew_InvalidOptions(t *testing.T) {
	_, err := New([]string{"nohost", "a:0", "http://a:1", ":7401", "ok:7401"},
		WithTimeout(0), WithName(""), WithDialer(nil), WithLogger(nil), WithRegisterer(nil), WithResolver(nil),
		WithToken("x"), nil)
	if err == nil {
		t.Fatal("New() succeeded with invalid options, want an error")
	}

	for _, want := range []string{
		`"nohost"`, `"a:0"`, `"http://a:1"`, `":7401"`, "timeout", "name", "dialer", "logger", "registerer", "resolver",
		"malformed token", "token requires TLS", "option is nil",
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("error does not mention %s: %v", want, err)
		}
	}

	if strings.Contains(err.Error(), "ok:7401") {
		t.Errorf("error mentions a valid endpoint: %v", err)
	}
	if _, err := New(nil); err == nil {
		t.Error("an empty endpoint list was accepted")
	}

	c, err := New([]string{"dns:///nowhere.invalid:7401"})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(c.Close(), c.Close()); err != nil {
		t.Error(err)
	}
	if _, _, err := c.KeyValue(t.Context(), "k"); !errors.Is(err, ErrClosed) || !errors.Is(err, catalog.ErrUnavailable) {
		t.Errorf("read after Close: error = %v, want ErrClosed and UNAVAILABLE", err)
	}

	if _, err := c.Do(t.Context(), catalog.AllocateIDs{Counter: "c", Count: 1}); !errors.Is(err, ErrClosed) {
		t.Errorf("write after Close: error = %v, want ErrClosed", err)
	}
}

func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	synctest.Test(t, f)
}

// doer sends a command, either batched or unbatched.
type doer struct {
	name string
	opts []Option
	do   func(ctx context.Context, c *Client) (uint64, error)
}

func allocate(ctx context.Context, c *Client) (uint64, error) {
	res, err := c.Do(ctx, catalog.AllocateIDs{Counter: "c", Count: 1})
	id := res.FirstID
	return id, err
}

var doers = []doer{
	{"batched", nil, allocate},
	{"alone", []Option{WithBatching(false)}, allocate},
	{"stub", nil, func(ctx context.Context, c *Client) (uint64, error) {
		res, err := pb.NewKVClient(c).AllocateIDs(ctx, &pb.AllocateIDsRequest{Counter: "c", Count: 1})
		if err != nil {
			return 0, err
		}
		return res.GetResult().GetFirstId(), nil
	}},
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

// A client that writes nothing for an hour registers again without an error.
func TestSession_ExpiresIdle(t *testing.T) {
	for _, d := range doers {
		t.Run(d.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1)
				c := f.client(d.opts...)
				for i := range 3 {
					if _, err := d.do(t.Context(), c); err != nil {
						t.Fatalf("write %d: %v", i, err)
					}
					f.locked(f.expire)
				}
				if s := c.State(); s.Registrations != 3 || f.counter("c") != 3 {
					t.Errorf("unexpected counter value %d or client state %s", f.counter("c"), s)
				}
			})
		})
	}
}

// Close unregisters the client, so that short-lived processes leave no registrations behind. It
// does not wait for an unresponsive cluster, and later calls fail.
func TestClose_Unregisters(t *testing.T) {
	for _, responds := range []bool{true, false} {
		t.Run(fmt.Sprintf("responds=%v", responds), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1)
				c := f.client()
				if _, err := c.Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil {
					t.Fatal(err)
				}
				if !responds {
					f.net.Cut("n1", "client")
				}

				begin := time.Now()
				if err := c.Close(); err != nil {
					t.Error(err)
				}
				if took := time.Since(begin); took > time.Second {
					t.Errorf("Close took %s, want at most 1s", took)
				}

				f.locked(func() {
					if n := f.state.Counts().Clients; responds && n != 0 {
						t.Errorf("%d client registrations remain after Close, want 0", n)
					}
				})

				if _, err := c.Do(t.Context(), catalog.PutKV{Key: "k"}); !errors.Is(err, ErrClosed) {
					t.Errorf("write after Close: error = %v, want ErrClosed", err)
				}
			})
		})
	}
}

// If a write's response was lost and the registration then expires, the write is never resent.
// Under a new client ID, it could be executed twice.
func TestSession_LostWhileSent(t *testing.T) {
	for _, restored := range []bool{false, true} {
		for _, d := range doers {
			t.Run(fmt.Sprintf("restored=%v/%s", restored, d.name), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					f := newFake(t, 1)
					c := f.client(d.opts...)
					lost := 0
					f.hook(nil, func(*fakeNode, any) bool {
						lost++
						if lost > 1 {
							return false
						}
						if restored {
							f.restore(9)
						} else {
							f.expire()
						}
						return true
					})

					_, err := d.do(t.Context(), c)
					var call *CallError
					if !errors.As(err, &call) || !errors.Is(err, catalog.ErrOutcomeUnknown) ||
						errors.Is(err, catalog.ErrClientExpired) {
						t.Fatalf("error = %v, want an error that matches OUTCOME_UNKNOWN but not CLIENT_EXPIRED", err)
					}

					want := map[bool]uint64{false: 1}[restored] // a restore undoes the write
					if n := f.counter("c"); n != want {
						t.Errorf("command was executed %d times, want %d", n, want)
					}
					if _, err := d.do(t.Context(), c); err != nil {
						t.Errorf("the next write failed: %v", err)
					}
				})
			})
		}
	}
}

// If registration is disabled, a write is attempted only once.
func TestWithoutRegistration_OneAttempt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 3)
		c := f.client(WithoutRegistration())
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}

		f.hook(nil, func(*fakeNode, any) bool { return true })
		_, err := allocate(t.Context(), c)
		var call *CallError
		if !errors.As(err, &call) || call.Code != catalog.ErrOutcomeUnknown || call.Attempts != 1 || call.Client != 0 {
			t.Errorf("error = %v, want OUTCOME_UNKNOWN with one attempt and no client ID", err)
		}
		if n := f.counter("c"); n != 2 {
			t.Errorf("counter = %d, want 2", n)
		}
	})
}

// A list whose stream breaks is read again from its beginning.
func TestKeyValues_BreaksInTheMiddle(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 2)
		var want []string
		for i := range 9 {
			want = append(want, fmt.Sprintf("k%d", i))
			f.apply(wire.Ref{}, catalog.PutKV{Key: want[i]})
		}

		chunks := 0
		f.hook(func(*fakeNode, any) error {
			chunks++
			if chunks == 3 {
				return errLost
			}
			return nil
		}, nil)

		c := f.client()
		rows, meta, err := c.KeyValues(t.Context(), "k")
		if err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, r := range rows {
			got = append(got, r.Key)
		}

		if d := cmp.Diff(want, got); d != "" || meta.Revision != f.state.Revision() {
			t.Errorf("list read at %+v (-want +got): %s", meta, d)
		}
	})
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

// Do finds the unary method of every command.
func TestUnaryOf_EveryCommand(t *testing.T) {
	command := (&pb.Command{}).ProtoReflect()
	members := command.Descriptor().Fields()
	for i := range members.Len() {
		req := command.NewField(members.Get(i)).Message().Interface().(wire.Request)
		if _, _, err := unaryOf(req); err != nil {
			t.Error(err)
		}
	}
}
