package fleet

import (
	"context"
	"io"
	"net"
	"sync"
)

// relayBytes is the size of the buffer for each direction of a connection.
const relayBytes = 4 << 10

// balance is a TCP load balancer. It relays each connection to the next backend that accepts it, until ctx is done.
func balance(ctx context.Context, l net.Listener, backends []string) {
	var relays sync.WaitGroup
	defer relays.Wait()
	context.AfterFunc(ctx, func() { _ = l.Close() })

	for turn := 0; ; turn++ {
		front, err := l.Accept()
		if err != nil {
			return
		}
		relays.Go(func() { relay(ctx, front, rotated(backends, turn)) })
	}
}

// rotated returns the addresses, starting with the nth.
func rotated(addrs []string, n int) []string {
	out := make([]string, len(addrs))
	for i := range out {
		out[i] = addrs[(n+i)%len(addrs)]
	}
	return out
}

func relay(ctx context.Context, front net.Conn, backends []string) {
	defer front.Close() //nolint:errcheck // the client notices

	var dialer net.Dialer
	for _, addr := range backends {
		back, err := dialer.DialContext(ctx, "tcp", addr)
		if err != nil {
			continue
		}

		stop := context.AfterFunc(ctx, func() { _ = back.Close() })
		var directions sync.WaitGroup
		directions.Go(func() { forward(back, front) })
		forward(front, back)
		directions.Wait()
		stop()
		return
	}
}

// forward copies until either side fails, and then closes the destination. It hides the types of the
// connections from io.CopyBuffer, which would otherwise splice them through a pipe of two more files.
func forward(to, from net.Conn) {
	_, _ = io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, relayBytes))
	_ = to.Close()
}
