package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestMain(m *testing.M) {
	testkit.SpeedUp()
	code := m.Run()
	if code == 0 {
		if err := goleak.Find(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	synctest.Test(t, f)
}

func allocate(ctx context.Context, c *Client) (uint64, error) {
	res, err := c.Do(ctx, catalog.AllocateIDs{Counter: "c", Count: 1})
	id := res.FirstID
	return id, err
}

var doers = []doer{
	{"batched", nil, allocate},
	{"alone", []Option{WithBatching(false)}, allocate},
	{"stub", nil, func(ctx context.Context, c *Client) (uint64, error) {
		res, err := pb.NewKVClient(c).AllocateIDs(ctx, &pb.AllocateIDsRequest{Counter: "c", Count: 1})
		if err != nil {
			return 0, err
		}
		return res.GetResult().GetFirstId(), nil
	}},
}

func wantEqual[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func wantError(t testing.TB, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: error = %v, want %v", what, got, want)
	}
}

const defaultWait = time.Second

// The times and limits that these tests expect of the internal packages.
const (
	silenceTick     = 250 * time.Millisecond
	pingInterval    = 10 * time.Second
	pingTimeout     = 5 * time.Second
	resolveEvery    = time.Second
	membersInterval = 5 * time.Minute
	busyCalls       = 32
	busyPeriod      = 10 * time.Second

	maxPause       = 8 * time.Second
	registerBudget = 30 * time.Second

	recheckInterval       = time.Second
	futileRefreshBurst    = 10
	futileRefreshInterval = 100 * time.Millisecond
)

func errCode(err error) catalog.Code { return api.CodeOf(err) }

func mustRead(t *testing.T, c *Client) {
	t.Helper()
	if _, _, err := c.KeyValue(t.Context(), "k"); err != nil {
		t.Fatalf("read: %v\n%s", err, c.State())
	}
}

func withKey(f *fake) *fake {
	f.apply(wire.Ref{}, catalog.PutKV{Key: "k", Value: []byte("v")})
	return f
}

// fake is a test cluster without consensus. All of its nodes apply commands to one real catalog
// state, so client records, sequence numbers and watermarks behave as in production. Tests can
// replace or drop responses.
type fake struct {
	t   testing.TB
	net *memnet.Network

	mu     sync.Mutex
	id     string
	nodes  []*fakeNode
	state  *state.State
	events []*catalog.Event
	oldest catalog.Revision // node 0 has compacted up to this revision; other nodes keep all events
	leader string
	// The before hook can intercept a request and respond to it. The lose hook decides whether a
	// response is dropped.
	before func(n *fakeNode, req any) error
	lose   func(n *fakeNode, req any) bool
	// batches records the sequence numbers in each message on the command streams.
	batches [][]uint64
	// readBatches are the sizes of the messages on read streams.
	readBatches []int
	changed     chan struct{}
	// cutAfter is the number of messages after which a watch stream is closed, or 0 for no limit.
	cutAfter func() int
	// late is the delay that is added to each layout response.
	late func() time.Duration
	// overload delays every unary call, including status requests.
	overload time.Duration
	// dials has the address of each dial by the clients.
	dials []string
}

// fakeNode is one node of the fake, at its own address.
type fakeNode struct {
	directory string
	watchErr  error // if set, every watch fails with it
	f         *fake
	id        string
	addr      string
	// cluster is the group ID that the node reports. All groups share one cluster ID.
	cluster string
	srv     *grpc.Server
	done    chan struct{}
	// While hung is set, the node responds to status requests, but not to reads of keys or to writes. The fake
	// sends no heartbeats, so the node then looks silent.
	hung atomic.Bool
	// isUnavailable is reported in the node's status.
	isUnavailable atomic.Bool
	// isRemoved is reported too. The node still appears in the member list, as it would in an outdated one.
	isRemoved atomic.Bool
	pb.UnimplementedKVServer
	pb.UnimplementedCatalogServer
}

type (
	fakeCluster struct {
		*fakeNode
		pb.UnimplementedClusterServer
	}
	fakeWatch struct {
		*fakeNode
		pb.UnimplementedWatchServer
	}
)

func newFake(t testing.TB, size int) *fake {
	t.Helper()
	f := &fake{t: t, net: memnet.New(), id: "c1", leader: "n1", state: state.New(), changed: make(chan struct{})}
	f.incarnate(1)
	for i := range size {
		id := fmt.Sprintf("n%d", i+1)
		f.nodes = append(f.nodes, f.start(id, id+":7401"))
	}
	t.Cleanup(func() {
		for _, n := range f.nodes {
			n.stop()
		}
	})
	return f
}

// incarnate simulates a restore: it starts a new incarnation that has no registered clients.
func (f *fake) incarnate(number uint64) {
	tx := state.New().Begin()
	rev := f.state.Revision() + 1
	tx.Apply(rev, state.Envelope{}, state.ActivateIncarnation{
		ClusterID: f.id, Incarnation: catalog.Incarnation{Number: number, Random: 7}, Level: state.CurrentLevel,
	})
	tx.Apply(rev+1, state.Envelope{}, state.NewTerm{Term: 1, Leader: "n1"})
	f.state = tx.Publish()
}

// restore is like incarnate, but skips the client IDs that the old incarnation may have used. The
// caller must hold mu.
func (f *fake) restore(number uint64) {
	f.incarnate(number)
	tx := f.state.Begin()
	for range 5 { // IDs of the old incarnation are not used again
		tx.Apply(f.state.Revision()+1, state.Envelope{}, syscmd.RegisterClient{Name: "gap"})
	}

	s := tx.Publish()
	var ids []state.ClientActivity
	for c := range s.Clients() {
		ids = append(ids, state.ClientActivity{ID: c.ID, ActiveRevision: c.ActiveRevision})
	}

	tx.Apply(s.Revision()+1, state.Envelope{Lease: catalog.ClientTTL * 2}, state.ExpireClients{Clients: ids})
	f.state = tx.Publish()
	f.events = nil
	f.wake()
}

// expire deletes every client record. The caller must hold mu.
func (f *fake) expire() {
	var ids []state.ClientActivity
	for c := range f.state.Clients() {
		ids = append(ids, state.ClientActivity{ID: c.ID, ActiveRevision: c.ActiveRevision})
	}
	tx := f.state.Begin()
	tx.Apply(f.state.Revision()+1, state.Envelope{Lease: f.state.Cluster().Lease + catalog.ClientTTL*2},
		state.ExpireClients{Clients: ids})
	f.state = tx.Publish()
}

func (f *fake) start(id, addr string) *fakeNode {
	n := &fakeNode{f: f, id: id, addr: addr, cluster: f.id, done: make(chan struct{})}
	n.srv = grpc.NewServer(grpc.UnaryInterceptor(f.delay),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second}))
	host, err := f.net.Host(id).Listen(addr)
	if err != nil {
		f.t.Fatalf("listen %s: %v", addr, err)
	}

	pb.RegisterKVServer(n.srv, n)
	pb.RegisterCatalogServer(n.srv, n)
	pb.RegisterClusterServer(n.srv, &fakeCluster{fakeNode: n})
	pb.RegisterPlacementServer(n.srv, &fakePlacement{node: n})
	pb.RegisterWatchServer(n.srv, &fakeWatch{fakeNode: n})
	go func() {
		defer close(n.done)
		_ = n.srv.Serve(host)
	}()
	return n
}

