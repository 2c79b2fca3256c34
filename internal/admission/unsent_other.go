//go:build !linux

package admission

import "net"

func limitUnsent(net.Conn) {}
