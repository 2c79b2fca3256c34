package admission

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/test/bufconn"
	"pgregory.net/rapid"
)

var (
	ann      = Principal{Name: "ann"}
	bob      = Principal{Name: "bob"}
	operator = Principal{Name: "operator", Privileged: true}
)

// fill reserves one unit at a time until a reservation fails. Each unit is released if it is
// evicted.
func fill(b *Budget, p Principal, priority Priority) (out []*Reservation) {
	for {
		i := len(out)
		r, err := b.Reserve(p, 1, priority, func() { out[i].Release() })
		if err != nil {
			return out
		}
		out = append(out, r)
	}
}

func TestBudget_SharesByPriority(t *testing.T) {
	for _, tt := range []struct {
		p        Principal
		priority Priority
		want     int
	}{{ann, Low, 420}, {ann, Normal, 560}, {ann, High, 672}, {operator, Low, 480}, {operator, High, 768}} {
		if got := len(fill(NewBudget(960), tt.p, tt.priority)); got != tt.want {
			t.Errorf("%v at priority %d reserved %d units, want %d", tt.p, tt.priority, got, tt.want)
		}
	}
}

func TestBudget_KeepsReserveForPrivileged(t *testing.T) {
	b := NewBudget(8000)
	for i := range 50 {
		fill(b, Principal{Name: fmt.Sprint(i)}, High)
	}
	if used := b.Used(); used > 7000 {
		t.Errorf("unprivileged principals use %d units, want at most 7000", used)
	}
	if got := len(fill(b, operator, Low)); got < 500 {
		t.Errorf("the operator reserved %d units, want at least 500", got)
	}
}

// Without eviction, each principal that never releases its reservations would leave only a fifth of
// the free capacity for the next principal.
func TestBudget_EvictsForStarvedPrincipal(t *testing.T) {
	b := NewBudget(100_000)
	const n = 12
	for i := range n {
		got := 0
		for range n { // retry, because an eviction frees capacity only for the next attempt
			got += len(fill(b, Principal{Name: fmt.Sprint(i)}, High))
		}
		if want := 87_500 / (i + 1) / 4; got < want {
			t.Errorf("principal %d reserved %d units, want at least %d", i, got, want)
		}
	}
}

func TestBudget_DoesNotEvictPrivilegedForOthers(t *testing.T) {
	b := NewBudget(1000)
	fill(b, operator, High)
	fill(b, ann, High)
	fill(b, bob, High)
	if got := b.accounts[operator].used; got != 800 {
		t.Errorf("the operator reserved %d units, want 800", got)
	}
}

func TestBudget_PermanentError(t *testing.T) {
	b := NewBudget(960)
	r, _ := b.Reserve(ann, 500, Normal, nil)
	var e *Error
	if _, err := b.Reserve(ann, 100, Normal, nil); !errors.As(err, &e) || e.Permanent {
		t.Errorf("Reserve of an amount that could fit later = %#v, want a non-permanent *Error", err)
	}
	if err := r.Wait(t.Context(), 100, Normal); !errors.As(err, &e) || !e.Permanent || e.Limit != 560 {
		t.Errorf("Wait for an amount that can never fit = %#v, want a permanent *Error with limit 560", err)
	}
}

func TestReservation_WaitsInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(960)
		held, _ := b.Reserve(ann, 560, Normal, nil)
		granted := make(chan int64, 3)
		wait := func(ctx context.Context, n int64) {
			r, _ := b.Reserve(ann, 0, High, nil)
			go func() {
				if r.Wait(ctx, n, Normal) == nil {
					granted <- n
				}
			}()
			synctest.Wait()
		}

		ctx, cancel := context.WithCancel(t.Context())
		wait(ctx, 300)
		wait(t.Context(), 50)
		held.Shrink(100)
		synctest.Wait()
		if len(granted) > 0 || held.Grow(1, Normal) == nil {
			t.Error("a new request was granted before an older waiting request")
		}

		if err := held.Grow(1, High); err != nil {
			t.Errorf("a higher-priority request was blocked: %v", err)
		}

		cancel()
		if n := <-granted; n != 50 {
			t.Errorf("granted amount = %d, want 50", n)
		}
	})
}

