package admission

import (
	"encoding/binary"
	"net"
	"os"
	"syscall"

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

// inspect reports whether c is an open socket for which the condition holds.
func inspect(c net.Conn, condition func(fd int) bool) (holds bool) {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}

	_ = raw.Control(func(fd uintptr) { holds = condition(int(fd)) }) // it fails if the socket is closed
	return holds
}

func hasQueued(c net.Conn, queue uint) bool {
	return inspect(c, func(fd int) bool {
		n, err := unix.IoctlGetInt(fd, queue)
		return err == nil && n > 0
	})
}

func hasUnsent(c net.Conn) bool { return hasQueued(c, unix.SIOCOUTQ) }
func hasUnread(c net.Conn) bool { return hasQueued(c, unix.SIOCINQ) }

// hasPeerClosed reports whether the peer has closed or reset the connection, even if some input is still unread.
func hasPeerClosed(c net.Conn) bool {
	return inspect(c, func(fd int) bool {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		return err == nil && n > 0
	})
}

// awaitPoller returns once the runtime has woken the readers of all sockets that have input now. It does so by
// waiting for an event of its own, because epoll reports events in the order in which they occurred.
func awaitPoller() {
	fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return // without a free descriptor, the caller only loses some precision
	}
	event := os.NewFile(uintptr(fd), "event")
	defer event.Close() //nolint:errcheck // it holds no data

	raw, err := event.SyscallConn()
	if err != nil {
		return
	}

	// The event must occur in the callback, because Read ignores earlier ones.
	signaled := false
	_ = raw.Read(func(uintptr) (done bool) { // as above
		if signaled {
			return true
		}
		signaled = true
		_, err := unix.Write(fd, binary.NativeEndian.AppendUint64(nil, 1))
		return err != nil
	})
}
