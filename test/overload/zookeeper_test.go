package overload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
)

// zooKeeperAttacks returns the attacks on the ZooKeeper port. A continuous attack repeats
// as soon as it has a response.
func zooKeeperAttacks() []attack {
	const s, m, continuous = time.Second, time.Minute, 1000
	return []attack{
		{name: "zk-acl", rate: continuous, parallel: 1, hold: m, attempt: checkLongACL()},
		{name: "zk-fill", rate: 2, parallel: 1, hold: m, attempt: fillZnodes},
		{name: "zk-events", rate: 0.05, parallel: 1, hold: m, attempt: floodWatchers()},
		{name: "zk-sessions", rate: 200, parallel: 16, hold: 10 * s, attempt: abandonSession},
		{name: "zk-children", rate: 5, parallel: 100, hold: m, attempt: countZnodes},
	}
}

// host is the last byte of a loopback address. The nodes tell anonymous clients apart by address.
type host byte

func (h host) dialer() *net.Dialer {
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(h))}}
}

// connect opens or resumes a session. The connection is closed when ctx is done.
func (h host) connect(ctx context.Context, n *node, s testzk.Session) (*testzk.Conn, error) {
	raw, err := h.dialer().DialContext(ctx, "tcp", n.zooKeeper)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { raw.Close() })
	s.Timeout = cmp.Or(s.Timeout, 30*time.Second)
	conn, err := testzk.Connect(raw, s)
	if err == nil {
		context.AfterFunc(ctx, conn.Close)
	}
	return conn, err
}

// exchange sends requests while it reads their responses. It returns the first error code.
func exchange(c *testzk.Conn, requests ...testzk.Request) (err error) {
	var sender sync.WaitGroup
	defer sender.Wait()

	sender.Go(func() { c.Send(requests...) }) // Receive reports a lost connection
	for _, r := range requests {
		f, lost := c.Receive()
		if lost != nil {
			return lost
		}
		if r.Op == testzk.Multi().Op && f.Code == 0 {
			var op int32
			testzk.Decode(f.Body, &op)
			if op == -1 {
				err = cmp.Or[error](err, outcome("multi_failed"))
			}
		} else if f.Code != 0 {
			err = cmp.Or[error](err, outcome(fmt.Sprint("ZK", f.Code)))
		}
	}
	return err
}

// session sends requests in a new session, and closes it.
func (a *attacker) session(ctx context.Context, requests ...testzk.Request) error {
	c, err := a.host.connect(ctx, a.target, testzk.Session{})
	if err != nil {
		return err
	}
	defer c.Do(testzk.CloseSession())
	return exchange(c, requests...)
}

// longIdentities returns the requests that add 30 identities of nearly the maximum length.
func longIdentities() (out []testzk.Request) {
	for i := range 30 {
		out = append(out, testzk.Auth("digest", fmt.Sprintf("%0990d:password", i)))
	}
	return out
}

func checkLongACL() attempt {
	var acl []testzk.ACL
	for i := range 127 {
		acl = append(acl, testzk.ACL{Permissions: 1, Scheme: "digest", ID: fmt.Sprintf("%0990d:%028d", 0, i)})
	}
	acl = append(acl, testzk.ACL{Permissions: 1, Scheme: "world", ID: "anyone"})
	create := testzk.Create("/acl", nil, testzk.Ephemeral, acl...)
	checks := testzk.Multi(slices.Repeat([]testzk.Request{testzk.Check("/acl", testzk.Any)}, 65_536)...)
	return func(ctx context.Context, a *attacker, _ int) error {
		return a.session(ctx, append(longIdentities(), create, checks, checks, checks)...)
	}
}

// fillZnodes adds about 2 MB of znodes that no client can delete.
func fillZnodes(ctx context.Context, a *attacker, i int) error {
	const readAndCreate = 5
	var requests []testzk.Request
	if i == 0 {
		requests = append(requests, testzk.Create("/fill", nil, testzk.Persistent,
			testzk.ACL{Permissions: readAndCreate, Scheme: "world", ID: "anyone"}))
	}
	requests = append(requests, testzk.Create("/fill/", make([]byte, 2_000_000), testzk.Sequential))
	small := testzk.Create("/fill/", nil, testzk.Sequential)
	return a.session(ctx, append(requests, slices.Repeat([]testzk.Request{small}, 500)...)...)
}

// floodWatchers sends 14 multis that create and delete a znode with a large ACL, while 400 watchers
// do not read their events.
func floodWatchers() attempt {
	acl := slices.Repeat([]testzk.ACL{{Scheme: "auth"}}, 4)
	for i := range acl {
		acl[i].Permissions = 1 << i
	}

	churn := testzk.Multi(slices.Repeat([]testzk.Request{
		testzk.Create("/e", nil, testzk.Ephemeral, acl...), testzk.Delete("/e", testzk.Any),
	}, 32_768)...)
	return func(ctx context.Context, a *attacker, _ int) error {
		for range 400 {
			c, err := a.host.connect(ctx, a.target, testzk.Session{})
			if err == nil {
				err = exchange(c, testzk.AddWatch("/", true), testzk.AddWatch("/", false))
			}
			if err != nil {
				return err
			}
		}
		return a.session(ctx, append(longIdentities(), slices.Repeat([]testzk.Request{churn}, 14)...)...)
	}
}

func abandonSession(ctx context.Context, a *attacker, _ int) error {
	_, err := a.host.connect(ctx, a.target, testzk.Session{Timeout: 10 * time.Minute})
	return err
}

func countZnodes(ctx context.Context, a *attacker, _ int) error {
	return a.session(ctx, testzk.Raw(104, "/fill"), testzk.GetChildren("/fill", false))
}

