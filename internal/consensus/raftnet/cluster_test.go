package raftnet

import (
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/memnet"
)

// commandRecorder is a state machine that records the commands that it has applied.
type commandRecorder struct {
	mu  sync.Mutex
	got []string
	// trans is nil if the node uses the library's transport.
	trans *Transport
}

func (c *commandRecorder) Apply(l *raft.Log) any {
	if c.trans != nil {
		c.trans.Committed()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.got = append(c.got, string(l.Data))
	return nil
}

func (c *commandRecorder) list() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]string(nil), c.got...)
}

func (c *commandRecorder) Snapshot() (raft.FSMSnapshot, error) { return blob(1 << 20), nil }

func (c *commandRecorder) Restore(r io.ReadCloser) error {
	defer r.Close()
	_, err := io.Copy(io.Discard, r)
	return err
}

// blob is a snapshot of the given number of bytes.
type blob int

func (b blob) Persist(s raft.SnapshotSink) error {
	if _, err := s.Write(make([]byte, b)); err != nil {
		return err
	}
	return s.Close()
}
func (blob) Release() {}

// slowStore is a log store whose writes can be blocked.
type slowStore struct {
	*raft.InmemStore
	mu   sync.Mutex
	hold time.Duration
}

func (s *slowStore) StoreLogs(l []*raft.Log) error {
	s.mu.Lock()
	d := s.hold
	s.mu.Unlock()
	time.Sleep(d)
	return s.InmemStore.StoreLogs(l)
}

func (s *slowStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s *slowStore) setHold(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hold = d
}

type node struct {
	id    string
	mux   *Mux
	trans *Transport // nil if the node uses the library's transport
	raft  *raft.Raft
	log   *slowStore
	fsm   *commandRecorder
}

// raftCluster is a cluster of Raft nodes connected by a memnet.
type raftCluster struct {
	t     testing.TB
	net   *memnet.Network
	nodes []*node
}

type clusterOptions struct {
	unwrapped bool // use the library's own network transport
	raft      func(*raft.Config)
	mux       func(*MuxConfig)
	owner     func(*node) Owner // defaults to testOwner{}
	nonvoters int               // how many of the last nodes start as non-voters

	preVoteDelay time.Duration
}

func newCluster(t testing.TB, k int, o clusterOptions) *raftCluster {
	t.Helper()
	if o.owner == nil {
		o.owner = func(*node) Owner { return testOwner{} }
	}

	c := &raftCluster{t: t, net: memnet.New()}
	var servers raft.Configuration
	for i, id := range nodeNames(k) {
		s := raft.Server{ID: idOf(id), Address: raft.ServerAddress(id)}
		if i >= k-o.nonvoters {
			s.Suffrage = raft.Nonvoter
		}
		servers.Servers = append(servers.Servers, s)
	}

	for _, id := range nodeNames(k) {
		n := &node{
			id: id, mux: newMux(t, c.net, id, o.mux), log: &slowStore{InmemStore: raft.NewInmemStore()}, fsm: &commandRecorder{},
		}
		c.nodes = append(c.nodes, n)
		for _, other := range nodeNames(k) {
			c.net.Delay(id, other, 100*time.Microsecond)
		}

		var tr raft.Transport
		if o.unwrapped {
			tr = libraryTransport(t, c.net, id)
		} else {
			tc := TransportConfig{Mux: n.mux, Owner: o.owner(n), PreVoteDelay: o.preVoteDelay}
			n.trans = NewTransport(tc)
			tr = n.trans
			n.fsm.trans = n.trans
		}

		conf := raft.DefaultConfig()
		conf.LocalID = idOf(id)
		conf.Logger = hclog.NewNullLogger()
		conf.HeartbeatTimeout = 500 * time.Millisecond
		conf.ElectionTimeout = 500 * time.Millisecond
		conf.LeaderLeaseTimeout = 250 * time.Millisecond
		conf.CommitTimeout = 5 * time.Millisecond
		if o.raft != nil {
			o.raft(conf)
		}

		snaps := raft.NewInmemSnapshotStore()
		if err := raft.BootstrapCluster(conf, n.log, n.log, snaps, tr, servers); err != nil {
			t.Fatal(err)
		}

		r, err := raft.NewRaft(conf, n.fsm, n.log, n.log, snaps, tr)
		if err != nil {
			t.Fatal(err)
		}

		n.raft = r
		if n.trans != nil {
			n.trans.SetRaft(r)
		}
	}
	return c
}

func (c *raftCluster) close() {
	c.t.Helper()
	for _, n := range c.nodes {
		if err := n.raft.Shutdown().Error(); err != nil {
			c.t.Error(err)
		}
	}

	for _, n := range c.nodes {
		_ = n.mux.Close()
	}

	// The inner transport's accept loops exit on their own after a delay.
	time.Sleep(2 * time.Second)
	if k := c.net.Open(); k != 0 && c.nodes[0].trans != nil {
		c.t.Errorf("%d connection endpoints are still open", k)
	}
}

