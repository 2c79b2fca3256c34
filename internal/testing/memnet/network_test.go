package memnet

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/nettest"
)

// pair returns both ends of a connection from host a to host b.
func pair(t *testing.T, n *Network) (client, server net.Conn) {
	t.Helper()
	l, err := n.Host("b").Listen("b:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	client, err = n.Host("a").Dial(t.Context(), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}

	server, err = l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return client, server
}

// A connection satisfies the net.Conn contract for deadlines, concurrent use, and closing while
// blocked.
func TestConn_Contract(t *testing.T) {
	nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
		c1, c2 = pair(t, New())
		return c1, c2, func() { _ = c1.Close(); _ = c2.Close() }, nil
	})
}

// Bytes arrive after the link's delay, not before, and in order.
func TestNetwork_Delay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		c, s := pair(t, n)
		n.Delay("a", "b", 300*time.Millisecond)
		start := time.Now()
		mustWrite(t, c, "slow")
		n.Delay("a", "b", 0)
		mustWrite(t, c, "fast")
		if got := mustRead(t, s, 8); got != "slowfast" {
			t.Errorf("read %q, want the bytes in the order in which they were written", got)
		}

		if d := time.Since(start); d != 300*time.Millisecond {
			t.Errorf("bytes arrived after %v, want 300ms", d)
		}
		closeAll(t, n, c, s)
	})
}

func TestConn_WriteFailsNoEarlierThanRead(t *testing.T) {
	for name, holdBack := range map[string]func(*Network){
		"delay": func(n *Network) { n.Delay("b", "a", time.Second) },
		"cut":   func(n *Network) { n.Cut("b", "a"); time.AfterFunc(time.Second, func() { n.Heal("b", "a") }) },
	} {
		synctest.Test(t, func(t *testing.T) {
			n := New()
			c, s := pair(t, n)
			defer c.Close()
			holdBack(n)
			_ = s.Close()

			start := time.Now()
			_, err := c.Write(make([]byte, 2*queueSize))
			if took := time.Since(start); !errors.Is(err, syscall.EPIPE) || took != time.Second {
				t.Errorf("%s: Write = %v after %s, want EPIPE when the close arrives", name, err, took)
			}
		})
	}
}

// A cut blocks only one direction. Healing the link delivers the bytes that were written in the
// meantime.
func TestNetwork_Cut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		c, s := pair(t, n)
		n.Cut("a", "b")
		mustWrite(t, c, "held")
		mustWrite(t, s, "free")
		if got := mustRead(t, c, 4); got != "free" {
			t.Errorf("read unexpected data %q in the direction that was not cut", got)
		}

		_ = s.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := s.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Read over a cut link = %v, want a timeout", err)
		}

		_ = s.SetReadDeadline(time.Time{})
		time.AfterFunc(time.Second, func() { n.Heal("a", "b") })
		if got := mustRead(t, s, 4); got != "held" {
			t.Errorf("read %q after healing, want \"held\"", got)
		}
		closeAll(t, n, c, s)
	})
}

// On a cut link, writes succeed until the buffer is full and then block. The other side does not
// notice a close.
func TestNetwork_CutFillsBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		c, s := pair(t, n)
		n.CutBoth("a", "b")
		_ = c.SetWriteDeadline(time.Now().Add(time.Second))
		k, err := c.Write(make([]byte, 2*queueSize))
		if k != queueSize || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Write() = %d, %v; want queueSize bytes and a timeout", k, err)
		}

		_ = c.Close()
		_ = s.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := s.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Read over a cut link after the peer closed = %v, want a timeout", err)
		}

		n.Heal("a", "b")
		_ = s.SetReadDeadline(time.Time{})
		all, err := io.ReadAll(s)
		if len(all) != queueSize || err != nil {
			t.Errorf("read %d bytes with error %v after healing, want queueSize bytes", len(all), err)
		}
		closeAll(t, n, s)
	})
}

// DropAfter lets exactly the given number of bytes arrive.
func TestNetwork_DropAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		c, s := pair(t, n)
		n.DropAfter("a", "b", 5)
		mustWrite(t, c, "abc")
		mustWrite(t, c, "defgh")
		if got := mustRead(t, s, 5); got != "abcde" {
			t.Errorf("read %q, want \"abcde\"", got)
		}

		_ = s.SetReadDeadline(time.Now().Add(time.Hour))
		if k, err := s.Read(make([]byte, 9)); k != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Read past the byte limit = %d, %v; want 0 and a timeout", k, err)
		}
		closeAll(t, n, c, s)
	})
}

// After Reset, reads and writes fail on both ends, including those that are blocked.
func TestNetwork_Reset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		c, s := pair(t, n)
		time.AfterFunc(time.Second, func() { n.Reset("b", "a") })
		if _, err := s.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("blocked Read = %v, want ECONNRESET", err)
		}
		if _, err := c.Write([]byte("x")); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("write: %v", err)
		}
		closeAll(t, n, c, s)
	})
}

// A dial blocks on a cut link, is refused if there is no listener, and fails when its context is
// done.
func TestHost_Dial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		a := n.Host("a")
		b := n.Host("b")
		if _, err := a.Dial(t.Context(), "b:1"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("Dial without a listener = %v, want ECONNREFUSED", err)
		}

		l, err := b.Listen("b:1")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := b.Listen("b:1"); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("second Listen = %v, want EADDRINUSE", err)
		}

		n.Cut("b", "a")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if _, err := a.Dial(ctx, "b:1"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Dial with the return path cut = %v, want a timeout", err)
		}

		time.AfterFunc(time.Minute, n.HealAll)
		c, err := a.Dial(t.Context(), "b:1")
		if err != nil {
			t.Fatal(err)
		}

		_ = l.Close()
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("Read on a connection that was never accepted = %v, want ECONNRESET", err)
		}
		if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept after Close = %v, want net.ErrClosed", err)
		}
		if _, err := b.Listen("b:1"); err != nil {
			t.Errorf("listen again: %v", err)
		}

		n.Crash("b")
		_ = c.Close()
	})
}

func mustWrite(t *testing.T, c net.Conn, s string) {
	t.Helper()
	if _, err := c.Write([]byte(s)); err != nil {
		t.Fatal(err)
	}
}

func mustRead(t *testing.T, c net.Conn, k int) string {
	t.Helper()
	var b bytes.Buffer
	if _, err := io.CopyN(&b, c, int64(k)); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func closeAll(t *testing.T, n *Network, cs ...net.Conn) {
	t.Helper()
	for _, c := range cs {
		_ = c.Close()
	}
	if k := n.Open(); k != 0 {
		t.Errorf("%d endpoints are still open", k)
	}
}

func TestNetwork_RemovingThrottleDrainsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		c, s := pair(t, n)
		n.Throttle("a", "b", 8)
		start := time.Now()
		mustWrite(t, c, "slow")

		n.Throttle("a", "b", 0)
		mustRead(t, s, 4)
		if took := time.Since(start); took != 0 {
			t.Errorf("the queued bytes arrived after %v, want no delay", took)
		}
		closeAll(t, n, c, s)
	})
}
