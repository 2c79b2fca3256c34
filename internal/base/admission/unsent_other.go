//go:build !linux

package admission

import "net"

func limitUnsent(net.Conn) {}

func hasUnsent(net.Conn) bool { return false }