func TestBudget_Accounting(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := NewBudget(1000)
		sizes := map[*Reservation]int64{}
		var all []*Reservation
		size := rapid.Int64Range(0, 400)
		priority := rapid.SampledFrom([]Priority{Low, Normal, High})
		pick := func(t *rapid.T) *Reservation {
			if len(all) == 0 {
				t.Skip("no reservations")
			}
			return rapid.SampledFrom(all).Draw(t, "reservation")
		}

		t.Repeat(map[string]func(*rapid.T){
			"reserve": func(t *rapid.T) {
				n := size.Draw(t, "n")
				if r, err := b.Reserve(rapid.SampledFrom([]Principal{ann, bob, operator}).Draw(t, "p"), n,
					priority.Draw(t, "priority"), func() {}); err == nil {
					sizes[r] = n
					all = append(all, r)
				}
			},
			"grow": func(t *rapid.T) {
				if r, n := pick(t), size.Draw(t, "n"); r.Grow(n, priority.Draw(t, "priority")) == nil && !r.released {
					sizes[r] += n
				}
			},
			"shrink": func(t *rapid.T) {
				r := pick(t)
				n := size.Draw(t, "n")
				r.Shrink(n)
				sizes[r] = max(0, sizes[r]-n)
			},
			"release": func(t *rapid.T) {
				r := pick(t)
				r.Release()
				sizes[r] = 0
			},
			"": func(t *rapid.T) {
				var sum int64
				for _, n := range sizes {
					sum += n
				}
				if b.Used() != sum || sum > b.Capacity() {
					t.Fatalf("Used() = %d, want the sum of all reservations (%d), within the capacity", b.Used(), sum)
				}
			},
		})

		for _, r := range all {
			r.Release()
		}

		if b.Used() != 0 || len(b.accounts) != 0 {
			t.Fatalf("after the last release: %d units used by %d accounts, want 0 and 0", b.Used(), len(b.accounts))
		}
	})
}

func TestListener_ReplacesOldestPendingConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inner := bufconn.Listen(16)
		replaced := 0
		l := NewListener(inner, 2, func() { replaced++ })
		connect := func() (net.Conn, *Conn) {
			dialed := make(chan net.Conn)
			go func() {
				c, _ := inner.Dial()
				dialed <- c
			}()
			c, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			c.(*Conn).TimeStall()
			return <-dialed, c.(*Conn)
		}

		b := NewBudget(2)
		limits := Limits{Memory: b, Connections: NewBudget(100)}
		_, admitted := connect()
		if err := admitted.Admit(operator, limits, 1); err != nil {
			t.Fatal(err)
		}

		oldest, _ := connect()
		rejected, c := connect()
		if err := c.Admit(operator, limits, 1); err == nil {
			t.Error("a connection was admitted although it exceeded the principal's share")
		}

		start := time.Now()
		for i, client := range []net.Conn{rejected, oldest} {
			connect()
			if _, err := client.Read(make([]byte, 1)); !errors.Is(err, io.EOF) || replaced != i+1 ||
				time.Since(start) != time.Duration(i)*memberPatience {
				t.Errorf("%d connections were replaced after %s, and Read returned %v; want one more replacement and EOF",
					replaced, time.Since(start), err)
			}
		}

		if _, err := admitted.Write([]byte{1}); err != nil {
			t.Errorf("write on the admitted connection failed: %v", err)
		}
		if err := admitted.Close(); err != nil || b.Used() != 0 {
			t.Errorf("Used() after Close = %d, Close error = %v; want 0 and nil", b.Used(), err)
		}
	})
}

func TestBudget_ExhaustedNamesLargestAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(960)
		want := func(when, want string) {
			t.Helper()
			if got := fmt.Sprintln(b.Exhausted()); got != want+"\n" {
				t.Errorf("%s: Exhausted() = %q, want %q", when, got, want)
			}
		}

		held, _ := b.Reserve(ann, 560, Normal, nil)
		r := b.Open(bob, nil)
		_ = r.Grow(1000, Normal)
		want("after a request that can never fit", " 0 false")
		_ = r.Grow(300, Normal)
		want("after a rejection", "ann 560 true")
		time.Sleep(2 * time.Minute)
		want("long after the rejection", " 0 false")

		go r.Wait(t.Context(), 300, Normal)
		time.Sleep(2 * time.Minute)
		want("during a wait", "ann 560 true")
		time.Sleep(2 * time.Minute)
		held.Release()
		time.Sleep(time.Minute)
		want("after the wait", "ann 560 true")
		time.Sleep(time.Second)
		want("long after the wait", " 0 false")
	})
}
