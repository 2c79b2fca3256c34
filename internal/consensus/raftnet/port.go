package raftnet

import (
	"net"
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
