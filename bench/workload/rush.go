package workload

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"
	"time"

	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/bench/target"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

// callSamples matches the Prometheus samples that count a router's batched and unary calls.
const callSamples = `stave_server_(stream_(commands|reads)_total|` +
	`requests_total.*(RegisterClient|CreatePartitions|GetLayout|EnsureLayout)")`

// rushTimeout limits one repetition. If the load generator is starved of CPU time, its clients time
// out and reconnect indefinitely.
const rushTimeout = 30 * time.Second

// rowWriter is an application process with its own client, router and tablet server connections.
type rowWriter struct {
	client  *client.Client
	router  *client.Router
	conns   map[string]net.Conn
	in      bufio.Reader
	retries int
}

func (w *rowWriter) open(ctx context.Context, endpoints, tablets []string) (err error) {
	w.conns = map[string]net.Conn{}
	for _, addr := range tablets {
		w.conns[addr], err = dial(ctx, addr)
		if err != nil {
			return err
		}
	}
	w.client, err = client.New(endpoints)
	if err != nil {
		return err
	}
	w.router, err = w.client.OpenRouter(ctx, routedTable)
	return err
}

// write sends a request for one row to serveChecks.
func (w *rowWriter) write(ctx context.Context, id, day int) error {
	w.retries = 0
	row := []routing.Value{routing.BigInt(int64(id)), routing.String(target.PartitionName(day))}
	return w.router.Do(ctx, row, func(_ context.Context, r routing.Route) error {
		conn := w.conns[r.Addr()]
		if _, err := fmt.Fprintln(conn, r.Request()); err != nil {
			return err
		}
		w.in.Reset(conn)
		response, err := w.in.ReadString('\n')
		if err != nil || response == "\n" {
			return err
		}
		w.retries++
		return routing.ParseError(response)
	}, client.CreatePartition())
}

// measureRush measures how long it takes until many routers have written to the same new partition.
func measureRush(ctx context.Context, t *trial) error {
	admin, tablets, err := t.startTable(ctx)
	if err != nil {
		return err
	}

	_, err = admin.Do(ctx, catalog.CreatePartitions{
		Table: routedTable, Specs: []catalog.PartitionSpec{{{Key: "day", Value: target.PartitionName(0)}}},
	})
	if err != nil {
		return err
	}

	for rep := range t.Reps {
		err = errors.Join(err, t.rushDay(ctx, tablets, 1+rep))
	}
	return err
}

// rushDay uses new writers, because a client that has only routed rows for a day is not registered.
func (t *trial) rushDay(ctx context.Context, tablets []string, day int) error {
	ctx, cancel := context.WithTimeout(ctx, rushTimeout)
	defer cancel()

	writers := make([]rowWriter, t.key.Size)
	defer func() {
		var group sync.WaitGroup
		for i := range writers {
			if c := writers[i].client; c != nil {
				group.Go(func() { _ = c.Close() }) // a leftover registration is harmless
			}
		}
		group.Wait()
	}()

	err := load.Each(ctx, 32, len(writers), func(_ context.Context, i int) error {
		if err := writers[i].open(ctx, t.cluster.Endpoints(), tablets); err != nil {
			return err
		}
		return writers[i].write(ctx, i, 0)
	})
	if err != nil {
		return err
	}

	runtime.GC()
	if err := platform.Sleep(ctx, t.Scale.Warmup); err != nil {
		return err
	}
	return t.measureRush(ctx, writers, day)
}

func (t *trial) measureRush(ctx context.Context, writers []rowWriter, day int) error {
	before, errBefore := t.rushTotals(ctx)
	stop := t.profile(ctx, time.Second)
	begin := time.Now()
	err := load.Each(ctx, len(writers), len(writers), func(ctx context.Context, i int) error {
		return writers[i].write(ctx, i, day)
	})

	took := time.Since(begin)
	after, errAfter := t.rushTotals(ctx)
	errProfile := stop()
	if err := errors.Join(errBefore, err, errAfter, errProfile); err != nil {
		return err
	}

	for i := range writers {
		after[report.Retries] += float64(writers[i].retries)
	}

	t.add(report.Millis, millis(took))
	for _, metric := range []string{
		report.ServerCPU, report.ClientCPU, report.Calls, report.Commands, report.Entries, report.Retries,
	} {
		t.add(metric, after[metric]-before[metric])
	}
	return nil
}

// rushTotals returns the cluster's counters, and the CPU times per router.
func (t *trial) rushTotals(ctx context.Context) (map[string]float64, error) {
	totals := map[string]float64{}
	times, err := t.cpuTimes()
	if err != nil {
		return nil, err
	}

	perRouter := func(i int) float64 { return float64(times[i].Microseconds()) / float64(t.key.Size) }
	totals[report.ClientCPU] = perRouter(len(times) - 1)
	for i := range t.cluster.Endpoints() {
		totals[report.ServerCPU] += perRouter(i)
		sum, err := t.cluster.Metrics(ctx, i)
		if err != nil {
			return nil, err
		}
		totals[report.Calls] += sum(callSamples)
		totals[report.Commands] = max(totals[report.Commands], sum("stave_catalog_revision"))
		totals[report.Entries] = max(totals[report.Entries], sum("stave_raft_last_index"))
	}
	return totals, nil
}
