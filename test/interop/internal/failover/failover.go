// Package failover runs one fault scenario for any replicated application that elects its primary through
// ZooKeeper.
package failover

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
)

const (
	// Servers is the number of servers that an application must run.
	Servers = 3
	// SessionTimeout is the session timeout that an application must request. It is Patroni's minimum.
	SessionTimeout = 20 * time.Second

	// observation is long enough for a session that is no longer renewed to expire.
	observation = SessionTimeout + 5*time.Second
	// downtime is how long a Stave node stays down. An application must use ZooKeeper more often than this.
	downtime     = 8 * time.Second
	awaitTimeout = 2 * time.Minute
)

// Application is a cluster whose servers are numbered from 0.
type Application interface {
	// Start starts a server, or restarts it with its data. Kill crashes it.
	Start(server int)
	Kill(server int)
	// Healthy returns nil if every server is the primary or replicates from it.
	Healthy(ctx context.Context) error
	// Member returns the path of the ephemeral znode that registers a server.
	Member(server int) string
	// Lock returns the path of the ephemeral znode that the primary owns.
	Lock() string
	// Promotions returns how often a server has logged that it became the primary.
	Promotions(server int) int
	// Write sends a record to a server, and returns nil if it is acknowledged. It is called concurrently.
	Write(ctx context.Context, server, id int) error
	// Read returns the IDs in a server's own copy of the data, separated by white space.
	Read(ctx context.Context, server int) (string, error)
}

// Store is a three-node Stave cluster.
type Store struct {
	*ensemble.Ensemble
	t    *testing.T
	conn *zk.Conn
}

// Start starts a cluster that runs until the test finishes.
func Start(t *testing.T) *Store {
	e, err := ensemble.Start(t.Context(), ensemble.Config{
		System: ensemble.Stave, Dir: filepath.Join(t.ArtifactDir(), "store"), Nodes: 3,
	})
	testkit.NoError(t, err)
	t.Cleanup(e.Close)
	conn, _, err := zk.Connect(e.Addrs(), SessionTimeout, zk.WithLogger(log.New(io.Discard, "", 0)))
	testkit.NoError(t, err)
	t.Cleanup(conn.Close)
	return &Store{Ensemble: e, t: t, conn: conn}
}

// Get returns the latest data and metadata of a znode.
func (s *Store) Get(path string) (data []byte, stat *zk.Stat, err error) {
	if _, err := s.conn.Sync(path); err != nil {
		return nil, nil, fmt.Errorf("get %s: %w", path, err)
	}

	data, stat, err = s.conn.Get(path)
	if err != nil {
		return nil, nil, fmt.Errorf("get %s: %w", path, err)
	}
	return data, stat, nil
}

// Run writes to every server of a started application while it kills each Stave node, and then the primary
// together with Stave's leader. Only the second step may cause a promotion or end a session, and every
// server must finally have every acknowledged record. Run returns a line of measurements.
func (s *Store) Run(app Application) string {
	t := s.t
	Await(t, app.Healthy)
	want := s.observe(app)
	check := func(when string) {
		t.Helper()
		if got := s.observe(app); got != want {
			t.Fatalf("%s: state = %+v, want %+v", when, got, want)
		}
	}

	w := startWriters(t, app)
	w.awaitWrites(0)

	// The third kill hits the remaining node, so that every session has to move.
	start := time.Now()
	remaining := []int{0, 1, 2}
	for kill := range 3 {
		node := remaining[0]
		if kill < 2 {
			node = s.leader()
		}
		remaining = slices.DeleteFunc(remaining, func(n int) bool { return n == node })
		s.Kill(node)
		w.awaitWrites(downtime)
		testkit.NoError(t, s.Restart(t.Context()))
	}

	w.awaitWrites(observation)
	storeGap := w.longestGap(start)
	check("after Stave's nodes were killed")

	Await(t, app.Healthy)
	old := want.primary
	start = time.Now()
	app.Kill(old)
	s.Kill(s.leader())
	w.awaitWrites(0)
	testkit.NoError(t, s.Restart(t.Context()))
	app.Start(old)
	Await(t, app.Healthy)
	w.awaitWrites(0)
	primaryGap := w.longestGap(start)

	got := s.observe(app)
	if got.primary == old || got.sessions[old] == want.sessions[old] {
		t.Fatalf("state = %+v, want another primary and a new session for server %d", got, old)
	}

	want.primary = got.primary
	want.lockZxid = got.lockZxid
	want.sessions[old] = got.sessions[old]
	want.promotions[got.primary]++
	records := w.verify()
	check("after the primary was killed")

	result := fmt.Sprintf("%d records; longest write gap %.1f s for Stave's nodes, %.1f s for the primary",
		records, storeGap.Seconds(), primaryGap.Seconds())
	t.Log(result)
	return result
}

func (s *Store) leader() int {
	node, err := s.Leader(s.t.Context())
	testkit.NoError(s.t, err)
	return node
}

// state is the part of an application that changes in a failover.
type state struct {
	primary    int
	lockZxid   int64
	sessions   [Servers]int64
	promotions [Servers]int
}

// observe reads the sessions and the lock from Stave, so it fails if the application uses another store.
func (s *Store) observe(app Application) (st state) {
	s.t.Helper()
	Await(s.t, func(context.Context) error {
		for i := range Servers {
			_, member, err := s.Get(app.Member(i))
			if err != nil {
				return err
			}
			st.sessions[i] = member.EphemeralOwner
			st.promotions[i] = app.Promotions(i)
		}

		_, lock, err := s.Get(app.Lock())
		if err != nil {
			return err
		}

		st.primary = slices.Index(st.sessions[:], lock.EphemeralOwner)
		st.lockZxid = lock.Czxid
		if st.primary < 0 || slices.Contains(st.sessions[:], 0) {
			return fmt.Errorf("session %d owns %s, want one of %d", lock.EphemeralOwner, app.Lock(), st.sessions)
		}
		return nil
	})
	return st
}

// Await calls ready until it returns nil, and fails the test after two minutes.
func Await(t *testing.T, ready func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()

	var last error
	tick := time.Tick(250 * time.Millisecond)
	for {
		err := ready(ctx)
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatalf("not ready after %v: %v (previously: %v); -artifacts keeps the logs", awaitTimeout, err, last)
		}
		last = err
		<-tick
	}
}

// AwaitProcess is like Await, but also fails when the process exits, and shows the end of its log.
func AwaitProcess(t *testing.T, p *testproc.Process, ready func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()
	testkit.NoError(t, p.Await(ctx, func() error { return ready(ctx) }))
}

// Count returns how often a message occurs in a log file.
func Count(t *testing.T, file, message string) int {
	t.Helper()
	content, err := os.ReadFile(file)
	testkit.NoError(t, err)
	return strings.Count(string(content), message)
}
