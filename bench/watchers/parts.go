package watchers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

const (
	prefix = "w/"
	mib    = 1 << 20
)

// memoryGrowth returns the memory growth of each node and the total growth, in MiB.
func memoryGrowth(before, after []int64) (each []int64, sum int64) {
	for i := range after {
		each = append(each, (after[i]-before[i])/mib)
		sum += each[i]
	}
	return each, sum
}

// measureOne runs the single-watcher scenario. It measures the time between the response to a
// write and the delivery of the write's event, on the leader and on each follower.
func measureOne(ctx context.Context, b *bench) (err error) {
	c, err := client.New(b.cluster.Endpoints())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	if _, err := write(ctx, c, 100, time.Second, func(int) string { return prefix }); err != nil {
		return err
	}

	for _, addr := range b.cluster.Endpoints() {
		after, err := b.measureDelays(ctx, c, addr)
		if err != nil {
			return err
		}
		role := "a follower"
		if addr == c.State().LeaderAddr {
			role = "the leader"
		}
		b.report("delivery after commit, one watcher: p50 < 2 ms",
			"on %s p50 %s, p99 %s after the write's response, %d writes",
			role, round(load.Quantile(after, 0.5)), round(load.Quantile(after, 0.99)), len(after))
	}
	return nil
}

// measureDelays writes keys one at a time, and waits after each write until a watcher at addr receives the
// event. It returns the sorted delays between each response and its event.
func (b *bench) measureDelays(
	ctx context.Context,
	writer *client.Client,
	addr string,
) (after []time.Duration, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()

	w, err := pb.NewWatchClient(conn).Watch(ctx, &pb.WatchRequest{Filter: &pb.WatchFilter{KeyPrefix: prefix}})
	if err != nil {
		return nil, err
	}
	if _, err := w.Recv(); err != nil { // receive the hello message, after which every change is delivered
		return nil, err
	}

	arrived := make(chan time.Time, 1)
	go func() {
		defer close(arrived)
		for {
			m, err := w.Recv()
			if err != nil {
				return
			}
			if m.GetBatch() != nil {
				arrived <- time.Now()
			}
		}
	}()

	for begin := time.Now(); time.Since(begin) < b.duration; {
		if _, err := writer.Do(ctx, catalog.PutKV{Key: prefix, Value: timestampedValue()}); err != nil {
			return nil, err
		}
		responded := time.Now()
		at, ok := <-arrived
		if !ok {
			return nil, errors.New("the watch was closed")
		}
		after = append(after, max(at.Sub(responded), 0))
	}

	slices.Sort(after)
	return after, nil
}

// measureAll runs the scenario with many unfiltered watchers. Each watcher receives 100
// events per second.
func measureAll(ctx context.Context, b *bench) error {
	goal := fmt.Sprintf("%d watchers of 100 revisions/s: all delivered, p99 < 500 ms, a server grows by < 256 MB",
		b.watchers)
	return b.fanOut(ctx, goal, 100, b.watchers, func(int) string { return prefix }, func(int) string {
		return prefix + "k"
	})
}

// measureFiltered runs the scenario in which many watchers each watch a single key. The total write rate
// is 1,000 per second.
func measureFiltered(ctx context.Context, b *bench) error {
	goal := fmt.Sprintf("%d filtered watchers at 1,000 revisions/s: all delivered", b.watchers)
	return b.fanOut(ctx, goal, 1000, 1, func(i int) string { return fmt.Sprintf("%s%d/", prefix, i) },
		func(i int) string { return fmt.Sprintf("%s%d/", prefix, i%b.watchers) })
}

// fanOut writes keys and waits until each write has reached the expected number of watchers.
func (b *bench) fanOut(
	ctx context.Context, goal string, perSecond, reach int, watched, key func(int) string,
) (err error) {
	writer, err := client.New(b.cluster.Endpoints())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, writer.Close()) }()

	if _, err := write(ctx, writer, perSecond, time.Second, key); err != nil { // reach the baseline memory usage first
		return err
	}

	before, err := b.cluster.Resident()
	if err != nil {
		return err
	}

	c, err := b.openWatchers(ctx, b.watchers, watched)
	if err != nil {
		return err
	}

	n, err := write(ctx, writer, perSecond, b.duration, key)
	if err != nil {
		return errors.Join(err, c.close())
	}
	if err := c.awaitEvents(ctx, int64(n)*int64(reach)); err != nil {
		return errors.Join(err, c.close())
	}

	after, err := b.cluster.Resident()
	closeErr := c.close()
	if err := errors.Join(err, closeErr); err != nil {
		return err
	}

	each, _ := memoryGrowth(before, after)
	b.report(goal, "%d of %d events, p50 %s, p99 %s, max %s after the write started; servers grew by %v MiB",
		len(c.delays), n*reach, round(load.Quantile(c.delays, 0.5)), round(load.Quantile(c.delays, 0.99)),
		round(load.Quantile(c.delays, 1)), each)
	return nil
}

