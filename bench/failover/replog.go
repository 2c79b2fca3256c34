package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	plainTable = "bench.plain"
	// keysPerTarget is the number of writers for each table or partition. Each has its own key.
	keysPerTarget = 8
)

// machines runs servers of package replog in this process, with their logs in memory.
type machines struct {
	*options
	nodes  *cluster.Cluster
	admin  *client.Client
	parent string
	byAddr map[string]*machine
}

func (o *options) runReplog(ctx context.Context, nodes *cluster.Cluster, c *client.Client) (_ []result, err error) {
	ms := &machines{options: o, nodes: nodes, admin: c, byAddr: map[string]*machine{}}
	ms.parent, err = os.MkdirTemp(o.dir, "tablets")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(ms.parent)) }()

	var all []*machine
	for id := range catalog.ServerID(o.servers) {
		m := &machine{machines: ms, id: id, addr: fmt.Sprintf("ts%d:9123", id)}
		ms.byAddr[m.addr] = m
		all = append(all, m)
	}
	for _, m := range all {
		if err := m.start(ctx); err != nil {
			return nil, err
		}
		defer m.kill()
	}
	if _, err := c.Do(ctx, o.createTable(plainTable)); err != nil {
		return nil, err
	}
	if err := o.createPartitions(ctx, c); err != nil {
		return nil, err
	}

	// Opening the new logs is not part of the events.
	ownCPUTime := func() time.Duration {
		d, _ := cluster.ProcessCPUTime(os.Getpid()) // without it, the events only start too early
		return d
	}
	if err := awaitQuiet(ctx, ownCPUTime, quietCPU); err != nil {
		return nil, err
	}

	restarts, err := ms.underWrites(ctx, "restarts", func(ctx context.Context) error { return ms.restartAll(ctx, all) })
	if err != nil {
		return nil, err
	}
	crash, err := ms.underWrites(ctx, "crash", func(ctx context.Context) error {
		all[victim].kill()
		return platform.Sleep(ctx, 2*o.ttl)
	})
	return append(restarts, crash...), err
}

// restartAll restarts each server once all ISRs are complete.
func (ms *machines) restartAll(ctx context.Context, all []*machine) error {
	isBehind := func() bool {
		for _, m := range all {
			if m.server.Load().Metrics().UnderReplicated > 0 {
				return true
			}
		}
		return false
	}

	for _, m := range all {
		if err := m.server.Load().Close(); err != nil {
			return err
		}
		m.kill()
		if err := m.start(ctx); err != nil {
			return err
		}
		for isBehind() {
			if err := platform.Sleep(ctx, time.Second); err != nil {
				return err
			}
		}
	}
	return nil
}

// underWrites runs an event, and returns the longest write to an old partition, the newest one, and a table without
// any.
func (ms *machines) underWrites(ctx context.Context, event string, run func(context.Context) error) ([]result, error) {
	targets := []struct{ name, table, partition string }{
		{"old_partition", table, partitionName(ms.partitions / 2)},
		{"newest_partition", table, partitionName(ms.partitions - 1)},
		{"plain_table", plainTable, ""},
	}

	group, ctx := errgroup.WithContext(ctx)
	writing, stopWriting := context.WithCancel(ctx)
	defer stopWriting()
	var opened sync.WaitGroup
	longest := make([][keysPerTarget]time.Duration, len(targets))
	for i, target := range targets {
		router, err := ms.admin.OpenRouter(ctx, target.table)
		if err != nil {
			return nil, err
		}
		defer router.Close()

		for key := range int32(keysPerTarget) {
			row := []routing.Value{routing.Int(key), routing.String(target.partition)}
			opened.Add(1)
			group.Go(func() error {
				err := router.Do(ctx, row, ms.send) // it waits for the new logs
				opened.Done()
				for err == nil && platform.Sleep(writing, writeInterval) == nil {
					start := time.Now()
					err = router.Do(ctx, row, ms.send, client.Idempotent())
					longest[i][key] = max(longest[i][key], time.Since(start))
				}
				return err
			})
		}
	}

	opened.Wait()
	group.Go(func() error {
		defer stopWriting()
		return run(ctx)
	})
	if err := group.Wait(); err != nil {
		return nil, err
	}

	var results []result
	for i, target := range targets {
		results = append(results, result{event, target.name, slices.Max(longest[i][:]).Seconds()})
	}
	return results, nil
}

func (ms *machines) send(ctx context.Context, r routing.Route) error {
	server := ms.byAddr[r.Addr()].server.Load()
	if server == nil {
		return errRefused
	}
	_, err := server.Append(ctx, r.Request(), []byte("row"))
	return err
}

var errRefused = &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: "connection refused"}

// machine is a tablet server and its replog.Store.
type machine struct {
	*machines
	id     catalog.ServerID
	addr   string
	client *client.Client
	server atomic.Pointer[replog.Server] // nil after a crash
	logs   sync.Map                      // routing.TableBucket to *memoryLog
}

func (m *machine) start(ctx context.Context) (err error) {
	m.client, err = client.New(m.nodes.Endpoints())
	if err != nil {
		return err
	}

	server, err := replog.Start(ctx, m.client, replog.Config{Store: m, Tablet: tablet.Config{
		ID: m.id, Addr: m.addr, Dir: filepath.Join(m.parent, fmt.Sprint(m.id)), TTL: m.ttl,
		DrainTimeout: m.ttl / 2, Logger: slog.New(slog.DiscardHandler),
	}})
	m.server.Store(server)
	return err
}

// kill stops the server without a handover.
func (m *machine) kill() {
	if server := m.server.Swap(nil); server != nil {
		_ = m.client.Close() // the lease is left to expire
		_ = server.Close()   // it cannot reach the cluster
	}
}

func (m *machine) Open(id routing.TableBucket) (replog.Log, error) {
	log, _ := m.logs.LoadOrStore(id, &memoryLog{})
	return log.(*memoryLog), nil
}

func (m *machine) Delete(context.Context, tablet.Deletion) error { return errors.ErrUnsupported }

func (m *machine) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	leader := m.byAddr[addr].server.Load()
	if leader == nil {
		return nil, errRefused
	}
	return leader.ServeFetch(ctx, request)
}

type memoryLog struct{ records []replog.Record }

func (l *memoryLog) Read(from catalog.LogOffset, _ int) ([]replog.Record, error) {
	return slices.Clone(l.records[from:]), nil
}

func (l *memoryLog) Append(records []replog.Record) error {
	l.records = append(l.records, records...)
	return nil
}

func (l *memoryLog) Truncate(end catalog.LogOffset) error {
	l.records = l.records[:min(end, l.End())]
	return nil
}

func (l *memoryLog) End() catalog.LogOffset { return catalog.LogOffset(len(l.records)) }
func (l *memoryLog) Sync() error            { return nil }
func (l *memoryLog) Close() error           { return nil }
