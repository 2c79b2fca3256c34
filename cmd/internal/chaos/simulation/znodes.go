package simulation

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/base/admission"
	zk "github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/internal/zookeeper"
)

// usesZnodes reports whether the nodes serve ZooKeeper clients. Half of the runs have no ZooKeeper
// clients, because expiring sessions add log entries, which can hide bugs that occur only when the
// log is idle.
func (w *world) usesZnodes() bool { return w.cfg.Seed%2 == 1 }

func (m *machine) zooKeeperAddr() string { return m.name + ":2181" }

// serveZooKeeper starts the ZooKeeper listener of an open node.
func (p *process) serveZooKeeper(log *slog.Logger) error {
	l, err := p.port.Listen(p.machine.zooKeeperAddr())
	if err != nil {
		return err
	}
	p.zk, err = zookeeper.Start([]zookeeper.Port{{Listener: l}}, zookeeper.Config{
		Node: p.node, MinTimeout: zookeeper.MinTimeout, MaxTimeout: zookeeper.MaxTimeout,
		Limits: admission.Limits{
			Memory: admission.NewBudget(64 << 20), Connections: admission.NewBudget(256), MaxPending: 64,
		},
		Logger: log, Registerer: prometheus.NewRegistry(),
	}, func(error) {}) // the listener fails only when the process is killed
	return err
}

func (w *world) dialZooKeeper(ctx context.Context, m *machine) (net.Conn, error) {
	return w.net.Host(cluster.ClientHost).Dial(ctx, m.zooKeeperAddr())
}

// runZnodeLoad runs the znode workloads until ctx is done. The clients also try to connect to
// replaced machines. They can reach both sides of a partition, but not a paused machine.
func (w *world) runZnodeLoad(ctx context.Context) {
	if !w.usesZnodes() {
		return
	}

	load := &history.ZnodeLoad{
		History: w.calls.History, Seed: w.cfg.Seed, Quiet: w.calls.quiet.Load,
		Dial: func(ctx context.Context, r *rand.Rand) (net.Conn, error) {
			return w.dialZooKeeper(ctx, pick(r, w.all()))
		},
	}

	var callers sync.WaitGroup
	for i, kind := range []string{
		history.ZnodeRegisters, history.ZnodeOrder, history.ZnodeWatches, history.ZnodeLocks,
	} {
		for k := range 2 {
			callers.Go(func() { load.Run(ctx, kind, 30+2*i+k, 150*time.Millisecond) })
		}
	}
	callers.Wait()
}

// checkZooKeeperPorts checks that every member of a recovered cluster can execute a znode write.
func (w *world) checkZooKeeperPorts(ctx context.Context) error {
	if !w.usesZnodes() {
		return nil
	}

	for _, m := range w.members() {
		err := cluster.Until(ctx, writeTimeout, func(ctx context.Context) string {
			if err := w.writeZnode(ctx, m); err != nil {
				return err.Error()
			}
			return ""
		})
		if err != nil {
			return fmt.Errorf("%s is not serving ZooKeeper clients after recovery: %w; %s", m.name, err, w.describe())
		}
	}
	return nil
}

func (w *world) writeZnode(ctx context.Context, m *machine) error {
	raw, err := w.dialZooKeeper(ctx, m)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })() // the write has timed out

	conn, err := zk.Connect(raw, zk.Session{Timeout: writeTimeout})
	if err != nil {
		return err
	}
	defer conn.Close()

	f, err := conn.Do(zk.SetData("/", nil, zk.Any))
	if err == nil && f.Code != 0 {
		err = fmt.Errorf("setData failed with code %d", f.Code)
	}
	return err
}
