package raftnode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A write on any node can be read on every node, and a leader that stops is replaced without data
// loss.
func TestNode_WriteReadFailOver(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.propose(c.leader(), catalog.CreateDatabase{Name: "shop"})
		for i, n := range c.followers() {
			c.propose(n, catalog.CreateDatabase{Name: fmt.Sprintf("via_follower_%d", i)})
		}

		for id, n := range c.nodes {
			st, err := n.Read(c.timeout(5*time.Second), Linearizable)
			if err != nil {
				t.Fatalf("read at %s: %v", id, err)
			}
			if got := st.Counts().Databases; got != 3 {
				t.Errorf("%s read %d databases, want 3", id, got)
			}
		}

		old := c.leader()
		c.stop(old.cfg.ID)
		c.propose(c.leader(), catalog.CreateDatabase{Name: "after"})
		c.start(old.cfg.ID)
		c.converge()
		for id, n := range c.nodes {
			if got := n.fsm.State().Counts().Databases; got != 4 {
				t.Errorf("%s has %d databases, want 4", id, got)
			}
		}
	})
}

// One follower proposes commands, and the other reads and watches their effects, across a
// leadership transfer.
func TestNode_RescaleAndWatchOnFollowers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		leader := c.leader()
		writer := c.followers()[0]
		reader := c.followers()[1]
		ctx := c.timeout(time.Minute)
		day := func(name string) []catalog.PartitionSpec {
			return []catalog.PartitionSpec{{{Key: "dt", Value: name}}}
		}

		for _, cmd := range []catalog.Command{
			catalog.CreateDatabase{Name: "shop", IfNotExists: true},
			catalog.CreateTable{
				Table:         "shop.orders",
				Columns:       []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
				PartitionKeys: []string{"dt"},
				Buckets:       catalog.Some[int32](4),
			},
			catalog.CreatePartitions{Table: "shop.orders", Specs: day("monday")},
			catalog.RescaleTable{Table: "shop.orders", Buckets: 6},
			catalog.CreatePartitions{Table: "shop.orders", Specs: day("tuesday")},
		} {
			if res := c.propose(writer, cmd); !res.Changed {
				t.Fatalf("%s changed nothing", cmd.Kind())
			}
		}

		st := testkit.Must(reader.Read(ctx, Linearizable))(t)
		table, ok := st.Table("shop.orders")
		if !ok {
			t.Fatal("the table does not exist")
		}
		for name, want := range map[string]int32{"monday": 4, "tuesday": 6} {
			partition, ok := st.Partition(table.ID, name)
			if !ok {
				t.Fatalf("partition %s does not exist", name)
			}
			if got := testkit.Must(catalog.EffectiveCount(table, partition))(t); got != want {
				t.Errorf("%s has %d buckets, want %d", name, got, want)
			}
		}

		rescale := catalog.RescaleTable{Table: "shop.orders", Buckets: 8, ExpectedEpoch: catalog.Some(table.Epoch + 1)}
		if _, err := writer.Propose(ctx, rescale); !errors.Is(err, catalog.ErrVersionConflict) {
			t.Errorf("a rescale with the wrong epoch returned %v, want a version conflict", err)
		}

		sub := testkit.Must(reader.Watch(watch.Options{From: st.Revision()}))(t)
		defer sub.Close()

		testkit.NoError(t, leader.TransferLeadership(ctx, ""))
		drop := catalog.DropPartitions{Table: "shop.orders", Specs: day("monday")}
		c.propose(writer, drop)

		var batch watch.Batch
		for batch.Event == nil || batch.Event.Kind != drop.Kind() {
			batch = testkit.Must(sub.Next(ctx))(t)
		}

		var dropped []string
		for _, change := range batch.Event.Changes {
			if partition, ok := change.Before.(*catalog.Partition); ok && change.After == nil {
				dropped = append(dropped, partition.Name)
			}
		}
		if len(dropped) != 1 || dropped[0] != "monday" {
			t.Errorf("the watch reported that %v were dropped, want monday", dropped)
		}
	})
}

