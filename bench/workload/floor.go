package workload

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"

	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/bench/report"
)

// floorFileBytes is the size of the file that the floor workload overwrites.
const floorFileBytes = 4 << 20

// measureFloor measures the minimum latency of a replicated durable write on this machine: a round trip
// from the client to the leader, one from the leader to a follower, and one fdatasync. It also
// measures the parts. The file is written in advance, so that a sync does not have to update metadata.
func measureFloor(ctx context.Context, t *trial) error {
	f, err := os.CreateTemp(t.Dir, "bench-floor-")
	if err != nil {
		return err
	}

	t.cleanups = append(t.cleanups, func() error { return errors.Join(f.Close(), os.Remove(f.Name())) })
	// Small writes keep the kernel from caching the file in large folios, which are slower to sync.
	page := make([]byte, os.Getpagesize())
	for range floorFileBytes / len(page) {
		if _, err := f.Write(page); err != nil {
			return err
		}
	}

	if err := f.Sync(); err != nil {
		return err
	}

	var offset int64
	fsync := func() error {
		offset = (offset + int64(len(value))) % (floorFileBytes - int64(len(value)))
		if _, err := f.WriteAt(value, offset); err != nil {
			return err
		}
		return syscall.Fdatasync(int(f.Fd()))
	}

	roundTrip, err := t.serveOverLoopback(func() error { return nil })
	if err != nil {
		return err
	}

	follower, err := t.serveOverLoopback(fsync)
	if err != nil {
		return err
	}

	leader, err := t.serveOverLoopback(follower)
	if err != nil {
		return err
	}

	for _, part := range []struct {
		metric string
		call   func() error
	}{{report.Sync, fsync}, {report.RoundTrip, roundTrip}, {report.P50, leader}} {
		res := load.Run(ctx, load.Options{Callers: 1, Duration: t.Scale.Window / 4},
			func(context.Context, int, int) error { return part.call() })
		if res.First != nil {
			return res.First
		}
		t.add(part.metric, millis(res.Quantile(0.5)))
	}
	return nil
}

// serveOverLoopback returns a function that calls f through a loopback connection, with one value as the
// request and as the response.
func (t *trial) serveOverLoopback(f func() error) (call func() error, err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer l.Close() //nolint:errcheck // only needed for one connection

	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return nil, err
	}

	server, err := l.Accept()
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}

	var group sync.WaitGroup
	var failed error
	group.Go(func() {
		err := serveCalls(server, f)
		failed = errors.Join(err, server.Close())
	})

	t.cleanups = append(t.cleanups, func() error {
		err := client.Close()
		group.Wait()
		return errors.Join(err, failed)
	})
	response := make([]byte, len(value))
	return func() error {
		if _, err := client.Write(value); err != nil {
			return err
		}
		_, err := io.ReadFull(client, response)
		return err
	}, nil
}

// serveCalls calls f for each request, and echoes the request as the response.
func serveCalls(conn net.Conn, f func() error) error {
	request := make([]byte, len(value))
	for {
		if _, err := io.ReadFull(conn, request); err != nil {
			return nil // the client has closed the connection
		}
		if err := f(); err != nil {
			return err
		}
		if _, err := conn.Write(request); err != nil {
			return err
		}
	}
}
