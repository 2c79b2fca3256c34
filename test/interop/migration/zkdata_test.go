package migration

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
)

var updateZKData = flag.Bool("update-zkdata", false, "rewrite the files in internal/zookeeper/zkdata/testdata")

const (
	// historyTimeout is long enough that no session expires during a test.
	historyTimeout = 10 * time.Minute
	// historyTTL is in milliseconds, and is also too long to expire.
	historyTTL = 3_600_000
)

func dialSession(addr string, s testzk.Session) (*testzk.Conn, error) {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	s.Timeout = historyTimeout
	return testzk.Connect(conn, s)
}

func succeed(t *testing.T, c *testzk.Conn, r testzk.Request) testzk.Frame {
	t.Helper()
	f := testkit.Must(c.Do(r))(t)
	if f.Code != 0 {
		t.Fatalf("request of type %d with %q failed with code %d", r.Op, r.Body, f.Code)
	}
	return f
}

// createByName creates a znode with the mode that the first letter of its name stands for. Clients cannot
// see whether a znode is a container or has a TTL, but they can see its name.
func createByName(p string, data []byte, acl ...testzk.ACL) testzk.Request {
	if len(acl) == 0 {
		acl = []testzk.ACL{testzk.Open}
	}

	const opCreate2, opCreateContainer, opCreateTTL = 15, 19, 21
	switch path.Base(p)[0] {
	case 't':
		return testzk.Raw(opCreateTTL, p, data, acl, testzk.TTL, int64(historyTTL))
	case 'c':
		return testzk.Raw(opCreateContainer, p, data, acl, testzk.Container)
	case 'q':
		return testzk.Raw(opCreate2, p, data, acl, testzk.Persistent)
	}

	modes := map[byte]int32{'e': testzk.Ephemeral, 's': testzk.Sequential, 'l': testzk.EphemeralSequential}
	return testzk.Create(p, data, modes[path.Base(p)[0]], acl...)
}

// randomWrite returns a write that often fails. Some writes set the data of busy, which has many children.
func randomWrite(r *rand.Rand, busy string, inMulti bool) testzk.Request {
	names := []string{"p", "q", "c", "t", "é世", "e", "e2", "s", "l"}
	p := fmt.Sprint("/", r.IntN(4))
	if r.IntN(2) == 0 {
		p += "/" + names[r.IntN(6)]
	}

	p += "/" + names[r.IntN(len(names))]
	data := [][]byte{nil, {}, fmt.Append(nil, r.Int())}[r.IntN(3)]
	// New ACLs keep appearing, so that some are missing from the table of a snapshot.
	acl := []testzk.ACL{testzk.Open, {Permissions: 1, Scheme: "digest", ID: fmt.Sprint("ü", r.Int(), ":x")}}[:1+r.IntN(2)]
	switch n := r.IntN(20); {
	case n < 8:
		return createByName(p, data, acl...)
	case n < 13:
		return testzk.Delete(p, testzk.Any)
	case n < 15:
		return testzk.SetData(p, data, testzk.Any)
	case n < 16:
		return testzk.SetData(busy, data, testzk.Any)
	case inMulti:
		return testzk.Check("/0", testzk.Any)
	case n < 17:
		return testzk.SetACL(p, testzk.Any, acl...)
	case n < 18:
		return createByName("/s", data)
	}

	parts := make([]testzk.Request, 1+r.IntN(3))
	for i := range parts {
		parts[i] = randomWrite(r, busy, true)
	}
	return testzk.Multi(parts...)
}

// runHistory sends random writes from four clients, and returns the highest acknowledged zxid. If kill is
// not nil, the first client that finishes calls it while its own last requests are in flight.
func runHistory(t *testing.T, addr string, kill func()) (acknowledged int64) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	// Writes to the root make ZooKeeper log wrong digests until it is idle, so a history that ends in a kill
	// has none.
	busy := "/"
	if kill != nil {
		busy = "/0"
	}

	var once sync.Once
	highest := make([]int64, 4)
	client := func(i int) (err error) {
		r := rand.New(rand.NewPCG(seed, uint64(i)))
		const sessions, batches = 5, 8
		for session := range sessions {
			c, err := dialSession(addr, testzk.Session{})
			if err != nil {
				return err
			}
			defer c.Close()

			if want := zkdata.Password(c.Session.ID); !bytes.Equal(c.Session.Password, want) {
				t.Errorf("session %#x has password %x, but Password returns %x", c.Session.ID, c.Session.Password, want)
			}

			for batch := range batches {
				requests := make([]testzk.Request, 20)
				for j := range requests {
					requests[j] = randomWrite(r, busy, false)
				}

				if err := c.Send(requests...); err != nil {
					return err
				}
				if kill != nil && session == sessions-1 && batch == batches-1 {
					once.Do(kill)
				}

				for range requests {
					f, err := c.Receive()
					if err != nil {
						return err
					}
					highest[i] = max(highest[i], f.Zxid)
				}
			}

			if r.IntN(3) > 0 {
				if _, err := c.Do(testzk.CloseSession()); err != nil {
					return err
				}
			}
		}
		return nil
	}

	var wg sync.WaitGroup
	for i := range highest {
		wg.Go(func() {
			if err := client(i); err != nil && kill == nil {
				t.Error(err)
			}
		})
	}

	wg.Wait()
	return slices.Max(highest)
}

