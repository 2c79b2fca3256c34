package admission

import (
	"errors"
	"net"
	"testing"
	"time"
)

func TestListener_QueuesLittleForPeerThatDoesNotRead(t *testing.T) {
	raw, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()

	peer, err := net.Dial("tcp", raw.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()

	peer.(*net.TCPConn).SetReadBuffer(64 << 10)
	c, err := NewListener(raw, 1, nil).Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
	if n, _ := c.Write(make([]byte, 8<<20)); n > 512<<10 {
		t.Errorf("the kernel accepted %d bytes, want at most 512 KiB", n)
	}
}

// listenAndSend returns a listener, and a client that has sent one byte to it.
func listenAndSend(t *testing.T) (*Listener, net.Conn) {
	t.Helper()
	raw, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = raw.Close() })

	peer, err := net.Dial("tcp", raw.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = peer.Close() })

	if _, err := peer.Write([]byte{1}); err != nil {
		t.Fatal(err)
	}
	return NewListener(raw, 1, func() {}), peer
}

func TestLimitHandshakes_SkipsAbandonedConnection(t *testing.T) {
	for _, abandoned := range []bool{false, true} {
		l, peer := listenAndSend(t)
		if abandoned {
			_ = peer.Close()
		}

		c, err := LimitHandshakes(l).Accept()
		if err != nil {
			t.Fatal(err)
		}
		for abandoned && !ConnOf(c).IsAbandoned() {
			time.Sleep(time.Millisecond) // the kernel may deliver the FIN later
		}

		if _, err := c.Read(make([]byte, 1)); errors.Is(err, net.ErrClosed) != abandoned {
			t.Errorf("abandoned = %t: Read returned %v", abandoned, err)
		}
		_ = c.Close()
	}
}

func acceptWithUnreadInput(t *testing.T) (*Listener, *Conn) {
	t.Helper()
	l, _ := listenAndSend(t)
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = accepted.Close() })

	c := ConnOf(accepted)
	for !hasUnread(c.Conn) {
		time.Sleep(time.Millisecond)
	}
	return l, c
}

func TestListener_KeepsConnectionWhoseInputIsUnread(t *testing.T) {
	l, c := acceptWithUnreadInput(t)
	c.isReading.Store(true)
	c.stall.start(time.Now().Add(-time.Hour))
	if stalled, _ := l.takeReplaceable(); stalled != nil {
		t.Error("the connection was replaced because the server has not read its input")
	}
}

// Otherwise, a peer could keep its place during any delay that it has caused, by sending one more byte.
func TestListener_ReplacesDelayedConnectionWhoseInputIsUnread(t *testing.T) {
	l, c := acceptWithUnreadInput(t)
	c.stall.start(time.Now().Add(-time.Hour))
	if stalled, _ := l.takeReplaceable(); stalled != c {
		t.Error("the connection was kept because of input that the server is not waiting for")
	}
}
