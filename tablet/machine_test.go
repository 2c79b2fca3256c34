package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/world"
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
	output   lockedText     // the log messages of all servers
	calls    sync.WaitGroup // the requests that outlast their senders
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

// machine is the host of a replicating server, until it loses power.
type machine struct {
	g     *group
	id    catalog.ServerID
	host  *world.Machine
	dir   string // the server's Config.Dir, which has none of its logs
	store *tabletserver.Store
	conn  *conn
	ts    atomic.Pointer[tabletserver.Server]
	// If the cut field is set, the machine exchanges no messages with other servers.
	cut atomic.Bool
	// If the firewalled field is set, the exchanges hang in which the machine is the leader.
	firewalled atomic.Bool
	// hook, if set, can delay or fail each tabletserver.Op of the machine's store, and the operation "exchange", in
	// which the machine is the follower.
	hook     atomic.Pointer[hook]
	received atomic.Int64 // the bytes of all responses
}

// newHost returns a host with an empty disk.
func (g *group) newHost(id catalog.ServerID) *world.Machine {
	dir := g.t.TempDir()
	w := world.New()
	g.t.Cleanup(w.Close)

	host := w.AddMachine(fmt.Sprint("s", id), dir)
	host.Disk.SetSyncTime(time.Millisecond)
	return host
}

// newMachine returns a machine without faults.
func (g *group) newMachine(id catalog.ServerID, host *world.Machine) *machine {
	m := &machine{g: g, id: id, host: host, dir: filepath.Join(host.Dir(), "tablet")}
	m.store = &tabletserver.Store{
		Dir: host.Dir(), Replication: replication(), Transport: m.call, Logger: g.serverLogger(),
		Before: func(_ context.Context, op tabletserver.Op, b routing.TableBucket) error {
			return m.before(string(op), b)
		},
	}
	return m
}

func (g *group) serverLogger() *slog.Logger { return slog.New(slog.NewTextHandler(&g.output, nil)) }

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

var errUnreachable = errors.New("unreachable")

// call implements tabletserver.Transport.
func (m *machine) call(ctx context.Context, addr, path string, request []byte) ([]byte, error) {
	var port catalog.ServerID
	if _, err := fmt.Sscanf(addr, "s:%d", &port); err != nil {
		return nil, err
	}

	peer := m.g.machine(port - 1)
	time.Sleep(time.Millisecond)
	if peer == nil || peer.ts.Load() == nil || peer.cut.Load() || m.cut.Load() {
		return nil, errUnreachable
	}

	response, err := m.deliver(ctx, peer, path, request)
	m.received.Add(int64(len(response)))
	if peer.cut.Load() || m.cut.Load() {
		return nil, errUnreachable
	}
	return response, err
}

func (m *machine) deliver(ctx context.Context, peer *machine, path string, request []byte) ([]byte, error) {
	serve := func() ([]byte, error) { return peer.ts.Load().ServePeer(ctx, path, request) }

	switch path {
	case tabletserver.FetchPath:
		response, err := exchange(ctx, peer, m, serve)
		if len(response) > replog.DefaultMaxMessageBytes {
			m.g.t.Errorf("a response has %d bytes, limit %d", len(response), replog.DefaultMaxMessageBytes)
		}
		return response, err
	case tabletserver.PushPath:
		return m.g.callRemotely(ctx, func() ([]byte, error) { return exchange(ctx, m, peer, serve) })
	case tabletserver.PositionPath:
		return exchange(ctx, peer, m, serve)
	default:
		return serve()
	}
}

// exchange applies the faults of both roles, so that they have the same effect with push and fetch replication.
func exchange(ctx context.Context, leader, follower *machine, serve func() ([]byte, error)) ([]byte, error) {
	if err := follower.before("exchange", routing.TableBucket{}); err != nil {
		return nil, err
	}
	if leader.firewalled.Load() {
		<-ctx.Done()
		return nil, errUnreachable
	}
	return serve()
}

