package workload

import (
	"context"
	"net"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/target"
)

// measureWrites measures durable writes. The bare group has no keys, and thus no target.Session.
func measureWrites(ctx context.Context, t *trial) error {
	if t.system() != cluster.Bare {
		return calls(put, false)(ctx, t)
	}

	c, err := dial(ctx, t.cluster.Endpoints()[t.leader])
	if err != nil {
		return err
	}

	request := append([]byte{target.RecordBytes}, value...)
	response := make([]byte, 1)
	return t.measure(ctx, 1, 1, func(context.Context, int, int) error {
		if _, err := c.Write(request); err != nil {
			return err
		}
		_, err := c.Read(response)
		return err
	})
}

// dial opens a connection that is closed when ctx is done.
func dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}

	context.AfterFunc(ctx, func() { _ = c.Close() })
	return c, nil
}
