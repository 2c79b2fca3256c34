// Package fleet_test checks the rules of docs/internals/clients.md by counting what many clients do after an event.
package fleet_test

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestMain(m *testing.M) {
	testkit.SpeedUp()
	m.Run()
}

// fleet is a cluster of three nodes and its clients.
type fleet struct {
	*testcluster.Cluster
	t       *testing.T
	clients []*client.Client

	// dials counts the connections that the clients have opened, and messages their writes to those.
	dials, messages atomic.Int64
	// applyTime is the time.Duration that every node needs for a PutKV.
	applyTime atomic.Int64
	// puts and cancellations count the commands that all nodes together have applied.
	puts, cancellations atomic.Int64
}

// run runs f in virtual time, with the given number of clients that have connected and registered.
func run(t *testing.T, clients int, f func(*testing.T, *fleet)) {
	t.Helper()
	runWith(t, plaintext, clients, f)
}

// setup returns the configuration of the nodes, and the options of the clients.
type setup func(*testing.T) (func(*stave.Config), []client.Option)

func plaintext(*testing.T) (func(*stave.Config), []client.Option) { return func(*stave.Config) {}, nil }

// secured issues certificates, so that a follower must confirm the permissions of each write with the leader.
func secured(t *testing.T) (func(*stave.Config), []client.Option) {
	ca := certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour}
	testkit.NoError(t, ca.CA())
	testkit.Must(ca.Client("fleet"))(t)

	configure := func(cfg *stave.Config) {
		testkit.Must(ca.Node(cfg.ID, []string{cfg.ID}))(t)
		cfg.TLS = testkit.Must(certs.Open(certs.InDir(filepath.Join(ca.Dir, cfg.ID))))(t)
		cfg.InitialOperators = []string{"fleet"}
	}
	return configure, []client.Option{client.WithCertsDir(filepath.Join(ca.Dir, "fleet"))}
}

// unbatched is like secured, but each call is an RPC of its own.
func unbatched(t *testing.T) (func(*stave.Config), []client.Option) {
	configure, options := secured(t)
	return configure, append(options, client.WithBatching(false))
}

func runWith(t *testing.T, prepare setup, clients int, f func(*testing.T, *fleet)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		fl := &fleet{t: t}
		configure, options := prepare(t)
		options = append(options, client.WithDialer(fl.dial))
		fl.Cluster = testcluster.Start(t, testcluster.Options{Size: 3, Observer: fl}, configure)
		t.Cleanup(func() { fl.applyTime.Store(0) })
		time.Sleep(time.Second) // until the nodes have announced their addresses

		for range clients {
			fl.clients = append(fl.clients, fl.Client(options...))
		}
		fl.each(func(i int, c *client.Client) { fl.mustPut(t.Context(), i, c) })
		fl.wantPerClient("dials of a new client", fl.dials.Swap(0), 1)
		f(t, fl)
	})
}

// BeforeCommand implements fsm.Observer.
func (f *fleet) BeforeCommand(cmd catalog.Command) {
	if _, isPut := cmd.(catalog.PutKV); isPut {
		f.puts.Add(1)
		time.Sleep(time.Duration(f.applyTime.Load()))
	}
	if cmd.Kind().String() == "CancelWrite" {
		f.cancellations.Add(1)
	}
}

// AfterEntry implements fsm.Observer.
func (*fleet) AfterEntry(*state.State) {}

func (f *fleet) dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := f.Network.Host("fleet").Dial(ctx, addr)
	if err != nil {
		return nil, err
	}

	f.dials.Add(1)
	return countingConn{Conn: conn, messages: &f.messages}, nil
}

type countingConn struct {
	net.Conn
	messages *atomic.Int64
}

func (c countingConn) Write(p []byte) (int, error) {
	c.messages.Add(1)
	return c.Conn.Write(p)
}

// each calls do for all clients at once, and waits for them.
func (f *fleet) each(do func(int, *client.Client)) {
	var group sync.WaitGroup
	for i, c := range f.clients {
		group.Go(func() { do(i, c) })
	}
	group.Wait()
}

func put(ctx context.Context, i int, c *client.Client) error {
	_, err := c.Put(ctx, fmt.Sprint("client/", i), nil)
	return err
}

func (f *fleet) mustPut(ctx context.Context, i int, c *client.Client) {
	if err := put(ctx, i, c); err != nil {
		f.t.Errorf("client %d: %v", i, err)
	}
}

// watchAll gives each client a watch on a key that nobody writes.
func (f *fleet) watchAll() {
	for _, c := range f.clients {
		options := client.WatchOptions{Filter: client.WatchFilter{KeyPrefix: "quiet"}}
		w := testkit.Must(c.Watch(f.t.Context(), options))(f.t)
		f.t.Cleanup(func() { _ = w.Close() })
	}
}

func (f *fleet) wantPerClient(what string, total int64, limit float64) {
	f.t.Helper()
	got := float64(total) / float64(len(f.clients))
	f.t.Logf("%s: %.2f per client", what, got)
	if got > limit {
		f.t.Errorf("%s: %.2f per client, want at most %g", what, got, limit)
	}
}