// leader waits until one of the given nodes, or any node if none is given, is the leader and
// accepts a write.
func (c *raftCluster) leader(among ...*node) *node {
	c.t.Helper()
	if len(among) == 0 {
		among = c.nodes
	}

	var l *node
	poller.Await(c.t, "a leader", func() bool {
		for _, n := range among {
			if n.raft.State() == raft.Leader && n.raft.Apply([]byte("warm"), time.Second).Error() == nil {
				l = n
				return true
			}
		}
		return false
	})
	return l
}

func (c *raftCluster) others(than *node) []*node {
	var ns []*node
	for _, n := range c.nodes {
		if n != than {
			ns = append(ns, n)
		}
	}
	return ns
}

func (c *raftCluster) isolate(n *node) {
	for _, o := range c.others(n) {
		c.net.CutBoth(n.id, o.id)
	}
}

// messenger sends Raft messages.
type messenger interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// sender returns a Raft transport for a node that is not part of the cluster.
func (c *raftCluster) sender(id string) messenger {
	if c.nodes[0].trans == nil {
		return libraryTransport(c.t, c.net, id)
	}
	return sender{newTransport(newMux(c.t, c.net, id, nil), testOwner{})}
}

// sender sends appends without modifying them.
type sender struct{ *Transport }

func (s sender) AppendEntries(
	id raft.ServerID, _ raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	kind := connAppends
	if isHeartbeat(args) {
		kind = connRaft
	}
	return s.roundTrip(s.ctx, id, kind, methodAppend, args, resp)
}

// libraryTransport returns the network transport that hashicorp/raft provides.
func libraryTransport(t testing.TB, n *memnet.Network, node string) *raft.NetworkTransport {
	t.Helper()
	l, err := n.Host(node).Listen(node + ":7500")
	if err != nil {
		t.Fatal(err)
	}
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: libraryStream{l, n, node}, MaxPool: 3, Timeout: 2 * time.Second, Logger: hclog.NewNullLogger(),
		ServerAddressProvider: byDirectory{},
	})
}

type libraryStream struct {
	net.Listener
	net  *memnet.Network
	node string
}

// Close also closes the connections, which the library leaves to its stream layer.
func (s libraryStream) Close() error {
	s.net.Crash(s.node)
	return s.Listener.Close()
}

func (s libraryStream) Dial(directory raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return s.net.Host(s.node).Dial(ctx, strings.TrimPrefix(string(directory), dirOf(""))+":7500")
}

type byDirectory struct{}

func (byDirectory) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(id), nil
}

func idOf(node string) raft.ServerID { return raft.ServerID(dirOf(node)) }

// The "from" function returns the RPC header that a node would send.
func from(id string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(dirOf(id)), Addr: []byte(dirOf(id))}
}

// testOwner is an Owner that delegates to its function fields, if they are set.
type testOwner struct {
	synced      func(uint64) uint64
	unsynced    func(uint64) <-chan struct{}
	covers      func(index, term uint64) bool
	snapshotEnd func() uint64
}

func (o testOwner) Synced(index uint64) uint64 {
	if o.synced == nil {
		return index
	}
	return o.synced(index)
}

func (o testOwner) Unsynced(index uint64) <-chan struct{} {
	if o.unsynced == nil {
		return nil
	}
	return o.unsynced(index)
}

func (o testOwner) Covers(index, term uint64) bool { return o.covers != nil && o.covers(index, term) }

func (o testOwner) SnapshotEnd() uint64 {
	if o.snapshotEnd == nil {
		return 0
	}
	return o.snapshotEnd()
}

func (testOwner) CheckApplied(_, _, _ uint64) error { return nil }

// fakeRaft implements Raft with fixed values.
type fakeRaft struct {
	role    raft.RaftState
	term    uint64
	leader  string // node ID
	members []string
}

func (f fakeRaft) State() raft.RaftState { return f.role }
func (f fakeRaft) CurrentTerm() uint64   { return f.term }
func (f fakeRaft) CommitIndex() uint64   { return 0 }
func (f fakeRaft) LeaderWithID() (raft.ServerAddress, raft.ServerID) {
	if f.leader == "" {
		return "", ""
	}
	return "", idOf(f.leader)
}

func (f fakeRaft) GetConfiguration() raft.ConfigurationFuture { return fakeConfiguration(f.members) }

type fakeConfiguration []string

func (fakeConfiguration) Error() error  { return nil }
func (fakeConfiguration) Index() uint64 { return 0 }
func (f fakeConfiguration) Configuration() (c raft.Configuration) {
	for _, node := range f {
		c.Servers = append(c.Servers, raft.Server{ID: idOf(node)})
	}
	return c
}

// newTransport returns a transport without a Raft instance, so that the test can receive its
// messages.
func newTransport(m *Mux, o testOwner) *Transport {
	t := NewTransport(TransportConfig{Mux: m, Owner: o})
	t.SetRaft(fakeRaft{})
	return t
}
