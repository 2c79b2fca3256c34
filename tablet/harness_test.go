package tablet_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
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
	cfg.Store = p.store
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
