package watchers

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// These constants define the write load for the unread-watch scenario. The load is 10 MB per
// second.
const (
	floodCallers = 10
	floodBytes   = 10_000
	floodPause   = 10 * time.Millisecond // per caller
	windowBytes  = 64 << 10
)

// measureUnread runs the scenario in which watches are never read, and measures the memory usage of one
// node.
func measureUnread(ctx context.Context, b *bench) (err error) {
	addr := b.cluster.Endpoints()[0]
	writer, err := client.New([]string{addr})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, writer.Close()) }()

	// Fill the watch history first, so that the node reaches its baseline memory usage.
	if _, err := flood(ctx, writer, b.duration); err != nil {
		return err
	}

	before, err := b.cluster.Resident()
	if err != nil {
		return err
	}

	conns := make([]*grpc.ClientConn, (b.idle+b.perClient-1)/b.perClient)
	for i := range conns {
		// Use static flow control windows. Dynamic windows would grow until the client buffers
		// gigabytes.
		conns[i], err = grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithStaticStreamWindowSize(windowBytes), grpc.WithStaticConnWindowSize(windowBytes))
		if err != nil {
			return err
		}
		defer conns[i].Close() //nolint:errcheck // the connection is no longer used
	}

	life, end := context.WithCancel(ctx)
	defer end()

	err = load.Each(ctx, 32, b.idle, func(_ context.Context, i int) error {
		w, err := pb.NewWatchClient(conns[i/b.perClient]).Watch(life, &pb.WatchRequest{Grouped: true})
		if err != nil {
			return err
		}
		_, err = w.Recv() // read only the hello message
		return err
	})
	if err != nil {
		return err
	}

	for _, d := range []time.Duration{b.duration, unreadAfter} {
		rate, err := flood(ctx, writer, d)
		if err != nil {
			return err
		}
		after, err := b.cluster.Resident()
		if err != nil {
			return err
		}
		_, sum := memoryGrowth(before, after)
		b.report(fmt.Sprintf("%d watches that are never read", b.idle),
			"the server grew by %d MiB after %s more, %.1f MB/s of events", sum, d, rate)
	}
	return nil
}

// unreadAfter is a duration long enough for a server to cancel a watch that is not being read.
const unreadAfter = 70 * time.Second

// flood writes for the duration d and returns the throughput in MB/s.
func flood(ctx context.Context, c *client.Client, d time.Duration) (float64, error) {
	value := make([]byte, floodBytes)
	res := load.Run(ctx, load.Options{Callers: floodCallers, Duration: d, Timeout: deliveryTimeout},
		func(ctx context.Context, caller, _ int) error {
			due := time.After(floodPause)
			_, err := c.Do(ctx, catalog.PutKV{Key: fmt.Sprint(prefix, caller), Value: value})
			<-due
			return err
		})
	return res.PerSecond() * floodBytes / 1e6, errors.Join(res.First, context.Cause(ctx))
}
