package watchers

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// measureRounds runs a closed loop: it writes one key and waits until all watchers have received the
// event. It reports the throughput, and the CPU time that the watchers and the servers use per
// delivery.
func measureRounds(ctx context.Context, b *bench) (err error) {
	writer, err := client.New(b.cluster.Endpoints())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, writer.Close()) }()

	c, err := b.openWatchers(ctx, b.watchers, func(int) string { return prefix })
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.close()) }()

	own, servers, err := b.cpuTime()
	if err != nil {
		return err
	}

	res := load.Run(ctx, load.Options{Callers: 1, Duration: b.duration}, func(ctx context.Context, _, _ int) error {
		want := c.events.Load() + int64(b.watchers)
		if _, err := writer.Do(ctx, catalog.PutKV{Key: prefix, Value: timestampedValue()}); err != nil {
			return err
		}
		return c.awaitEvents(ctx, want)
	})

	ownAfter, serversAfter, err := b.cpuTime()
	if err = errors.Join(err, res.First); err != nil {
		return err
	}

	n := time.Duration(c.events.Load())
	b.report(fmt.Sprintf("%d watchers, %d per client, one write at a time", b.watchers, b.perClient),
		"%.0f deliveries/s, p50 %s until all have the event; CPU time per delivery: %s in the watchers, %s in the servers",
		res.PerSecond()*float64(b.watchers), round(res.Quantile(0.5)), (ownAfter-own)/n, (serversAfter-servers)/n)
	return nil
}

// cpuTime returns the CPU time that this process and all servers have used.
func (b *bench) cpuTime() (own, servers time.Duration, err error) {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0, 0, err
	}
	each, err := b.cluster.CPUTime()
	for _, d := range each {
		servers += d
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()), servers, err
}
