package testkit

import (
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"
)

func TestReserve_HeldAcrossRestarts(t *testing.T) {
	var portable Reservation
	if err := portable.addConnected(); err != nil {
		t.Fatal(err)
	}
	defer portable.Close()

	for _, addr := range append(Addrs(t, 1), portable.Addrs...) {
		for range 3 {
			if _, err := net.Dial("tcp", addr); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Fatalf("Dial while no server is listening: err = %v, want ECONNREFUSED", err)
			}

			other := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(addr))}
			if _, err := other.Dial("tcp", "127.0.0.1:1"); !errors.Is(err, syscall.EADDRINUSE) {
				t.Fatalf("Dial from the reserved port: err = %v, want EADDRINUSE", err)
			}

			l, err := net.Listen("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}

			c, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(c.Close(), l.Close()); err != nil {
				t.Fatal(err)
			}
		}
	}
}
