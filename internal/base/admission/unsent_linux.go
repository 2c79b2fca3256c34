package admission

import (
	"net"

	"golang.org/x/sys/unix"
)

// maxUnsentBytes is how much data a socket queues beyond what the peer has room for.
const maxUnsentBytes = 64 << 10

// LimitUnsent keeps a peer that does not read from filling a send buffer of several megabytes,
// which counts toward a container's memory limit. Unlike a small buffer, the option does not limit
// the data in flight on a long link.
func LimitUnsent(c net.Conn) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return
	}
	if raw, err := tcp.SyscallConn(); err == nil {
		// The connection also works without the option.
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsentBytes)
		})
	}
}

func hasUnsent(c net.Conn) (unsent bool) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return false
	}

	_ = raw.Control(func(fd uintptr) { // a closed socket has no data
		n, err := unix.IoctlGetInt(int(fd), unix.SIOCOUTQ)
		unsent = err == nil && n > 0
	})
	return unsent
}
