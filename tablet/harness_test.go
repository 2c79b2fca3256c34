package tablet_test

import (
	"context"
	"errors"
	"flag"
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
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	ttl   = 10 * time.Second // the default lease TTL
	table = "db.t"
)

// fixture is a cluster with tablet servers and one table.
type fixture struct {
	*stavetest.Cluster
	t         *testing.T
	admin     *client.Client
	sharedDir string
	// servers are all processes that were started, including those that have stopped.
	mu       sync.Mutex
	servers  []*process
	requests []routing.Request // one per bucket
}

// process is one run of a tablet server.
type process struct {
	*tablet.Server
	id    catalog.ServerID
	conn  *conn
	store *store
}

func run(t *testing.T, nodes int, test func(*testing.T, *fixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := stavetest.NewCluster(t, nodes)
		test(t, &fixture{Cluster: cl, t: t, admin: cl.Client(), sharedDir: t.TempDir()})
	})
}

func (f *fixture) newProcess(id catalog.ServerID) *process {
	shared := &store{ClaimDirectory: tablet.ClaimDirectory(f.sharedDir), t: f.t, id: id}
	return &process{id: id, conn: &conn{Client: f.Client()}, store: shared}
}

func (f *fixture) logger() *slog.Logger { return slog.New(slog.NewTextHandler(f.t.Output(), nil)) }

func (f *fixture) launch(p *process, cfg tablet.Config) (err error) {
	cfg.ID = p.id
	cfg.Addr = fmt.Sprintf("s%d:1", p.id)
	if cfg.Store == nil {
		cfg.Store = p.store
	}
	cfg.Logger = f.logger()
	p.Server, err = tablet.StartWith(f.t.Context(), p.conn, cfg)
	if err != nil {
		return err
	}
	p.store.server.Store(p.Server)
	f.t.Cleanup(func() { _ = p.Close() })
	f.mu.Lock()
	defer f.mu.Unlock()
	f.servers = append(f.servers, p)
	return nil
}

func (f *fixture) start(id catalog.ServerID) *process {
	f.t.Helper()
	p := f.newProcess(id)
	if err := f.launch(p, tablet.Config{}); err != nil {
		f.t.Fatal(err)
	}
	return p
}

// setUp starts n servers, creates the table, and waits until every bucket is served.
func (f *fixture) setUp(n catalog.ServerID, buckets int32, replicas int) (servers []*process) {
	f.t.Helper()
	for id := range n {
		servers = append(servers, f.start(id))
	}
	f.createTable(buckets, replicas)
	f.awaitServed(time.Second)
	return servers
}

func (f *fixture) createTable(buckets int32, replicas int, properties ...catalog.Property) {
	f.t.Helper()
	f.do(catalog.CreateDatabase{Name: "db"})
	f.do(catalog.CreateTable{
		Table: table, Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}}, PrimaryKey: []string{"k"},
		Buckets:           catalog.Some(buckets),
		ReplicationFactor: int32(replicas), Properties: properties,
	})

	id := f.table().ID
	for b := range buckets {
		f.requests = append(f.requests, routing.Request{
			Bucket: routing.TableBucket{Table: id, Partition: routing.NoPartition, Bucket: b}, Count: buckets,
		})
	}
}

func (f *fixture) do(cmd catalog.Command) {
	f.t.Helper()
	if _, err := f.admin.Do(f.t.Context(), cmd); err != nil {
		f.t.Fatalf("%s: %v", cmd.Kind(), err)
	}
}

func (f *fixture) dropAndPurge() {
	f.t.Helper()
	f.do(catalog.DropTable{Table: table})
	f.do(catalog.Purge{Table: table})
}

func (f *fixture) table() *catalog.Table {
	f.t.Helper()
	t, _, err := f.admin.Table(f.t.Context(), table)
	if err != nil {
		f.t.Fatal(err)
	}
	return t
}

// state returns the cluster's view of bucket 0.
func (f *fixture) state() catalog.BucketState { return f.table().Placement.Bucket(0).BucketState }

// move reassigns bucket 0.
func (f *fixture) move(to ...catalog.ServerID) {
	f.t.Helper()
	f.do(catalog.Reassign{Moves: []catalog.Move{{Bucket: catalog.BucketRef{Table: f.table().ID}, To: to}}})
}

