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
	"github.com/stavedb/stave/tablet/replog"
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

// machine is one run of a replicating server, and its disk. It implements replog.Store.
type machine struct {
	g    *group
	id   catalog.ServerID
	dir  string
	conn *conn
	ts   atomic.Pointer[replog.Server]
	// If the cut field is set, the machine exchanges no fetches.
	cut atomic.Bool
	// If the firewalled field is set, other servers' calls to the machine hang.
	firewalled atomic.Bool
	// hook, if set, runs before each operation of the machine's store and logs, and can delay or fail it.
	hook     atomic.Pointer[hook]
	received atomic.Int64 // the bytes of all responses

	mu   sync.Mutex
	logs map[routing.TableBucket]*memLog
}

type hook func(op string, bucket routing.TableBucket) error

func (m *machine) intercept(h hook) { m.hook.Store(&h) }

func (m *machine) before(op string, bucket routing.TableBucket) error {
	if h := m.hook.Load(); h != nil {
		return (*h)(op, bucket)
	}
	return nil
}

// hang blocks the given operations until the result is called or the test ends.
func (m *machine) hang(ops ...string) (resume func()) {
	ctx, resume := context.WithCancel(m.g.t.Context())
	m.intercept(func(op string, _ routing.TableBucket) error {
		if slices.Contains(ops, op) {
			<-ctx.Done()
		}
		return nil
	})
	return resume
}

// hangLog blocks an operation of one log until the test ends.
func (m *machine) hangLog(operation string, id routing.TableBucket) {
	m.intercept(func(op string, bucket routing.TableBucket) error {
		if op == operation && bucket == id {
			<-m.g.t.Context().Done()
		}
		return nil
	})
}

// memLog is a trimmable replog.Log that knows which records are synced. machine.mu protects it.
type memLog struct {
	machine       *machine
	id            routing.TableBucket
	start, synced catalog.LogOffset
	records       []replog.Record
	applied       catalog.LogOffset // the end of the rows in the derived state
	syncs, resets int
	unreadable    bool // whether the first record is corrupt
}

func runGroup(t *testing.T, cfg tablet.Config, test func(*testing.T, *group), properties ...catalog.Property) {
	runBuckets(t, 1, cfg, test, properties...)
}

// runBuckets is like runGroup, with any number of buckets.
func runBuckets(
	t *testing.T, buckets int32, cfg tablet.Config, test func(*testing.T, *group), properties ...catalog.Property,
) {
	run(t, 1, func(t *testing.T, f *fixture) {
		g := &group{fixture: f, cfg: cfg}
		t.Cleanup(func() {
			if t.Failed() {
				t.Log(g.output.String())
				if last, ok := g.Server("n1").Node().State().Table(table); ok {
					t.Logf("bucket 0: %+v", last.Placement.Bucket(0))
				}
			}
		})
		g.boot(0, 1, 2)
		f.createTable(buckets, 3, properties...)
		g.awaitISR(0, 1, 2)
		g.write(3)
		test(t, g)
	})
}

func (g *group) machine(id catalog.ServerID) *machine { return g.machines[id].Load() }

func (g *group) server(id catalog.ServerID) *replog.Server { return g.machine(id).ts.Load() }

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
	cfg.Logs = replog.Adapt(m)
	cfg.Logger = slog.New(slog.NewTextHandler(&g.output, nil))
	started, err := tablet.StartWith(g.t.Context(), m.conn, cfg)
	if err == nil {
		ts := replog.Attach(started)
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
		c.logs[id] = &memLog{machine: c, id: id, start: l.start, synced: l.synced, applied: l.applied, records: records}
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
func (g *group) leading() *replog.Server { return g.leaderOf(g.requests[0]) }

func (g *group) leaderOf(req routing.Request) *replog.Server {
	for i := range g.machines {
		m := g.machines[i].Load()
		if m == nil || m.ts.Load() == nil {
			continue
		}
		if _, err := m.ts.Load().CheckRead(req); err == nil {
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

func (m *machine) Open(b routing.TableBucket) (replog.Log, error) {
	if err := m.before("open", b); err != nil {
		return nil, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.logs[b] == nil {
		m.logs[b] = &memLog{machine: m, id: b}
	}
	return m.logs[b], nil
}

func (m *machine) Delete(_ context.Context, d tablet.Deletion) error {
	if err := m.before("delete", routing.TableBucket{}); err != nil {
		return err
	}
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

	if err := m.before("fetch", routing.TableBucket{}); err != nil {
		return nil, err
	}
	if peer.firewalled.Load() {
		<-ctx.Done()
		return nil, unreachable
	}

	response, err := peer.ts.Load().ServeFetch(ctx, request)
	if len(response) > replog.MaxMessageBytes {
		m.g.t.Errorf("a response has %d bytes, limit %d", len(response), replog.MaxMessageBytes)
	}
	m.received.Add(int64(len(response)))
	if peer.cut.Load() || m.cut.Load() {
		return nil, unreachable
	}
	return response, err
}

func (l *memLog) locked(op string, f func()) error {
	if err := l.machine.before(op, l.id); err != nil {
		return err
	}
	l.machine.mu.Lock()
	defer l.machine.mu.Unlock()
	f()
	return nil
}

func (l *memLog) end() catalog.LogOffset { return l.start + catalog.LogOffset(len(l.records)) }

func (l *memLog) Start() catalog.LogOffset {
	l.machine.mu.Lock()
	defer l.machine.mu.Unlock()
	return l.start
}

func (l *memLog) End() catalog.LogOffset {
	l.machine.mu.Lock()
	defer l.machine.mu.Unlock()
	return l.end()
}

// Read returns at most two records, however many would fit.
func (l *memLog) Read(from catalog.LogOffset, _ int) (out []replog.Record, err error) {
	var isCorrupt bool
	err = l.locked("read", func() {
		isCorrupt = l.unreadable && from == l.start
		out = slices.Clone(l.records[from-l.start : min(from+2, l.end())-l.start])
	})
	if isCorrupt {
		return nil, errDisk
	}
	return out, err
}

func (l *memLog) Append(records []replog.Record) error {
	return l.locked("append", func() { l.records = append(l.records, records...) })
}

func (l *memLog) Truncate(end catalog.LogOffset) error {
	if end < l.applied {
		return tablet.ErrStateAhead
	}
	return l.locked("truncate", func() {
		l.records = l.records[:end-l.start]
		l.synced = min(l.synced, end)
	})
}

func (l *memLog) Sync() error {
	time.Sleep(time.Millisecond)
	return l.locked("sync", func() {
		l.synced = l.end()
		l.syncs++
	})
}

func (l *memLog) Trim(start catalog.LogOffset) error {
	return l.locked("trim", func() {
		l.records = l.records[start-l.start:]
		l.start = start
	})
}

func (l *memLog) Reset(ctx context.Context, _ string, start catalog.LogOffset) error {
	if err := l.machine.before("reset", l.id); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return l.locked("install", func() {
		l.records = nil
		l.start = start
		l.synced = start
		l.applied = 0
		l.resets++
	})
}

func (*memLog) Close() error { return nil }