func (f *fake) delay(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	var d time.Duration
	f.locked(func() { d = f.overload })
	if d > 0 && platform.Sleep(ctx, d) != nil {
		return nil, ctx.Err()
	}
	return next(ctx, req)
}

func (n *fakeNode) stop() {
	n.srv.Stop()
	<-n.done
}

func (f *fake) endpoints() (out []string) {
	for _, n := range f.nodes {
		out = append(out, n.addr)
	}
	return out
}

// client returns a client of the fake. It is closed when the test ends.
func (f *fake) client(opts ...Option) *Client {
	f.t.Helper()
	c, err := New(f.endpoints(), append([]Option{WithDialer(f.dial)}, opts...)...)
	if err != nil {
		f.t.Fatalf("new client: %v", err)
	}
	f.t.Cleanup(func() { _ = c.Close() })
	return c
}

func (f *fake) dial(ctx context.Context, addr string) (net.Conn, error) {
	f.locked(func() { f.dials = append(f.dials, addr) })
	return f.net.Host("client").Dial(ctx, addr)
}

// takeDials returns the number of dials since the last call.
func (f *fake) takeDials() (n int) {
	f.locked(func() {
		n = len(f.dials)
		f.dials = nil
	})
	return n
}

// nodeOf returns the node to which a client is connected.
func (f *fake) nodeOf(c *Client) *fakeNode {
	id := c.State().Node
	return f.nodes[slices.IndexFunc(f.nodes, func(n *fakeNode) bool { return n.id == id })]
}