func describeZnode(data []byte, stat testzk.Stat, acl []testzk.ACL, container bool, ttl int64) string {
	return fmt.Sprintf("null=%v %q %+v %v container=%v ttl=%d", data == nil, data, stat, acl, container, ttl)
}

// clientView reads the tree through the client protocol, at a time when no container is about to be removed.
func clientView(t *testing.T, c *testzk.Conn) map[string]string {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		succeed(t, c, testzk.Sync())
		zxid := succeed(t, c, testzk.Exists("/", false)).Zxid
		view := map[string]string{}
		settled := true
		for queue := []string{"/"}; len(queue) > 0 && settled; queue = queue[1:] {
			p := queue[0]
			if err := c.Send(testzk.GetData(p, false), testzk.GetACL(p), testzk.GetChildren(p, false)); err != nil {
				t.Fatal(err)
			}

			frames := []testzk.Frame{testkit.Must(c.Receive())(t), testkit.Must(c.Receive())(t), testkit.Must(c.Receive())(t)}
			settled = frames[2].Code == 0 && frames[2].Zxid == zxid
			if !settled {
				break
			}

			var (
				data     []byte
				stat     testzk.Stat
				acl      []testzk.ACL
				children []string
				ttl      int64
			)
			testzk.Decode(frames[0].Body, &data, &stat)
			testzk.Decode(frames[1].Body, &acl)
			testzk.Decode(frames[2].Body, &children)
			container := path.Base(p) == "c"
			if path.Base(p) == "t" {
				ttl = historyTTL
			}

			settled = !container || stat.Cversion == 0 || stat.Children > 0
			view[p] = describeZnode(data, stat, acl, container, ttl)
			for _, name := range children {
				queue = append(queue, path.Join(p, name))
			}
		}

		if settled {
			delete(view, "/zookeeper/config") // each server fills it from its own configuration
			return view
		}
	}

	t.Fatal("the tree is still changing after a minute")
	return nil
}

// treeView returns what clientView should return for a tree.
func treeView(tree *zkdata.Tree) map[string]string {
	children := map[string]int32{}
	for p := range tree.Nodes() {
		if p != "/" {
			children[path.Dir(p)]++
		}
	}

	view := map[string]string{}
	for p, n := range tree.Nodes() {
		session, container, ttl := tree.Mode(n)
		var acl []testzk.ACL
		for _, a := range n.ACL {
			acl = append(acl, testzk.ACL{Permissions: int32(a.Permissions), Scheme: a.Identity.Scheme, ID: a.Identity.ID})
		}
		view[p] = describeZnode(n.Data, testzk.Stat{
			Czxid: int64(n.Czxid), Mzxid: int64(n.Mzxid), Pzxid: int64(n.Pzxid), Ctime: n.CreateTime, Mtime: n.UpdateTime,
			Version: n.Version, Cversion: 2*n.Sequence - children[p], Aversion: n.ACLVersion,
			Owner: session, DataLength: int32(len(n.Data)), Children: children[p],
		}, acl, container, ttl)
	}

	delete(view, "/zookeeper/config")
	return view
}

func wantView(t *testing.T, what string, got, want map[string]string) {
	t.Helper()
	for p := range want {
		if got[p] != want[p] {
			t.Fatalf("%s: znode %s is\n%s\nwant\n%s", what, p, got[p], want[p])
		}
	}
	if len(got) != len(want) {
		t.Fatalf("%s: %d znodes, want %d", what, len(got), len(want))
	}
}

