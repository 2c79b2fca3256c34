package raftnet

import (
	"net"
	"net/netip"
	"strings"
)

// HasZeroPort reports whether addr, a "host:port", lets the system choose the port.
func HasZeroPort(addr string) bool { return strings.HasSuffix(addr, ":0") }

// FillPort replaces port 0 in addr with the port of the bound address. If addr has any other port,
// it is returned unchanged.
func FillPort(addr, bound string) string {
	_, port, err := net.SplitHostPort(bound)
	if err != nil || !HasZeroPort(addr) {
		return addr
	}
	return strings.TrimSuffix(addr, "0") + port
}

// SameAddr reports whether two "host:port" addresses differ at most in spelling.
func SameAddr(a, b string) bool { return canonicalAddr(a) == canonicalAddr(b) }

func canonicalAddr(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String()
	}
	return net.JoinHostPort(strings.ToLower(strings.TrimSuffix(host, ".")), strings.TrimLeft(port, "0"))
}
