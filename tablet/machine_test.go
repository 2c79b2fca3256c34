package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// group is a set of replicating servers, and a table with one bucket that is first led by server 0.
type group struct {
	*fixture
	cfg      tablet.Config // the settings of all servers
	machines [6]atomic.Pointer[machine]
	acked    []string
	output   lockedText // the log messages of all servers
}

type lockedText struct {
	sync.Mutex
	text strings.Builder
}

func (l *lockedText) Write(p []byte) (int, error) {
	l.Lock()
	defer l.Unlock()
	return l.text.Write(p)
}

func (l *lockedText) String() string {
	l.Lock()
	defer l.Unlock()
	return l.text.String()
}

// machine is one run of a replicating server, and its disk. It implements tablet.LogStore.
type machine struct {
	g    *group
	id   catalog.ServerID
	dir  string
	conn *conn
	ts   atomic.Pointer[tablet.Server]
	// If the cut field is set, the machine exchanges no fetches.
	cut atomic.Bool

	mu   sync.Mutex
	logs map[routing.TableBucket]*memLog
}

// memLog is a tablet.TrimmableLog that knows which records are synced. machine.mu protects it.
type memLog struct {
	mu            *sync.Mutex
	start, synced catalog.LogOffset
	records       []tablet.Record
	applied       catalog.LogOffset // the end of the rows in the derived state
	syncs, resets int
	broken        bool
}

func runGroup(t *testing.T, cfg tablet.Config, test func(*testing.T, *group), properties ...catalog.Property) {
	run(t, 1, func(t *testing.T, f *fixture) {
		g := &group{fixture: f, cfg: cfg}
		t.Cleanup(func() {
			if t.Failed() {
				t.Log(g.output.String())
			}
		})
		g.boot(0, 1, 2)
		f.createTable(1, 3, properties...)
		g.awaitISR(0, 1, 2)
		g.write(3)
		test(t, g)
	})
}

func (g *group) machine(id catalog.ServerID) *machine { return g.machines[id].Load() }

func (g *group) server(id catalog.ServerID) *tablet.Server { return g.machine(id).ts.Load() }

// tryBoot starts a server on its previous disk, if any.
func (g *group) tryBoot(id catalog.ServerID) error {
	m := g.machine(id)
	if m == nil {
		m = &machine{g: g, id: id, dir: g.t.TempDir(), logs: map[routing.TableBucket]*memLog{}}
	}

	m.conn = &conn{Client: g.Client()}
	cfg := g.cfg
	cfg.ID = id
	cfg.Addr = fmt.Sprintf("PEER://s:%d", id+1)
	cfg.Dir = m.dir
	cfg.Logs = m
	cfg.Logger = slog.New(slog.NewTextHandler(&g.output, nil))
	ts, err := tablet.StartWith(g.t.Context(), m.conn, cfg)
	if err == nil {
		g.t.Cleanup(func() { _ = ts.Close() })
		m.ts.Store(ts)
		g.machines[id].Store(m)
	}
	return err
}

func (g *group) boot(ids ...catalog.ServerID) {
	g.t.Helper()
	for _, id := range ids {
		if err := g.tryBoot(id); err != nil {
			g.t.Fatal(err)
		}
	}
}

func (g *group) stop(ids ...catalog.ServerID) {
	g.t.Helper()
	for _, id := range ids {
		if err := g.server(id).Close(); err != nil {
			g.t.Fatal(err)
		}
	}
}