// callRemotely returns when ctx is done, even if the peer's disk blocks the call.
func (g *group) callRemotely(ctx context.Context, serve func() ([]byte, error)) ([]byte, error) {
	var response []byte
	result := make(chan error, 1)
	g.calls.Go(func() {
		var err error
		response, err = serve()
		result <- err
	})

	select {
	case err := <-result:
		return response, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func runGroup(t *testing.T, cfg tablet.Config, test func(*testing.T, *group), properties ...catalog.Property) {
	runBuckets(t, 1, cfg, test, properties...)
}

// runBuckets is like runGroup, with any number of buckets.
func runBuckets(
	t *testing.T, buckets int32, cfg tablet.Config, test func(*testing.T, *group), properties ...catalog.Property,
) {
	run(t, 1, func(t *testing.T, f *fixture) {
		g := newGroup(f, cfg)
		g.boot(0, 1, 2)
		f.createTable(buckets, 3, properties...)
		g.awaitISR(0, 1, 2)
		g.write(3)
		test(t, g)
	})
}

// newGroup returns a group without servers.
func newGroup(f *fixture, cfg tablet.Config) *group {
	t := f.t
	g := &group{fixture: f, cfg: cfg}
	t.Cleanup(func() {
		g.calls.Wait()
		if strings.Contains(g.output.String(), tabletserver.MisuseMessage) {
			t.Error("a server has broken its contract with the store")
		}
		if t.Failed() {
			t.Log(g.output.String())
			if last, ok := g.Server("n1").Node().State().Table(table); ok {
				t.Logf("bucket 0: %+v", last.Placement.Bucket(0))
			}
		}
	})
	return g
}

func (g *group) machine(id catalog.ServerID) *machine { return g.machines[id].Load() }

func (g *group) server(id catalog.ServerID) *tabletserver.Server { return g.machine(id).ts.Load() }

// tryBoot starts a server on its previous disk, if any.
func (g *group) tryBoot(id catalog.ServerID) error {
	m := g.machine(id)
	if m == nil {
		m = g.newMachine(id, g.newHost(id))
	}

	m.conn = &conn{Client: g.Client()}
	cfg := g.cfg
	cfg.ID = id
	cfg.Addr = fmt.Sprintf("PEER://s:%d", id+1)
	cfg.Dir = m.dir
	cfg.Logs = m.store.Logs()
	cfg.Logger = g.serverLogger()
	if err := m.start(cfg); err != nil {
		return err
	}

	ts := m.ts.Load()
	g.t.Cleanup(func() { _ = ts.Close() })
	g.machines[id].Store(m)
	return nil
}

// start runs a process that lasts until its server has stopped. The host's last process must have done so.
func (m *machine) start(cfg tablet.Config) error {
	_ = m.host.Stop(m.g.t.Context()) // its error is that of the last start

	started := make(chan error, 1)
	m.host.Start(func(ctx context.Context, _ *world.Process) error {
		ts, err := tablet.StartWith(ctx, m.conn, cfg)
		if err != nil {
			started <- err
			return err
		}

		server := m.store.Attach(ts)
		m.ts.Store(server)
		started <- nil

		<-server.Done()
		_ = server.Close() // the caller that stopped the server has the result
		return nil
	})
	return <-started
}

// bootWith starts a stopped server with another transport, which it keeps until it loses power.
func (g *group) bootWith(id catalog.ServerID, transport tabletserver.Transport) {
	g.t.Helper()
	g.machine(id).store.Transport = transport
	g.boot(id)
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
	host := m.g.newHost(m.id)
	testkit.NoError(m.g.t, m.host.CopyDir(host.Dir()))
	testkit.Must(tabletserver.DropUnsynced(host.Dir()))(m.g.t)
	return m.g.newMachine(m.id, host)
}

// powerOff stops servers at the same instant, and undoes all that they have not synced. Unlike world.Machine.Crash, it
// does so at once, so that a test can inspect the logs, and inject faults that only the next run should notice.
func (g *group) powerOff(ids ...catalog.ServerID) {
	g.halt(ids...)
	g.dropUnsynced(ids...)
}

func (g *group) dropUnsynced(ids ...catalog.ServerID) {
	for _, id := range ids {
		testkit.Must(tabletserver.DropUnsynced(g.machine(id).store.Dir))(g.t)
	}
}

// halt is like powerOff, but the disks happen to have written everything.
func (g *group) halt(ids ...catalog.ServerID) {
	var old []*machine
	for _, id := range ids {
		m := g.machine(id)
		m.cut.Store(true)
		old = append(old, m)
	}

	for _, m := range old {
		testkit.NoError(g.t, m.host.Kill())
		g.machines[m.id].Store(g.newMachine(m.id, m.host))
	}
	for _, m := range old {
		_ = m.conn.Close() // this stops the server
	}
}

func (g *group) wipe(id catalog.ServerID) { g.machines[id].Store(nil) }

// deleteLogs removes the logs of a stopped server, and keeps its Config.Dir.
func (g *group) deleteLogs(id catalog.ServerID) {
	for _, file := range testkit.Must(filepath.Glob(filepath.Join(g.machine(id).store.Dir, "*.journal")))(g.t) {
		testkit.NoError(g.t, os.Remove(file))
	}
}

// edit changes a server's log of the first bucket; see tabletserver.Store.Edit.
func (g *group) edit(id catalog.ServerID, f func(*tabletserver.Log) error) {
	g.t.Helper()
	testkit.NoError(g.t, g.machine(id).store.Edit(g.requests[0].Bucket, f))
}

// logOf returns the contents of a server's log of the first bucket. They are empty if there is no such log.
func (g *group) logOf(id catalog.ServerID) tabletserver.Contents {
	g.t.Helper()
	contents, err := g.machine(id).store.Inspect(g.requests[0].Bucket)
	if !errors.Is(err, fs.ErrNotExist) {
		testkit.NoError(g.t, err)
	}
	return contents
}

// hasLogs reports whether a server has the log of any bucket.
func (g *group) hasLogs(id catalog.ServerID) bool {
	g.t.Helper()
	return len(testkit.Must(g.machine(id).store.Buckets())(g.t)) > 0
}

// leading returns the server that passes Check for the bucket, or nil.
func (g *group) leading() *tabletserver.Server { return g.leaderOf(g.requests[0]) }

func (g *group) leaderOf(req routing.Request) *tabletserver.Server {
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

// awaitISR waits until the leader serves the bucket, knows the given ISR, and is not about to resign.
func (g *group) awaitISR(ids ...catalog.ServerID) {
	g.t.Helper()
	g.await(6*ttl, fmt.Sprint("the ISR is ", ids), func() bool {
		ts := g.leading()
		if ts == nil {
			return false
		}
		r, _ := ts.Replica(g.requests[0].Bucket)
		if !slices.Equal(slices.Sorted(slices.Values(r.ISR)), ids) {
			return false
		}

		state := g.state()
		keepsLeading := !state.Yield && state.Leader == ts.Config().ID && g.leading() == ts
		return keepsLeading && slices.Equal(r.ISR, state.ISR)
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
	rows, _, err := g.readRows(g.leading(), catalog.LogPosition{})
	if err != nil || !slices.Equal(rows, g.acked) {
		g.t.Fatalf("Read() returned %v, %v; want %v", rows, err, g.acked)
	}
}

// readRows reads the first bucket on a server.
func (g *group) readRows(
	ts *tabletserver.Server, from catalog.LogPosition,
) (rows []string, next catalog.LogPosition, err error) {
	next, err = ts.Read(g.t.Context(), g.requests[0], from, func(_ catalog.LogOffset, row []byte) bool {
		rows = append(rows, string(row))
		return true
	})
	return rows, next, err
}

// wantRecovered checks that the given servers form the ISR, have equal logs, and have lost no row.
func (g *group) wantRecovered(ids ...catalog.ServerID) {
	g.t.Helper()
	g.awaitISR(ids...)
	g.write(1)
	g.wantRows()
	logs := map[string]bool{}
	for _, id := range ids {
		logs[fmt.Sprint(g.logOf(id).Records)] = true
	}
	if len(logs) > 1 {
		g.t.Fatalf("the logs differ: %v", logs)
	}
}