func round(d time.Duration) time.Duration { return d.Round(10 * time.Microsecond) }

// measureIdle measures how much server memory is used by watchers that receive no events.
func measureIdle(ctx context.Context, b *bench) error {
	before, err := b.cluster.Resident()
	if err != nil {
		return err
	}

	c, err := b.openWatchers(ctx, b.idle, func(int) string { return "none/" })
	if err != nil {
		return err
	}

	time.Sleep(3 * time.Second) // let the servers' garbage collectors catch up
	after, err := b.cluster.Resident()
	closeErr := c.close()
	if err := errors.Join(err, closeErr); err != nil {
		return err
	}

	each, sum := memoryGrowth(before, after)
	b.report(fmt.Sprintf("%d idle watchers < 400 MB", b.idle), "%d MiB in total, by node %v", sum, each)
	return nil
}

// pendingBytes is the size of the backlog that a stopped watcher accumulates before writes are
// measured.
const pendingBytes = 10 * mib

// measureStopped runs the stopped-watcher scenario. It measures write latency in alternating rounds. In
// one kind of round, the watcher keeps reading. In the other, the watcher's process is suspended.
func measureStopped(ctx context.Context, b *bench) (err error) {
	c, err := client.New(b.cluster.Endpoints())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	var readingP99, stoppedP99 []time.Duration
	for round := range 2 * b.rounds {
		// The order reading, stopped, stopped, reading cancels out performance drift.
		stop := round%4 == 1 || round%4 == 2
		w := exec.CommandContext(ctx, b.stave, "watch", "-o", "json", "--endpoints", strings.Join(b.cluster.Endpoints(), ","))
		out, err := w.StdoutPipe()
		if err != nil {
			return err
		}
		if err := w.Start(); err != nil {
			return err
		}

		d, err := b.withWatcher(ctx, c, w, out, stop)
		_ = w.Process.Kill() // the process may have exited already
		_ = w.Wait()         // as above
		if err != nil {
			return err
		}
		if stop {
			stoppedP99 = append(stoppedP99, d)
		} else {
			readingP99 = append(readingP99, d)
		}
	}

	slices.Sort(readingP99)
	slices.Sort(stoppedP99)
	reads := load.Quantile(readingP99, 0.5)
	stops := load.Quantile(stoppedP99, 0.5)
	b.report("one stopped watcher with 10 MB pending moves the p99 of writes by < 10 %",
		"%+.0f %%: median p99 %s with a reading watcher, %s with a stopped one, %d rounds of each: %v and %v",
		100*(float64(stops)/float64(reads)-1), round(reads), round(stops), b.rounds, readingP99, stoppedP99)
	return nil
}

// withWatcher returns the p99 write latency while one watcher is connected. If stop is true, the
// watcher's process is suspended with SIGSTOP. If stop is false, the watcher keeps reading.
func (b *bench) withWatcher(
	ctx context.Context, c *client.Client, w *exec.Cmd, out io.Reader, stop bool,
) (time.Duration, error) {
	var read atomic.Int64
	go func() {
		buf := make([]byte, 64<<10)
		for {
			n, err := out.Read(buf)
			read.Add(int64(n))
			if err != nil {
				return
			}
		}
	}()

	value := make([]byte, 100<<10)
	for begin := time.Now(); read.Load() == 0; { // wait until the watch is established
		if _, err := c.Do(ctx, catalog.PutKV{Key: prefix, Value: value[:1]}); err != nil {
			return 0, err
		}
		if time.Since(begin) > deliveryTimeout {
			return 0, errors.New("the watcher printed nothing")
		}
	}

	if stop {
		if err := w.Process.Signal(syscall.SIGSTOP); err != nil {
			return 0, err
		}
	}

	for range pendingBytes / len(value) {
		if _, err := c.Do(ctx, catalog.PutKV{Key: prefix, Value: value}); err != nil {
			return 0, err
		}
	}

	res := load.Run(ctx, load.Options{
		Callers: 16, Warmup: time.Second, Duration: b.duration / 2, Timeout: deliveryTimeout,
	}, func(ctx context.Context, caller, _ int) error {
		_, err := c.Do(ctx, catalog.PutKV{Key: fmt.Sprint(prefix, caller), Value: value[:200]})
		return err
	})
	return res.Quantile(0.99), errors.Join(res.First, context.Cause(ctx))
}