// image returns a stopped machine with the synced contents of this machine's disk.
func (m *machine) image() *machine {
	c := &machine{g: m.g, id: m.id, dir: m.g.t.TempDir(), logs: map[routing.TableBucket]*memLog{}}
	if err := os.CopyFS(c.dir, os.DirFS(m.dir)); err != nil {
		m.g.t.Fatal(err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, l := range m.logs {
		records := slices.Clone(l.records[:l.synced-l.start])
		c.logs[id] = &memLog{mu: &c.mu, start: l.start, synced: l.synced, applied: l.applied, records: records}
	}
	return c
}

// powerOff stops servers at the same instant, and drops their unsynced records.
func (g *group) powerOff(ids ...catalog.ServerID) {
	synctest.Wait()
	var old []*machine
	for _, id := range ids {
		m := g.machine(id)
		m.cut.Store(true)
		g.machines[id].Store(m.image())
		old = append(old, m)
	}
	for _, m := range old {
		_ = m.conn.Close()
	}
}

func (g *group) wipe(id catalog.ServerID) { g.machines[id].Store(nil) }

// edit calls f with a server's log of the bucket.
func (g *group) edit(id catalog.ServerID, f func(*memLog)) {
	m := g.machine(id)
	m.mu.Lock()
	defer m.mu.Unlock()
	f(m.logs[g.requests[0].Bucket])
}

// leading returns the server that passes Check for the bucket, or nil.
func (g *group) leading() *tablet.Server {
	for i := range g.machines {
		if m := g.machines[i].Load(); m != nil && m.ts.Load() != nil && m.ts.Load().Check(g.requests[0]) == nil {
			return m.ts.Load()
		}
	}
	return nil
}

// awaitISR waits until the leader serves the bucket and knows the given ISR.
func (g *group) awaitISR(ids ...catalog.ServerID) {
	g.t.Helper()
	g.await(6*ttl, fmt.Sprint("the ISR is ", ids), func() bool {
		ts := g.leading()
		if ts == nil {
			return false
		}
		r, _ := ts.Replica(g.requests[0].Bucket)
		return slices.Equal(slices.Sorted(slices.Values(r.ISR)), ids) && slices.Equal(r.ISR, g.state().ISR)
	})
}

func (g *group) wantNoLeader() {
	g.t.Helper()
	time.Sleep(3 * ttl)
	if g.state().Leader != catalog.NoServer || g.leading() != nil {
		g.t.Fatalf("state = %+v, want no leader", g.state())
	}
}

func (g *group) write(n int) {
	g.t.Helper()
	for range n {
		row := fmt.Sprint("row", len(g.acked))
		if _, err := g.leading().Append(g.t.Context(), g.requests[0], []byte(row)); err != nil {
			g.t.Fatal(err)
		}
		g.acked = append(g.acked, row)
	}
}

// wantRows checks that the leader has exactly the acknowledged rows.
func (g *group) wantRows() {
	g.t.Helper()
	var rows []string
	_, err := g.leading().Read(g.t.Context(), g.requests[0], 0, func(_ catalog.LogOffset, row []byte) bool {
		rows = append(rows, string(row))
		return true
	})
	if err != nil || !slices.Equal(rows, g.acked) {
		g.t.Fatalf("Read() returned %v, %v; want %v", rows, err, g.acked)
	}
}

// wantRecovered checks that the given servers form the ISR, have equal logs, and have lost no row.
func (g *group) wantRecovered(ids ...catalog.ServerID) {
	g.t.Helper()
	g.awaitISR(ids...)
	g.write(1)
	g.wantRows()
	logs := map[string]bool{}
	for _, id := range ids {
		g.edit(id, func(l *memLog) { logs[fmt.Sprint(l.records)] = true })
	}
	if len(logs) > 1 {
		g.t.Fatalf("the logs differ: %v", logs)
	}
}

func (m *machine) Open(b routing.TableBucket) (tablet.Log, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.logs[b] == nil {
		m.logs[b] = &memLog{mu: &m.mu}
	}
	return m.logs[b], nil
}

func (m *machine) Delete(_ context.Context, d tablet.Deletion) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.logs, func(b routing.TableBucket, _ *memLog) bool { return d.Covers(b) })
	return nil
}

func (m *machine) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	var port catalog.ServerID
	if _, err := fmt.Sscanf(addr, "s:%d", &port); err != nil {
		return nil, err
	}

	peer := m.g.machine(port - 1)
	unreachable := errors.New("unreachable")
	time.Sleep(time.Millisecond)
	if peer == nil || peer.ts.Load() == nil || peer.cut.Load() || m.cut.Load() {
		return nil, unreachable
	}

	response, err := peer.ts.Load().ServeFetch(ctx, request)
	if peer.cut.Load() || m.cut.Load() {
		return nil, unreachable
	}
	return response, err
}

func (l *memLog) locked(f func()) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.broken {
		return errDisk
	}
	f()
	return nil
}

func (l *memLog) end() catalog.LogOffset { return l.start + catalog.LogOffset(len(l.records)) }

func (l *memLog) Start() catalog.LogOffset {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.start
}

func (l *memLog) End() catalog.LogOffset {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end()
}

// Read returns at most two records, so that catching up takes several fetches.
func (l *memLog) Read(from catalog.LogOffset, _ int) (out []tablet.Record, err error) {
	err = l.locked(func() { out = slices.Clone(l.records[from-l.start : min(from+2, l.end())-l.start]) })
	return out, err
}

func (l *memLog) Append(records []tablet.Record) error {
	return l.locked(func() { l.records = append(l.records, records...) })
}

func (l *memLog) Truncate(end catalog.LogOffset) error {
	if end < l.applied {
		return tablet.ErrStateAhead
	}
	return l.locked(func() {
		l.records = l.records[:end-l.start]
		l.synced = min(l.synced, end)
	})
}

func (l *memLog) Sync() error {
	time.Sleep(time.Millisecond)
	return l.locked(func() {
		l.synced = l.end()
		l.syncs++
	})
}

func (l *memLog) Trim(start catalog.LogOffset) error {
	return l.locked(func() {
		l.records = l.records[start-l.start:]
		l.start = start
	})
}

func (l *memLog) Reset(_ context.Context, _ string, start catalog.LogOffset) error {
	return l.locked(func() {
		l.records = nil
		l.start = start
		l.synced = start
		l.applied = 0
		l.resets++
	})
}

func (*memLog) Close() error { return nil }
