package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

func TestNew_LimitsDurations(t *testing.T) {
	for name, o := range map[string]Option{
		"short timeout": WithTimeout(time.Millisecond / 2), "long timeout": WithTimeout(25 * time.Hour),
		"short TTL": WithRecordTTL(minTTL / 2), "long TTL": WithRecordTTL(2 * maxTTL),
	} {
		if _, err := New([]string{"a:1"}, o); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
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

// doer sends a command, either batched or unbatched.
type doer struct {
	name string
	opts []Option
	do   func(ctx context.Context, c *Client) (uint64, error)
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

// The cause may be the error of another write, whose outcome is unknown.
func TestCloseWithCause_UnsentWriteHasKnownOutcome(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newFake(t, 1).client()
		_ = c.CloseWithCause(&CallError{Code: catalog.ErrOutcomeUnknown})

		_, err := allocate(t.Context(), c)
		wantError(t, "write", err, catalog.ErrUnavailable)
		wantEqual(t, "the outcome is unknown", errors.Is(err, catalog.ErrOutcomeUnknown), false)
	})
}
