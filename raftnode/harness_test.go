package raftnode

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// cluster is a set of nodes connected by an in-memory network. Inside a synctest bubble, its
// elections take no real time.
type cluster struct {
	t     *testing.T
	dir   string
	net   *memnet.Network
	peers map[string]string
	nodes map[string]*Node
	tune  func(*Config)
}

func newCluster(t *testing.T, size int, tune func(*Config)) *cluster {
	t.Helper()
	c := &cluster{
		t: t, dir: t.TempDir(), net: memnet.New(), peers: map[string]string{}, nodes: map[string]*Node{}, tune: tune,
	}
	for i := range size {
		id := fmt.Sprintf("n%d", i+1)
		c.peers[id] = id + ":7001"
	}

	var coming []<-chan openResult
	for id := range c.peers {
		coming = append(coming, c.startOpen(id))
	}
	t.Cleanup(c.close)

	for _, ch := range coming {
		c.take(ch)
	}
	return c
}

func (c *cluster) config(id string) Config {
	cfg := Config{
		ID: id, Dir: filepath.Join(c.dir, id), RaftAddr: id + ":7001", InitialCluster: c.peers,
		Network: c.net.Host(id), APIAddr: id + ":7401",
	}
	if os.Getenv("STAVE_TEST_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	if c.tune != nil {
		c.tune(&cfg)
	}
	return cfg
}

func (c *cluster) close() {
	for id, n := range c.nodes {
		if err := n.Close(); err != nil {
			c.t.Errorf("close %s: %v", id, err)
		}
	}
}

// stop closes a node.
func (c *cluster) stop(id string) {
	c.t.Helper()
	if err := c.nodes[id].Close(); err != nil {
		c.t.Fatalf("close %s: %v", id, err)
	}
	delete(c.nodes, id)
}

// start opens a node that was stopped.
func (c *cluster) start(id string) *Node {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	n, err := Open(ctx, c.config(id))
	if err != nil {
		c.t.Fatalf("open %s: %v", id, err)
	}
	c.nodes[id] = n
	return n
}

// leader waits for a leader and returns it.
func (c *cluster) leader() *Node {
	c.t.Helper()
	return c.leaderExcept("")
}

func (c *cluster) leaderExcept(id string) *Node {
	c.t.Helper()
	deadline := time.Now().Add(30 * time.Second)
	for time.Now().Before(deadline) {
		for nid, n := range c.nodes {
			if nid != id && n.Leads() {
				return n
			}
		}
		time.Sleep(10 * time.Millisecond)
	}

	for id, n := range c.nodes {
		c.t.Logf("%s: %+v", id, n.Status())
	}

	c.t.Fatal("no leader within 30 s")
	return nil
}

func (c *cluster) followers() []*Node {
	c.t.Helper()
	l := c.leader()
	var out []*Node
	for _, n := range c.nodes {
		if n != l {
			out = append(out, n)
		}
	}
	slices.SortFunc(out, func(a, b *Node) int { return strings.Compare(a.cfg.ID, b.cfg.ID) })
	return out
}

// isolate partitions a node from all others in both directions.
func (c *cluster) isolate(id string) {
	for other := range c.peers {
		if other != id {
			c.net.CutBoth(id, other)
		}
	}
}

func (c *cluster) timeout(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), d)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *cluster) propose(n *Node, cmd catalog.Command) catalog.Result {
	c.t.Helper()
	res, err := n.Propose(c.timeout(30*time.Second), cmd)
	if err != nil {
		c.t.Fatalf("propose %s at %s: %v", cmd.Kind(), n.cfg.ID, err)
	}
	return res
}

// converge waits until all nodes have equal states.
func (c *cluster) converge() {
	c.t.Helper()
	deadline := time.Now().Add(30 * time.Second)
	var diff string
	for time.Now().Before(deadline) {
		diff = c.difference()
		if diff == "" {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}

	if diff != "" {
		c.t.Fatalf("states did not converge: %s", diff)
	}

	for id, n := range c.nodes {
		if err := n.fsm.State().Check(); err != nil {
			c.t.Errorf("state check failed on %s: %v", id, err)
		}
	}
}

func (c *cluster) difference() string {
	var first *state.State
	for id, n := range c.nodes {
		st := n.fsm.State()
		if first == nil {
			first = st
		} else if st.Revision() != first.Revision() || st.Hash() != first.Hash() {
			return fmt.Sprintf("%s is at revision %d with hash %x, but another node is at revision %d with hash %x", id,
				st.Revision(), st.Hash(),
				first.Revision(), first.Hash())
		}
	}
	return ""
}

func isCode(err error, code catalog.Code) bool { return errors.Is(err, code) }

// caughtUp waits until node n has applied everything that the other node has applied so far.
func (c *cluster) caughtUp(n, with *Node) {
	c.t.Helper()
	want := with.fsm.Index()
	if _, err := n.fsm.Wait(c.timeout(time.Minute), want); err != nil {
		c.t.Fatalf("%s did not reach index %d: %v; %+v", n.cfg.ID, want, err, n.Status())
	}
}

// The "until" method waits until a condition holds.
func (c *cluster) until(what string, holds func() bool) {
	c.t.Helper()
	testkit.Poller{Timeout: 30 * time.Second, Interval: 10 * time.Millisecond}.Await(c.t, what, holds)
}

// join adds a node that is not in the initial cluster, and opens it.
func (c *cluster) join(id string) *Node {
	c.t.Helper()
	ch := c.startOpen(id)
	time.Sleep(time.Second)
	if _, err := c.leader().AddMember(c.timeout(30*time.Second), id, id+":7001"); err != nil {
		c.t.Fatalf("add %s: %v", id, err)
	}
	return c.take(ch)
}

// openResult is the result of opening a node in the background.
type openResult struct {
	id  string
	n   *Node
	err error
}

// startOpen opens a node in the background. The test must pass the returned channel to the
// take method.
func (c *cluster) startOpen(id string) <-chan openResult {
	ch := make(chan openResult, 1)
	cfg := c.config(id)
	go func() {
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
		defer cancel()
		n, err := Open(ctx, cfg)
		ch <- openResult{id, n, err}
	}()
	return ch
}

// take waits for a node that is being opened and adds it to the cluster.
func (c *cluster) take(ch <-chan openResult) *Node {
	c.t.Helper()
	o := <-ch
	if o.err != nil {
		c.t.Fatalf("open %s: %v", o.id, o.err)
	}
	c.nodes[o.id] = o.n
	return o.n
}

func errorOf[T any](_ T, err error) error { return err }

func timeTable(path, unit string, precreate, retention int) catalog.CreateTable {
	return catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys: []string{"dt"},
		Properties: []catalog.Property{
			{Key: catalog.PropAutoEnabled, Value: "true"},
			{Key: catalog.PropAutoUnit, Value: unit},
			{Key: catalog.PropGracePeriod, Value: "0"},
			{Key: catalog.PropAutoPrecreate, Value: fmt.Sprint(precreate)},
			{Key: catalog.PropAutoRetention, Value: fmt.Sprint(retention)},
		},
	}
}

