package admission

import (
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