// serverSessions returns the sessions that a leader lists in its response to the dump command.
func serverSessions(t *testing.T, addr string) map[int64]int32 {
	sessions := map[int64]int32{}
	list, _, _ := strings.Cut(testkit.Must(ensemble.Command(t.Context(), addr, "dump"))(t), "ephemeral nodes dump")
	for line := range strings.Lines(list) {
		var id uint64
		if _, err := fmt.Sscanf(line, "\t0x%x", &id); err == nil {
			sessions[int64(id)] = int32(historyTimeout.Milliseconds())
		}
	}
	return sessions
}

func TestZKData_MatchesZooKeeper(t *testing.T) {
	if testing.Short() {
		t.Skip("starts ZooKeeper 24 times")
	}

	for _, c := range []struct {
		version              ensemble.Version
		nodes                int
		compression, charset string
	}{
		{ensemble.ZooKeeper38, 1, "gz", "UTF-8"},
		{ensemble.ZooKeeper38, 3, "", "US-ASCII"},
		{ensemble.ZooKeeper39, 1, "", "UTF-8"},
		{ensemble.ZooKeeper39, 3, "snappy", "UTF-8"},
	} {
		t.Run(fmt.Sprintf("%s-%d-%s", c.version, c.nodes, c.compression), func(t *testing.T) {
			settings := []string{fmt.Sprint("maxSessionTimeout=", historyTimeout.Milliseconds()), "preAllocSize=64"}
			e := start(t, ensemble.Config{
				System: ensemble.ZooKeeper, Version: c.version, Nodes: c.nodes,
				ZooKeeperSettings: append([]string{"snapCount=200"}, settings...),
				JVMProperties: []string{
					"zookeeper.snapshot.compression.method=" + c.compression, "file.encoding=" + c.charset,
					"znode.container.checkIntervalMs=50",
				},
			})

			var dirs []string
			for i := range c.nodes {
				dirs = append(dirs, e.DataDir(i))
			}

			killAll := func() {
				for i := range c.nodes {
					e.Kill(i)
				}
			}
			conn := testkit.Must(dialSession(e.Addrs()[0], testzk.Session{}))(t)
			for i := range 4 {
				// These znodes make a snapshot slow enough to overlap with writes.
				parts := []testzk.Request{createByName(fmt.Sprint("/", i), nil)}
				for j := range 250 {
					parts = append(parts, createByName(fmt.Sprint("/", i, "/", j), nil))
				}
				succeed(t, conn, testzk.Multi(parts...))
			}

			conn.Close()

			acknowledged := runHistory(t, e.Addrs()[0], killAll)
			l := testkit.Must(zkdata.Load(dirs))(t)
			if int64(l.Tree.Zxid) < acknowledged || !l.DigestVerified {
				t.Fatalf("after a kill during writes: zxid %#x, digest verified: %v; want at least the acknowledged %#x and true",
					l.Tree.Zxid, l.DigestVerified, acknowledged)
			}

			t.Logf("after a kill during writes: %d transactions replayed, warnings: %q", l.Transactions, l.Warnings)

			// ZooKeeper itself sometimes fails to start from a fuzzy snapshot that lacks an ACL, so it only
			// keeps the initial one.
			removeSnapshots(t, dirs, func(name string) bool { return !strings.HasPrefix(filepath.Base(name), "snapshot.0") })
			if err := e.Restart(t.Context()); err != nil {
				t.Fatal(err)
			}

			leader := testkit.Must(e.Leader(t.Context()))(t)
			if c.nodes > 1 {
				stale := (leader + 1) % c.nodes
				e.Kill(stale)
				dirs[0], dirs[stale] = dirs[stale], dirs[0]
			}

			runHistory(t, e.Addrs()[leader], nil)
			conn = testkit.Must(dialSession(e.Addrs()[leader], testzk.Session{}))(t)
			defer conn.Close()

			view := clientView(t, conn)
			sessions := serverSessions(t, e.Addrs()[leader])
			killAll()

			// Every snapshot, followed by the logs, must lead to the same tree.
			l = testkit.Must(zkdata.Load(dirs))(t)
			tree := l.Tree
			chosen := l.Dir
			removeSnapshots(t, dirs, func(name string) bool {
				_, err := zkdata.Load([]string{name})
				return errors.Is(err, io.ErrUnexpectedEOF)
			})

			for loads := 1; ; loads++ {
				wantView(t, l.Snapshot, treeView(l.Tree), view)
				if got := maps.Collect(l.Tree.Sessions()); !maps.Equal(got, sessions) || !l.DigestVerified {
					t.Fatalf("%s: sessions %v, digest verified: %v; want %v and true", l.Snapshot, got, l.DigestVerified, sessions)
				}
				if err := os.Remove(l.Snapshot); err != nil {
					t.Fatal(err)
				}

				var err error
				l, err = zkdata.Load([]string{chosen})
				if err != nil {
					// A server that received a snapshot from its leader lacks some transactions before it.
					gap := c.nodes > 1 && strings.Contains(err.Error(), "are missing")
					expected := gap || strings.Contains(err.Error(), "no ZooKeeper snapshot")
					if loads < 5 || !expected {
						t.Fatalf("after %d snapshots: %v", loads, err)
					}
					t.Logf("%d snapshots lead to the same %d znodes and %d sessions", loads, len(view), len(sessions))
					break
				}
			}

			back := ensemble.Config{
				System: ensemble.ZooKeeper, Version: c.version, Nodes: c.nodes, Dir: t.TempDir(), ZooKeeperSettings: settings,
			}
			var file bytes.Buffer
			if err := zkdata.WriteSnapshot(&file, tree); err != nil {
				t.Fatal(err)
			}

			for i := range c.nodes {
				writeDataFile(t, filepath.Join(back.Dir, fmt.Sprintf("n%d/version-2/snapshot.%x", i+1, tree.Zxid)), file.Bytes())
			}

			restored := testkit.Must(ensemble.Start(t.Context(), back))(t)
			defer restored.Close()

			for _, addr := range restored.Addrs() {
				resumed := testkit.Must(dialSession(addr, conn.Session))(t)
				wantView(t, "ZooKeeper after WriteSnapshot", clientView(t, resumed), view)
				resumed.Close()
				metrics := testkit.Must(ensemble.Command(t.Context(), addr, "mntr"))(t)
				if !strings.Contains(metrics, "zk_digest_mismatches_count\t0\n") {
					t.Errorf("ZooKeeper at %s does not agree with the digest in the snapshot", addr)
				}
			}
		})
	}
}