func (f *fake) counter(name string) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	for c := range f.state.Counters() {
		if c.Name == name {
			return c.Next
		}
	}
	return 0
}

// locked calls the given function with mu held.
func (f *fake) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fake) wake() {
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *fake) hook(before func(n *fakeNode, req any) error, lose func(n *fakeNode, req any) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.before = before
	f.lose = lose
}

func (f *fake) header() *pb.ResponseHeader {
	h := wire.Header(f.state.Incarnation(), f.state.Revision())
	for _, n := range f.nodes {
		if n.id == f.leader {
			h.Leader = &pb.LeaderHint{NodeId: n.id, Address: n.addr}
		}
	}
	return h
}

// apply executes one command. The caller must hold mu.
func (f *fake) apply(ref wire.Ref, cmd catalog.Command) catalog.Result {
	tx := f.state.Begin()
	res, ev := tx.Apply(f.state.Revision()+1, state.Envelope{
		Client: ref.Client, Sequence: ref.Sequence, Ack: ref.Ack,
	}, cmd)
	f.state = tx.Publish()
	if ev != nil {
		f.events = append(f.events, ev)
	}
	f.wake()
	return res
}

var errLost = status.Error(codes.Unavailable, "the response was lost")

// unary executes one write as the server does.
func (n *fakeNode) unary(req wire.Request) (*pb.ResponseHeader, *pb.Result, error) {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.before != nil {
		if err := f.before(n, req); err != nil {
			return nil, nil, wireError(err)
		}
	}

	cmd, ref, err := wire.CommandFromRequest(req)
	if err != nil {
		return nil, nil, wireError(err)
	}

	res := f.apply(ref, cmd)
	if f.lose != nil && f.lose(n, req) {
		return nil, nil, errLost
	}
	if err := res.Err(); err != nil {
		return nil, nil, wireError(err)
	}
	return f.header(), wire.ResultToProto(&res), nil
}

func wireError(err error) error {
	if _, ok := status.FromError(err); ok {
		return err
	}
	return api.StatusFromError(err).Err()
}

func (n *fakeNode) write(req wire.Request) (*pb.WriteResponse, error) {
	h, r, err := n.unary(req)
	if err != nil {
		return nil, err
	}
	return &pb.WriteResponse{Header: h, Result: r}, nil
}

// waitIfHung blocks until ctx is done if the node is hung.
func (n *fakeNode) waitIfHung(ctx context.Context) error {
	if !n.hung.Load() {
		return nil
	}
	<-ctx.Done()
	return status.FromContextError(ctx.Err()).Err()
}

type fakePlacement struct {
	pb.UnimplementedPlacementServer
	node *fakeNode
}