// logRecorder records the nodes' log messages at level Info and above, formatted as "LEVEL
// message".
type logRecorder struct {
	mu    *sync.Mutex
	lines map[string][]string // by node
	node  string
}

func (l *logRecorder) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo
}
func (l *logRecorder) WithGroup(string) slog.Handler { return l }

func (l *logRecorder) WithAttrs(attrs []slog.Attr) slog.Handler {
	for _, a := range attrs {
		if a.Key == "node" {
			return &logRecorder{l.mu, l.lines, a.Value.String()}
		}
	}
	return l
}

func (l *logRecorder) Handle(_ context.Context, r slog.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines[l.node] = append(l.lines[l.node], r.Level.String()+" "+r.Message)
	return nil
}

// take returns the lines that a node has logged since the last call. It also discards the lines of
// all other nodes.
func (l *logRecorder) take(node string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer clear(l.lines)
	return strings.Join(l.lines[node], "; ")
}

// A node logs its start, its stop, each leader change and each unreachable peer exactly once, at a
// level that indicates whether an operator must act. It logs nothing else.
func TestNode_Log(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		log := &logRecorder{mu: &sync.Mutex{}, lines: map[string][]string{}}
		c := newCluster(t, 3, func(cfg *Config) { cfg.Logger = slog.New(log) })
		want := func(when, node, lines string) {
			t.Helper()
			if got := log.take(node); got != lines {
				t.Errorf("%s: %s logged %q, want %q", when, node, got, lines)
			}
		}

		l := c.leader().cfg.ID
		time.Sleep(10 * time.Second)
		if got := log.take(l); !strings.HasSuffix(got, "INFO node started; INFO leader found") {
			t.Errorf("at startup, %s logged unexpected lines: %q", l, got)
		}

		time.Sleep(2 * time.Minute)
		if len(log.lines) != 0 {
			t.Errorf("a healthy cluster logged %q, want nothing", log.lines)
		}

		var f, other string
		for _, n := range c.followers() {
			f, other = n.cfg.ID, f
		}

		c.isolate(f)
		time.Sleep(time.Minute)
		log.mu.Lock()
		if got := strings.Join(log.lines[l], "; "); got != "WARN peer unreachable" {
			t.Errorf("after losing a follower, the leader logged unexpected lines: %q", got)
		}
		if got := log.lines[other]; len(got) != 0 {
			t.Errorf("the other follower logged unexpected lines: %q", got)
		}
		log.mu.Unlock()
		if got := log.take(f); strings.Count(got, "ERROR leader lost") != 1 ||
			strings.Count(got, "WARN peer unreachable") != 2 || strings.Count(got, ";") != 2 {
			t.Errorf("the partitioned node logged unexpected lines: %q", got)
		}

		c.net.HealAll()
		time.Sleep(time.Minute)
		if got := log.take(f); strings.Count(got, "INFO leader found") != 1 ||
			strings.Count(got, "INFO peer reachable again") != 2 || strings.Count(got, ";") != 2 {
			t.Errorf("the reconnected node logged unexpected lines: %q", got)
		}

		l = c.leader().cfg.ID
		c.stop(l)
		time.Sleep(time.Minute)
		next := c.leader().cfg.ID
		log.mu.Lock()
		if got := strings.Join(log.lines[l], "; "); !strings.HasSuffix(got, "INFO node stopped") ||
			strings.Contains(got, "WARN") || strings.Contains(got, "ERROR") {
			t.Errorf("the stopped leader logged unexpected lines: %q", got)
		}
		log.mu.Unlock()

		want("with a leader stopped", next, "INFO leader lost; INFO leader found; WARN peer unreachable")
		c.start(l)
		time.Sleep(time.Minute)
		want("with all nodes", next, "INFO peer reachable again")
	})
}