// accepting returns the processes that pass Check for req.
func (f *fixture) accepting(req routing.Request) (out []*process) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, p := range f.servers {
		if p.Check(req) == nil {
			out = append(out, p)
		}
	}
	return out
}

// leader returns the process that serves bucket 0.
func (f *fixture) leader() *process {
	f.t.Helper()
	list := f.accepting(f.requests[0])
	if len(list) != 1 {
		f.t.Fatalf("%d servers accept requests, want 1", len(list))
	}
	return list[0]
}

// await polls a condition in virtual time, and fails the test if the time limit is exceeded.
func (f *fixture) await(limit time.Duration, what string, ok func() bool) {
	f.t.Helper()
	testkit.Poller{Timeout: limit, Interval: 10 * time.Millisecond}.Await(f.t, "a state in which "+what, ok)
}

func (f *fixture) awaitServed(limit time.Duration) {
	f.t.Helper()
	f.await(limit, "every bucket is served", func() bool {
		return !slices.ContainsFunc(f.requests, func(r routing.Request) bool { return len(f.accepting(r)) != 1 })
	})
}

// requireExclusive fails the test if two processes ever accept requests for one bucket.
func (f *fixture) requireExclusive() {
	start := time.Now()
	var wg sync.WaitGroup
	f.t.Cleanup(wg.Wait)
	wg.Go(func() {
		for ; f.t.Context().Err() == nil; time.Sleep(10 * time.Millisecond) {
			for _, req := range f.requests {
				// Leadership may move between two checks, so the first server is checked again.
				if list := f.accepting(req); len(list) > 1 && list[0].Check(req) == nil {
					f.t.Errorf("after %s, servers %d and %d both accept requests for %s", time.Since(start), list[0].id,
						list[1].id, req.Bucket)
					return
				}
			}
		}
	})
}

// conn wraps a real client, and injects faults that a network partition cannot produce.
type conn struct {
	*client.Client
	// feedStalled blocks all feeds while the other calls succeed.
	feedStalled atomic.Bool
	// feedDelay is the delay, in nanoseconds, that is added to every feed message.
	feedDelay atomic.Int64
	// breaksFeed makes the next feed message fail instead.
	breaksFeed atomic.Bool
	// snapshots counts the feed snapshots that have been received.
	snapshots atomic.Int64
	// ackDelay is the delay, in nanoseconds, that is added to every AckFeed command.
	ackDelay atomic.Int64
	// beforeISRChange, if set, is called before each AdjustISR command is sent.
	beforeISRChange atomic.Pointer[func()]
}

func (c *conn) Do(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	if hook := c.beforeISRChange.Load(); hook != nil && cmd.Kind() == opcode.AdjustISR {
		(*hook)()
	}
	if cmd.Kind() == opcode.AckFeed {
		time.Sleep(time.Duration(c.ackDelay.Load()))
	}
	return c.Client.Do(ctx, cmd)
}

func (c *conn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := c.Client.NewStream(ctx, desc, method, opts...)
	return feedStream{s, c, ctx.Done()}, err
}

type feedStream struct {
	grpc.ClientStream
	conn *conn
	done <-chan struct{}
}

func (s feedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	time.Sleep(time.Duration(s.conn.feedDelay.Load()))
	if s.conn.feedStalled.Load() {
		<-s.done
		return context.Canceled
	}

	if update, ok := m.(*pb.FeedResponse); ok && err == nil {
		if s.conn.breaksFeed.Swap(false) {
			return catalog.ErrBusy
		}
		if update.GetSnapshot() {
			s.conn.snapshots.Add(1)
		}
	}
	return err
}

// store records its calls, and checks the ordering rules of tablet.Store.
type store struct {
	tablet.SharedStore
	tablet.ClaimDirectory
	t      *testing.T
	id     catalog.ServerID
	server atomic.Pointer[tablet.Server]
	// claimDelay is the delay, in nanoseconds, that is added to every Claim call.
	claimDelay atomic.Int64

	mu           sync.Mutex
	hook         func(ctx context.Context, call string) error
	calls        []string
	running, led map[routing.TableBucket]bool
}

