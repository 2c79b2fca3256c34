//go:build !linux

package admission

import "net"

// LimitUnsent has no effect on this platform.
func LimitUnsent(net.Conn) {}

func hasUnsent(net.Conn) bool     { return false }
func hasUnread(net.Conn) bool     { return false }
func hasPeerClosed(net.Conn) bool { return false }
func awaitPoller()                {}