// addZooKeeperVictims adds callers that keep their connections to the target, and one that takes a
// lock in a new session each time.
func (r *run) addZooKeeperVictims() {
	const app = host(250)
	idle := make(chan *testzk.Conn, 20)
	for range cap(idle) {
		idle <- testkit.Must(app.connect(r.t.Context(), r.target, testzk.Session{Timeout: leaseTTL}))(r.t)
	}

	do := func(request testzk.Request) (testzk.Frame, error) {
		c := <-idle
		defer func() { idle <- c }()

		response, err := c.Do(request)
		if err != nil { // like a real client, resume the session for the next request
			if resumed, resumeErr := app.connect(r.t.Context(), r.target, c.Session); resumeErr == nil {
				c = resumed
			}
			return response, err
		}
		if response.Code != 0 {
			return response, outcome(fmt.Sprint("ZK", response.Code))
		}
		return response, nil
	}
	testkit.Must(do(testzk.Create("/app", make([]byte, 100), testzk.Persistent)))(r.t)

	r.recoveries["zk-sessions"] = func(context.Context) error { // fails for good if a session has expired
		for range cap(idle) {
			if _, err := do(testzk.Sync()); err != nil {
				return err
			}
		}
		return nil
	}

	r.addVictim("zk-set", 25*time.Millisecond, func(context.Context) error {
		response, err := do(testzk.SetData("/app", make([]byte, 100), testzk.Any))
		if err != nil {
			return err
		}
		r.znodeWrites.add(versionOf(response))
		return nil
	})
	r.addVictim("zk-get", 25*time.Millisecond, func(context.Context) error {
		_, err := do(testzk.GetData("/app", false))
		return err
	})
	r.addVictim("zk-lock", time.Second, func(ctx context.Context) error {
		a := attacker{host: app, target: r.target}
		return a.session(ctx, testzk.Create("/app/lock-", nil, testzk.EphemeralSequential))
	})
}

// TestZooKeeperWorkloads runs heavy workloads that ZooKeeper handles. None of them may get an error.
func TestZooKeeperWorkloads(t *testing.T) {
	skipUnlessRequested(t)
	c := startCluster(t)
	t.Run("large writes", func(t *testing.T) {
		errs := make([]error, 20)
		var hosts sync.WaitGroup
		for i := range errs {
			hosts.Go(func() {
				a := attacker{host: host(i + 1), target: c.nodes[i%2]}
				path := fmt.Sprint("/large", i)
				data := make([]byte, 4e6)
				errs[i] = a.session(t.Context(), testzk.Create(path, data, testzk.Persistent),
					testzk.SetData(path, data, testzk.Any), testzk.Delete(path, testzk.Any))
			})
		}

		hosts.Wait()
		if errors.Join(errs...) != nil {
			t.Error(errs)
		}
	})

	t.Run("watches", func(t *testing.T) { restoreWatches(t, c) })
	t.Run("locks", func(t *testing.T) { cycleLocks(t, c) })
	c.checkMemory()
}

// restoreWatches moves two clients of one host, with 120,000 watches each, to the same node.
func restoreWatches(t *testing.T, c *cluster) {
	var paths []string
	var watch, restore []testzk.Request
	for i := range 120_000 {
		paths = append(paths, fmt.Sprintf("/%s%06d", strings.Repeat("w", 93), i))
		watch = append(watch, testzk.Exists(paths[i], true))
	}

	for chunk := range slices.Chunk(paths, 1200) { // the Java client sends 128 KiB at a time
		restore = append(restore, testzk.SetWatches(0, testzk.Watches{Exists: chunk}))
	}

	var moved []*testzk.Conn
	for _, n := range c.nodes[:2] {
		conn := testkit.Must(host(1).connect(t.Context(), n, testzk.Session{}))(t)
		if err := exchange(conn, watch...); !errors.Is(err, outcome(fmt.Sprint("ZK", testzk.NoNode))) {
			t.Fatal(err)
		}
		conn = testkit.Must(host(1).connect(t.Context(), c.nodes[2], conn.Session))(t)
		if err := exchange(conn, restore...); err != nil {
			t.Fatal(err)
		}
		moved = append(moved, conn)
	}

	last := paths[len(paths)-1]
	exchange(moved[0], testzk.Create(last, nil, testzk.Ephemeral))
	for i, conn := range moved {
		if err := exchange(conn, testzk.Sync()); err != nil || len(conn.Events) != 1 || conn.Events[0].Path != last {
			t.Errorf("client %d received the events %v and the error %v", i, conn.Events, err)
		}
	}
}

// cycleLocks takes and releases two million locks on distinct paths, as Curator does.
func cycleLocks(t *testing.T, c *cluster) {
	const cycles, batch = 2_000_000, 200
	var next atomic.Int64
	var clients sync.WaitGroup
	start := time.Now()
	leader, _ := c.leader()
	for range 8 {
		conn := testkit.Must(host(1).connect(t.Context(), leader, testzk.Session{}))(t)
		clients.Go(func() {
			for end := next.Add(batch); end <= cycles && !t.Failed(); end = next.Add(batch) {
				var requests []testzk.Request
				for i := end - batch; i < end; i++ {
					path := fmt.Sprint("/lock", i)
					requests = append(requests, testzk.Create(path, nil, testzk.Container),
						testzk.Create(path+"/holder", nil, testzk.Ephemeral), testzk.Delete(path+"/holder", testzk.Any))
				}
				if err := exchange(conn, requests...); err != nil {
					t.Errorf("lock %d: %v", end, err)
				}
			}
		})
	}

	clients.Wait()
	t.Logf("%d lock cycles took %v", cycles, time.Since(start).Round(time.Second))
}