func removeSnapshots(t *testing.T, dirs []string, selected func(name string) bool) {
	for _, dir := range dirs {
		for _, name := range testkit.Must(filepath.Glob(filepath.Join(dir, "version-2", "snapshot.*")))(t) {
			if selected(name) {
				testkit.Must(name, os.Remove(name))(t)
			}
		}
	}
}

func writeDataFile(t *testing.T, name string, content []byte) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, content, 0o644); err != nil {
		t.Fatal(err)
	}
}

// TestZKData_UpdateTestdata records the files that the unit tests of package zkdata read. Each directory has
// the empty first snapshot, a snapshot from a restart, and a log after each.
func TestZKData_UpdateTestdata(t *testing.T) {
	if !*updateZKData {
		t.Skip("needs -update-zkdata")
	}

	for name, cfg := range map[string]ensemble.Config{
		"3.9":        {},
		"3.9-snappy": {JVMProperties: []string{"zookeeper.snapshot.compression.method=snappy"}},
		"3.8-gz-ascii-nolist": {Version: ensemble.ZooKeeper38, JVMProperties: []string{
			"zookeeper.snapshot.compression.method=gz", "file.encoding=US-ASCII", "zookeeper.closeSessionTxn.enabled=false",
		}},
	} {
		cfg.System = ensemble.ZooKeeper
		cfg.ZooKeeperSettings = []string{"preAllocSize=1"}
		e := start(t, cfg)
		run := func(requests ...testzk.Request) {
			c := testkit.Must(dialSession(e.Addrs()[0], testzk.Session{}))(t)
			defer c.Close()
			for _, r := range requests {
				testkit.Must(c.Do(r))(t)
			}
		}

		run(createByName("/p", nil), createByName("/p/é", []byte{}), createByName("/c", nil), createByName("/t", nil),
			createByName("/e", nil))
		e.Kill(0)
		if err := e.Restart(t.Context()); err != nil {
			t.Fatal(err)
		}

		run(createByName("/p/l", nil), createByName("/q", nil), createByName("/q", nil),
			testzk.Multi(createByName("/failed", nil), testzk.Check("/p", 7), testzk.Delete("/q", testzk.Any)),
			testzk.Multi(testzk.Check("/p", 0), testzk.SetData("/p", []byte("data"), 0), testzk.Delete("/q", testzk.Any)),
			testzk.SetACL("/p", 0, testzk.Open, testzk.ACL{Permissions: 1, Scheme: "ip", ID: "10.0.0.1"}),
			testzk.CloseSession())
		e.Close()
		dir := checkout.Path("internal/zookeeper/zkdata/testdata/" + name)
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}

		if err := os.CopyFS(dir, os.DirFS(filepath.Join(e.DataDir(0), "version-2"))); err != nil {
			t.Fatal(err)
		}
	}
}