// startedOnce reports whether the directory is marked as having contained a log.
func (n *Node) startedOnce() bool {
	data, err := os.ReadFile(filepath.Join(n.cfg.Dir, "identity.json"))
	return err == nil && bytes.Contains(data, []byte(`"started": true`))
}

// isReady reports whether Ready returns nil within a second.
func (n *Node) isReady() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return n.Ready(ctx) == nil
}

func mustDo(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func copyDir(t *testing.T, from, to string) {
	t.Helper()
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		t.Fatal(err)
	}
}

func newFaultyDiskCluster(t *testing.T) (*cluster, map[string]*testdisk.Disk) {
	disks := map[string]*testdisk.Disk{}
	for i := range 3 {
		disks[fmt.Sprintf("n%d", i+1)] = &testdisk.Disk{}
	}
	c := newCluster(t, 3, func(c *Config) { c.Faults = disks[c.ID] })
	c.leader()
	time.Sleep(5 * time.Second) // after the announcements and the first hash point, only the test writes
	return c, disks
}

func hasHealth(n *Node, code string) bool {
	for _, h := range n.Status().Health {
		if h.Code == code {
			return true
		}
	}
	return false
}

func (c *cluster) registerTablet(id catalog.ServerID, ttl catalog.Millis) {
	c.t.Helper()
	c.propose(c.leader(), syscmd.RegisterServer{ID: id, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: ttl})
}

// hasIssue reports whether a node has a health issue with a code, and with a cause in its message.
func hasIssue(n *Node, code, cause string) bool {
	return slices.ContainsFunc(n.Status().Health, func(h HealthIssue) bool {
		return h.Code == code && strings.Contains(h.Message, cause)
	})
}

// The compacting option makes snapshots frequent, so that logs stay short.
func compacting(c *Config) {
	c.SnapshotThreshold = 20
	c.SnapshotInterval = 50 * time.Millisecond
}

func (c *cluster) writeKeys(n *Node, prefix string, count int) {
	c.t.Helper()
	for i := range count {
		c.propose(n, catalog.PutKV{Key: fmt.Sprint(prefix, i), Value: []byte("v")})
		time.Sleep(time.Millisecond) // writes take no time in a bubble, but snapshots are taken periodically
	}
}

// logsAgree compares the logs of all nodes index by index, where they overlap.
func (c *cluster) logsAgree() {
	c.t.Helper()
	type entry struct {
		node string
		log  raft.Log
	}

	seen := map[uint64]entry{}
	for id, n := range c.nodes {
		err := scanCopy(c.t, n.cfg, func(l *raft.Log) error {
			if o, ok := seen[l.Index]; ok {
				if o.log.Term != l.Term || o.log.Type != l.Type || !bytes.Equal(o.log.Data, l.Data) {
					return fmt.Errorf("entry %d (term %d) differs from the entry on %s (term %d)", l.Index, l.Term, o.node, o.log.Term)
				}
				return nil
			}
			seen[l.Index] = entry{id, *l}
			return nil
		})
		if err != nil {
			c.t.Errorf("log of %s: %v", id, err)
		}
	}
}

// inBubble runs a test in virtual time, in parallel with other tests.
func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, f)
}

// leaderNow returns the leader, or any node if there is none.
func (c *cluster) leaderNow() string {
	for id, n := range c.nodes {
		if n.Leads() {
			return id
		}
	}
	return "n1"
}

// snapshotOf returns a snapshot of a leader's state.
func (c *cluster) snapshotOf(l *Node) *bytes.Buffer {
	c.t.Helper()
	var file bytes.Buffer
	if _, err := l.Snapshot(c.timeout(5*time.Second), Linearizable, &file); err != nil {
		c.t.Fatal(err)
	}
	return &file
}

// lease returns the lease of a registered tablet server.
func (c *cluster) lease(id catalog.ServerID) catalog.Lease {
	c.t.Helper()
	for _, n := range c.nodes {
		if v, ok := n.fsm.State().Server(id); ok {
			return catalog.Lease{ID: id, Incarnation: v.Incarnation}
		}
	}
	c.t.Fatalf("server %d is not registered", id)
	return catalog.Lease{}
}

// kill simulates a crash: the node stops without sending anything.
func (c *cluster) kill(id string) {
	c.t.Helper()
	c.isolate(id)
	c.net.Crash(id)
	c.stop(id)
	c.net.HealAll()
}
