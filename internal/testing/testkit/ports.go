package testkit

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"syscall"
	"testing"
)

// Reservation holds loopback ports until it is closed or garbage collected. It is for servers that
// restart on the same address, or whose address must be known before they start. Other servers should
// listen on port 0.
//
// The operating system does not assign a reserved port to another socket. A server in any process
// can listen on the port repeatedly, provided that it sets SO_REUSEADDR, as Go and Java do. While
// no server is listening, connections are refused. Nodes rely on this to detect that the leader's
// process has exited.
type Reservation struct {
	// Addrs are the reserved addresses, each "127.0.0.1:port".
	Addrs   []string
	sockets []io.Closer
}

// Reserve reserves n addresses.
func Reserve(n int) (*Reservation, error) {
	r := &Reservation{}
	add := r.addConnected
	if runtime.GOOS == "linux" {
		add = r.addBound
	}
	for range n {
		if err := add(); err != nil {
			return nil, errors.Join(fmt.Errorf("reserve a port: %w", err), r.Close())
		}
	}
	return r, nil
}

// Addrs reserves n addresses until the test has finished.
func Addrs(t testing.TB, n int) []string {
	t.Helper()
	r, err := Reserve(n)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r.Addrs
}

// Close releases the ports. It is idempotent.
func (r *Reservation) Close() (err error) {
	for _, s := range r.sockets {
		err = errors.Join(err, s.Close())
	}
	r.sockets = nil
	return err
}

// addBound reserves a port by binding a socket to it. The socket never listens.
func (r *Reservation) addBound() error {
	fd, err := openSocket()
	if err != nil {
		return err
	}

	r.sockets = append(r.sockets, os.NewFile(uintptr(fd), "reserved port"))
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		return err
	}

	bound, err := syscall.Getsockname(fd)
	if err != nil {
		return err
	}

	r.Addrs = append(r.Addrs, fmt.Sprintf("127.0.0.1:%d", bound.(*syscall.SockaddrInet4).Port))
	return syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
}

// openSocket creates a TCP socket that child processes do not inherit.
func openSocket() (int, error) {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()

	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return 0, err
	}
	syscall.CloseOnExec(fd)
	return fd, nil
}

// addConnected reserves a port by keeping an accepted connection open after its listener is closed.
// This is needed on macOS, where a bound but unconnected socket would block the server's bind and
// would drop connection attempts instead of refusing them. This kind of reservation is weaker.
// After cycling through its ephemeral range, a BSD kernel may assign the port to a listener that
// requests port 0.
func (r *Reservation) addConnected() (err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()

	dialed, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return err
	}

	r.sockets = append(r.sockets, dialed)
	accepted, err := l.Accept()
	if err != nil {
		return err
	}

	r.sockets = append(r.sockets, accepted)
	r.Addrs = append(r.Addrs, l.Addr().String())
	return nil
}