func (p *fakePlacement) KeepAlive(ctx context.Context, _ *pb.KeepAliveRequest) (*pb.KeepAliveResponse, error) {
	return &pb.KeepAliveResponse{}, p.node.waitIfHung(ctx)
}

func (n fakeCluster) FinalizeUpgrade(context.Context, *pb.FinalizeUpgradeRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{}, nil
}

func (n *fakeNode) Put(ctx context.Context, r *pb.PutRequest) (*pb.WriteResponse, error) {
	if err := n.waitIfHung(ctx); err != nil {
		return nil, err
	}
	return n.write(r)
}

func (n *fakeNode) AllocateIDs(_ context.Context, r *pb.AllocateIDsRequest) (*pb.WriteResponse, error) {
	return n.write(r)
}

func (n *fakeNode) RescaleTable(_ context.Context, r *pb.RescaleTableRequest) (*pb.TableResponse, error) {
	header, result, err := n.unary(r)
	if err != nil {
		return nil, err
	}

	out := &pb.TableResponse{Header: header, Result: result}
	n.f.locked(func() {
		if t, ok := n.f.state.Table(r.GetTable()); ok {
			out.Table = wire.TableToProto(t)
		}
	})
	return out, nil
}

func (n *fakeNode) Get(ctx context.Context, r *pb.GetRequest) (*pb.GetResponse, error) {
	if err := n.waitIfHung(ctx); err != nil {
		return nil, err
	}

	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.before != nil {
		if err := f.before(n, r); err != nil {
			return nil, wireError(err)
		}
	}

	v, ok := f.state.KeyValue(r.GetKey())
	if !ok {
		return nil, wireError(&catalog.Error{Code: catalog.ErrKeyNotExist, Message: "no such key"})
	}
	return &pb.GetResponse{Header: f.header(), KeyValue: wire.KeyValueToProto(v)}, nil
}

func (n *fakeNode) GetLayout(_ context.Context, r *pb.GetLayoutRequest) (*pb.GetLayoutResponse, error) {
	out, err := n.layout(r)
	var late func() time.Duration
	n.f.locked(func() { late = n.f.late })
	if late != nil {
		time.Sleep(late())
	}
	return out, err
}

// EnsureLayout shows the hook its own request, and then its creation and its read as further requests.
func (n *fakeNode) EnsureLayout(ctx context.Context, r *pb.EnsureLayoutRequest) (*pb.GetLayoutResponse, error) {
	if err := n.createMissing(r); err != nil {
		return nil, wireError(err)
	}
	return n.GetLayout(ctx, &pb.GetLayoutRequest{Table: r.GetTable(), Names: r.GetNames()})
}

func (n *fakeNode) createMissing(r *pb.EnsureLayoutRequest) error {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.before != nil {
		if err := f.before(n, r); err != nil {
			return err
		}
	}

	t, ok := f.state.Table(r.GetTable())
	if !ok || uint64(t.ID) != r.GetTableId() {
		return &catalog.Error{Code: catalog.ErrTableNotExist, Message: "no such table"}
	}

	cmd := catalog.CreatePartitions{Table: t.Path, TableID: catalog.Some(t.ID), IfNotExists: true}
	for _, name := range r.GetNames() {
		if _, exists := f.state.Partition(t.ID, name); !exists {
			cmd.Specs = append(cmd.Specs, t.Spec(&catalog.Partition{Name: name}))
		}
	}
	if len(cmd.Specs) == 0 {
		return nil
	}

	if f.before != nil {
		if err := f.before(n, &pb.CreatePartitionsRequest{Table: t.Path}); err != nil {
			return err
		}
	}
	result := f.apply(noRef, cmd)
	return result.Err()
}