// intercept installs a function that determines the result of each Lead, Follow and Delete call.
func (s *store) intercept(hook func(ctx context.Context, call string) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hook = hook
}

// history returns the calls so far: "lead", "follow", "stop" and "delete".
func (s *store) history() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.calls)
}

func (s *store) last() string {
	calls := append([]string{""}, s.history()...)
	return calls[len(calls)-1]
}

func (s *store) record(ctx context.Context, call string) error {
	s.mu.Lock()
	s.calls = append(s.calls, call)
	hook := s.hook
	s.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook(ctx, call)
}

func (s *store) change(ctx context.Context, call string, r tablet.Replica) error {
	if ts := s.server.Load(); ts != nil && ts.Check(routing.Request{Bucket: r.Bucket, Count: r.Count}) == nil {
		s.t.Errorf("server %d: Check succeeded during the %s call for %s, want an error", s.id, call, r.Bucket)
	}

	s.mu.Lock()
	if s.running == nil {
		s.running = map[routing.TableBucket]bool{}
		s.led = map[routing.TableBucket]bool{}
	}
	leadsTwice := call == "lead" && s.led[r.Bucket]
	if s.running[r.Bucket] || leadsTwice {
		s.t.Errorf("server %d: the %s call for %s is out of order after the calls %v", s.id, call, r.Bucket, s.calls)
	}

	s.running[r.Bucket] = true
	s.mu.Unlock()
	err := s.record(ctx, call)
	s.mu.Lock()
	defer s.mu.Unlock()

	s.running[r.Bucket] = false
	if err == nil {
		s.led[r.Bucket] = call == "lead"
	}
	return err
}

func (s *store) Claim(ctx context.Context, name, record string, replace bool) (string, error) {
	time.Sleep(time.Duration(s.claimDelay.Load()))
	return s.ClaimDirectory.Claim(ctx, name, record, replace)
}

func (s *store) Lead(ctx context.Context, r tablet.Replica) error { return s.change(ctx, "lead", r) }

func (s *store) Follow(ctx context.Context, r tablet.Replica) error {
	if r.Leader == catalog.NoServer {
		return s.change(ctx, "stop", r)
	}
	return s.change(ctx, "follow", r)
}

func (s *store) Delete(ctx context.Context, d tablet.Deletion) error {
	s.mu.Lock()
	for b, running := range s.running {
		if d.Covers(b) && (running || s.led[b]) {
			s.t.Errorf("server %d: %s was deleted before it was stopped", s.id, b)
		}
	}
	s.mu.Unlock()
	return s.record(ctx, "delete")
}

func TestMain(m *testing.M) {
	testkit.SpeedUp()
	m.Run()
}

// group is a set of replicating servers, and a table with one bucket that is first led by server 0.
type group struct {
	*fixture
	cfg       tablet.Config // the settings of all servers
	machines  [6]atomic.Pointer[machine]
	acked     []string
	isLenient bool           // whether the stores are declared as tablet.LenientStore
	output    lockedText     // the log messages of all servers
	calls     sync.WaitGroup // the requests that outlast their senders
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
		Dir: host.Dir(), Replication: replication(), Transport: m.call, Logger: g.serverLogger(), IsLenient: g.isLenient,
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
		if !t.Failed() {
			return
		}

		t.Log(g.output.String())
		if g.Server("n1") == nil {
			return // a cluster that has replaced the first one is closed before this cleanup
		}
		if last, ok := g.catalog().Table(table); ok && last.Placement != nil {
			t.Logf("bucket 0: %+v", last.Placement.Bucket(0))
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
func (g *group) awaitNoLogs() {
	g.t.Helper()
	g.await(ttl, "the logs are deleted", func() bool { return !g.hasLogs(0) && !g.hasLogs(1) && !g.hasLogs(2) })
}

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

var usePush = flag.Bool("push", false, "replicate by push instead of fetch")

func replication() tabletserver.Replication {
	if *usePush {
		return tabletserver.Push
	}
	return tabletserver.Fetch
}

// requireFetch skips a test of package replog.
func requireFetch(t *testing.T) {
	t.Helper()
	if *usePush {
		t.Skip("it only applies to fetch replication")
	}
}