func (n *fakeNode) layout(r *pb.GetLayoutRequest) (*pb.GetLayoutResponse, error) {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.before != nil {
		if err := f.before(n, r); err != nil {
			return nil, wireError(err)
		}
	}

	t, ok := f.state.Table(r.GetTable())
	if !ok {
		return nil, wireError(&catalog.Error{Code: catalog.ErrTableNotExist, Message: "no such table"})
	}

	out := &pb.GetLayoutResponse{Header: f.header(), Table: wire.TableToProto(t)}
	for _, name := range r.GetNames() {
		if p, ok := f.state.Partition(t.ID, name); ok {
			out.Partitions = append(out.Partitions, wire.PartitionToProto(t, p))
		} else if n, ok := f.state.PastCount(t.ID, name); ok {
			out.PastPartitions = append(out.PastPartitions,
				wire.PastPartitionToProto(catalog.PastPartition{Table: t.ID, Name: name, Buckets: n}))
		}
	}

	for s := range f.state.Servers() { // includes servers that lead no bucket, which is harmless
		out.Servers = append(out.Servers, wire.ServerToProto(s))
	}
	return out, nil
}

func (n *fakeNode) List(r *pb.ListRequest, s grpc.ServerStreamingServer[pb.ListResponse]) error {
	f := n.f
	f.mu.Lock()
	st := f.state
	h := f.header()
	before := f.before
	f.mu.Unlock()

	var rows []*pb.KeyValue
	for v := range st.KeyValues(r.GetPrefix()) {
		rows = append(rows, wire.KeyValueToProto(v))
	}

	for c := range slices.Chunk(rows, 2) {
		if before != nil {
			if err := before(n, c); err != nil {
				return wireError(err)
			}
		}
		if err := s.Send(&pb.ListResponse{Header: h, KeyValues: c}); err != nil {
			return err
		}
	}
	return nil
}

func (n *fakeCluster) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()
	c := f.state.Cluster()
	out := &pb.StatusResponse{Header: f.header(), NodeId: n.id, Cluster: wire.ClusterToProto(&c)}
	out.Cluster.ClusterId = "c1"
	out.Cluster.GroupId = n.cluster
	out.DirectoryId = n.directory
	out.Unavailable = n.isUnavailable.Load()
	if n.isRemoved.Load() {
		out.Conditions = []*pb.Condition{{Code: healthcode.Removed}}
	}
	for _, m := range f.nodes {
		if m.cluster != n.cluster {
			continue
		}
		out.Members = append(out.Members, &pb.MemberStatus{Member: &pb.Member{NodeId: m.id, ApiAddress: m.addr}})
	}
	return out, nil
}

func (n *fakeCluster) RegisterClient(
	_ context.Context, r *pb.RegisterClientRequest,
) (*pb.RegisterClientResponse, error) {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.before != nil {
		if err := f.before(n.fakeNode, r); err != nil {
			return nil, wireError(err)
		}
	}
	res := f.apply(wire.Ref{}, syscmd.RegisterClient{Name: r.GetName(), TTL: catalog.Millis(r.GetTtlMs())})
	id := uint64(res.Client)
	return &pb.RegisterClientResponse{Header: f.header(), ClientId: id}, nil
}

func (n *fakeCluster) RenewClient(_ context.Context, r *pb.RenewClientRequest) (*pb.RenewClientResponse, error) {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.before != nil {
		if err := f.before(n.fakeNode, r); err != nil {
			return nil, wireError(err)
		}
	}
	return &pb.RenewClientResponse{}, nil
}

func (n *fakeCluster) UnregisterClient(
	_ context.Context, r *pb.UnregisterClientRequest,
) (*pb.UnregisterClientResponse, error) {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()
	f.apply(wire.Ref{}, syscmd.UnregisterClient{ID: catalog.ClientID(r.GetClientId())})
	return &pb.UnregisterClientResponse{Header: f.header()}, nil
}

func (n *fakeCluster) Commands(s grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]) error {
	for {
		m, err := s.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		if err := n.waitIfHung(s.Context()); err != nil {
			return err
		}

		out, end := n.batch(m)
		if len(out.GetOutcomes()) > 0 {
			if err := s.Send(out); err != nil {
				return err
			}
		}
		if end != nil {
			return wireError(end)
		}
	}
}

func (n *fakeCluster) batch(m *pb.CommandsRequest) (*pb.CommandsResponse, error) {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()

	out := &pb.CommandsResponse{Header: f.header()}
	var seqs []uint64
	for _, c := range m.GetCommands() {
		seqs = append(seqs, c.GetSequence())
	}

	f.batches = append(f.batches, seqs)
	for _, c := range m.GetCommands() {
		o := &pb.CommandOutcome{Sequence: c.GetSequence()}
		req := wire.RequestOf(c.GetCommand())
		if f.before != nil {
			if err := f.before(n.fakeNode, req); err != nil {
				if _, foreign := status.FromError(err); foreign { // the transport broke
					return out, err
				}
				o.Outcome = &pb.CommandOutcome_Error{Error: api.ErrorToProto(err)}
				out.Outcomes = append(out.Outcomes, o)
				switch call.VerdictOf(context.Background(), err) {
				case call.VerdictRetry, call.VerdictRetryElsewhere, call.VerdictAmbiguous:
					return out, err
				}
				continue
			}
		}

		cmd, err := wire.CommandOf(req)
		if err != nil {
			return out, err
		}

		res := f.apply(wire.Ref{Client: catalog.ClientID(m.GetClientId()), Sequence: c.GetSequence(), Ack: m.GetAck()}, cmd)
		if f.lose != nil && f.lose(n.fakeNode, req) {
			return out, errLost
		}

		switch res.Rejection.Code {
		case catalog.ErrClientExpired, catalog.ErrAlreadyAcknowledged, catalog.ErrBusy:
			o.Outcome = &pb.CommandOutcome_Error{Error: api.ErrorToProto(res.Err())}
		default:
			o.Outcome = &pb.CommandOutcome_Result{Result: wire.ResultToProto(&res)}
		}
		out.Outcomes = append(out.Outcomes, o)
	}
	return out, nil
}

// Reads serves each message as one batch.
func (n *fakeCluster) Reads(s grpc.BidiStreamingServer[pb.ReadsRequest, pb.ReadsResponse]) error {
	for {
		m, err := s.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		n.f.locked(func() { n.f.readBatches = append(n.f.readBatches, len(m.GetReads())) })
		out := &pb.ReadsResponse{}
		n.f.locked(func() { out.Header = n.f.header() })
		for _, r := range m.GetReads() {
			o, err := n.readOne(s.Context(), r)
			if st, ok := status.FromError(err); ok && err != nil {
				back := api.ErrorFromStatus(st)
				var rpc *api.RPCError
				if errors.As(back, &rpc) { // the transport broke
					return err
				}
				o.Outcome = &pb.ReadOutcome_Error{Error: api.ErrorToProto(back)}
			}
			out.Outcomes = append(out.Outcomes, o)
		}

		if err := s.Send(out); err != nil {
			return err
		}
	}
}

func (n *fakeCluster) readOne(ctx context.Context, r *pb.Read) (*pb.ReadOutcome, error) {
	switch q := r.GetRead().(type) {
	case *pb.Read_Get:
		a, err := n.Get(ctx, q.Get)
		return &pb.ReadOutcome{Outcome: &pb.ReadOutcome_Get{Get: a}}, err
	case *pb.Read_Database:
		a, err := n.GetDatabase(ctx, q.Database)
		return &pb.ReadOutcome{Outcome: &pb.ReadOutcome_Database{Database: a}}, err
	case *pb.Read_Table:
		a, err := n.GetTable(ctx, q.Table)
		return &pb.ReadOutcome{Outcome: &pb.ReadOutcome_Table{Table: a}}, err
	case *pb.Read_Layout:
		a, err := n.GetLayout(ctx, q.Layout)
		return &pb.ReadOutcome{Outcome: &pb.ReadOutcome_Layout{Layout: a}}, err
	}
	return &pb.ReadOutcome{}, status.Error(codes.Unimplemented, "no such read")
}
