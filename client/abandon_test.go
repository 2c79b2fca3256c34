package client_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// machine slows down the disk and the state machine of nodes.
type machine struct {
	testdisk.Disk
	applyTime atomic.Int64 // nanoseconds per command
}

func (m *machine) BeforeCommand(catalog.Command) { time.Sleep(time.Duration(m.applyTime.Load())) }
func (*machine) AfterEntry(*state.State)         {}

// newClusterOnMachine starts a cluster whose nodes are all as slow as the returned machine.
func newClusterOnMachine(t *testing.T) (*cluster, *machine) {
	m := &machine{}
	options := testcluster.Options{Size: 3, Faults: m, Observer: m}
	c := testcluster.Start(t, options, func(cfg *stave.Config) { cfg.Insecure = true })
	return &cluster{Cluster: c, t: t, net: c.Network}, m
}

// giveUpFunc returns a context that is done after the given time.
type giveUpFunc func(context.Context, time.Duration) (context.Context, context.CancelFunc)

// cancelAfter is a giveUpFunc without a deadline.
func cancelAfter(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	time.AfterFunc(d, cancel)
	return ctx, cancel
}

type putFunc func(ctx context.Context, key string) error

func putWith(cl *client.Client) putFunc {
	return func(ctx context.Context, key string) error {
		_, err := cl.Put(ctx, key, nil)
		return err
	}
}

func putOverHTTP(s *stave.Server) putFunc {
	return func(ctx context.Context, key string) error {
		req := httptest.NewRequestWithContext(ctx, http.MethodPut, "http://127.0.0.1/v1/kv/"+key, strings.NewReader("{}"))
		req.Header.Set("Content-Type", "application/json")
		res := httptest.NewRecorder()
		s.Handler(stave.WithoutAuthentication()).ServeHTTP(res, req)
		if res.Code != http.StatusOK {
			return errors.New(res.Body.String())
		}
		return nil
	}
}

// writePaths returns a writer for each way in which a command reaches the leader.
func (c *cluster) writePaths() map[string]putFunc {
	leader := c.Leader()
	c.net.CutBoth("far", leader)
	viaFollower := client.WithDialer(c.dialer("far"))
	return map[string]putFunc{
		"batched":                putWith(c.client()),
		"unary":                  putWith(c.client(client.WithBatching(false))),
		"embedded":               putWith(c.embedded(leader)),
		"http":                   putOverHTTP(c.Server(leader)),
		"forwarded-batched":      putWith(c.client(viaFollower)),
		"forwarded-unary":        putWith(c.client(viaFollower, client.WithBatching(false))),
		"forwarded-unregistered": putWith(c.client(viaFollower, client.WithoutRegistration())),
		"forwarded-http":         putOverHTTP(c.Server(c.Followers()[0])),
	}
}

// A write that is abandoned in the leader's queue is dropped, and the writes next to it are not.
func TestAbandonedWrite_IsNotExecuted(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, m := newClusterOnMachine(t)
		other := c.client()
		putOther := putWith(other)
		testkit.NoError(t, putOther(t.Context(), "other"))

		for path, put := range c.writePaths() {
			for reason, giveUp := range map[string]giveUpFunc{"deadline": context.WithTimeout, "cancel": cancelAfter} {
				testkit.NoError(t, put(t.Context(), "first"))
				var writers sync.WaitGroup
				startWrite := func(put putFunc) {
					writers.Go(func() {
						if err := put(t.Context(), "patient"); err != nil {
							t.Errorf("%s: %v", path, err)
						}
					})
				}

				repair := m.Hang()
				for range 3 { // more entries than the leader has in flight
					startWrite(putOther)
					time.Sleep(50 * time.Millisecond)
				}

				key := path + "-" + reason
				startWrite(put)
				ctx, cancel := giveUp(t.Context(), 150*time.Millisecond)
				if err := put(ctx, key); err == nil {
					t.Errorf("%s: the write succeeded without a disk", key)
				}
				cancel()

				time.Sleep(150 * time.Millisecond)
				repair()
				writers.Wait()
				time.Sleep(time.Second)
				if _, _, err := other.KeyValue(t.Context(), key); !errors.Is(err, catalog.ErrKeyNotExist) {
					t.Errorf("%s: reading the abandoned key returned %v, want KEY_NOT_EXIST", key, err)
				}
			}
		}
	})
}

// The commands of one batch are dropped individually, and the others keep their order and their results.
func TestAbandonedWrite_InBatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, m := newClusterOnMachine(t)
		leader := c.node(c.Leader())
		for _, n := range []*raftnode.Node{leader, c.node(c.Followers()[0])} {
			registered := testkit.Must(n.Propose(t.Context(), syscmd.RegisterClient{}))(t).Client
			for _, id := range []catalog.ClientID{0, registered} {
				time.AfterFunc(400*time.Millisecond, m.Hang())
				var others sync.WaitGroup
				for range 3 {
					others.Go(func() { _, _ = leader.Submit(t.Context(), state.Envelope{}, catalog.PutKV{Key: "other"}) })
					time.Sleep(50 * time.Millisecond)
				}

				checkEveryOtherIsDropped(t, n, id)
				others.Wait()
			}
		}
	})
}

func checkEveryOtherIsDropped(t *testing.T, n *raftnode.Node, id catalog.ClientID) {
	key := fmt.Sprint(time.Now().UnixNano())
	batch := make([]raftnode.Submission, 7)
	for i := range batch {
		batch[i].Command = catalog.PutKV{Key: key}
		if id != 0 {
			batch[i].Envelope = state.Envelope{Client: id, Sequence: uint64(i + 1)}
		}
		if i%2 == 0 {
			batch[i].Deadline = time.Now().Add(100 * time.Millisecond)
		}
	}

	for i, o := range n.SubmitAll(t.Context(), batch) {
		if i%2 == 0 && !errors.Is(o.Err, catalog.ErrRequestTimeOut) {
			t.Errorf("command %d returned %v, want REQUEST_TIME_OUT", i, o.Err)
		}
		if want := uint64(i+1) / 2; i%2 == 1 && o.Result.Version != want {
			t.Errorf("command %d returned version %d and %v, want version %d", i, o.Result.Version, o.Err, want)
		}
	}
}

// overload is a bottleneck, and a load that exceeds it.
type overload struct {
	syncTime, applyTime time.Duration
	interval            time.Duration // between calls; the default is 20 ms
	uplink, downlink    int64         // bits per second between the client and each node
	valueBytes          int
	reads               bool
	options             []client.Option
	// recovery is how long a new call may take, because of the entries and packets that are in flight.
	recovery time.Duration
}

func TestOverload_ClientRecoversAtOnce(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for name, o := range map[string]overload{
		"slow applies":  {applyTime: 20 * time.Millisecond, interval: 4 * time.Millisecond, recovery: time.Second},
		"slow log":      {syncTime: 300 * time.Millisecond, valueBytes: 200 << 10, recovery: time.Second},
		"narrow uplink": {uplink: 1e6, valueBytes: 10 << 10, recovery: time.Second},
		"unregistered": {
			uplink: 1e6, valueBytes: 10 << 10, options: []client.Option{client.WithoutRegistration()}, recovery: time.Second,
		},
		"narrow downlink": {downlink: 4e6, valueBytes: 50 << 10, reads: true, recovery: time.Second},
	} {
		for reason, giveUp := range map[string]giveUpFunc{"deadline": context.WithTimeout, "cancel": cancelAfter} {
			for _, batching := range []bool{true, false} {
				t.Run(fmt.Sprintf("%s/%s/batching=%t", name, reason, batching), func(t *testing.T) {
					if name != "narrow uplink" || reason == "cancel" {
						testkit.Slow(t)
					}
					synctest.Test(t, func(t *testing.T) { o.run(t, giveUp, batching) })
				})
			}
		}
	}
}

func (o overload) run(t *testing.T, giveUp giveUpFunc, batching bool) {
	c, m := newClusterOnMachine(t)
	cl := c.client(append(o.options, client.WithBatching(batching), client.WithTimeout(time.Minute))...)
	value := make([]byte, o.valueBytes)
	testkit.Must(cl.Put(t.Context(), "k", value))(t)
	session := testkit.Must(cl.OpenSession(t.Context(), 5*time.Second))(t)
	claim := testkit.Must(session.Lock(t.Context(), "lock"))(t)
	call := func(ctx context.Context) error {
		if o.reads {
			_, _, err := cl.KeyValue(ctx, "k")
			return err
		}
		_, err := cl.Put(ctx, "k", value)
		return err
	}

	m.SetSyncTime(o.syncTime)
	m.applyTime.Store(int64(o.applyTime))
	defer m.applyTime.Store(0)
	for _, id := range c.IDs() {
		c.net.Throttle("client", id, o.uplink)
		c.net.Throttle(id, "client", o.downlink)
	}

	var callers sync.WaitGroup
	for start := time.Now(); time.Since(start) < 20*time.Second; {
		callers.Go(func() {
			ctx, cancel := giveUp(t.Context(), 500*time.Millisecond)
			defer cancel()
			_ = call(ctx) // most calls time out
		})
		time.Sleep(cmp.Or(o.interval, 20*time.Millisecond))
	}
	callers.Wait()

	start := time.Now()
	testkit.NoError(t, call(t.Context()))
	if took := time.Since(start); took > o.recovery {
		t.Errorf("the first call after the overload took %s, want at most %s", took, o.recovery)
	}
	if err := context.Cause(claim.Context()); err != nil {
		t.Errorf("the lock was lost: %v", err)
	}

	time.Sleep(time.Second)
	if s := cl.State(); s.Pending != 0 || s.Open != 0 {
		t.Errorf("the client is still cleaning up: %s", s)
	}
}

// distantLoad is a load on an idle cluster, whose round trip takes a large part of the timeout.
type distantLoad struct {
	timeout time.Duration
	reads   bool
}

// After a stall, the send window is small. It must not fill up with calls that it has held back for too long.
func TestOverload_WindowReopensForDistantClient(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for name, d := range map[string]distantLoad{
		"writes": {timeout: 500 * time.Millisecond},
		"reads":  {timeout: 800 * time.Millisecond, reads: true}, // a read may wait for the previous batch
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, d.run) })
	}
}

func (d distantLoad) run(t *testing.T) {
	const (
		callers   = 128
		roundTrip = 300 * time.Millisecond
	)
	c, _ := newClusterOnMachine(t)
	c.setRoundTrip(roundTrip)
	cl := c.client()
	testkit.Must(cl.Put(t.Context(), "k", nil))(t)

	call := func() (err error) {
		ctx, cancel := context.WithTimeout(t.Context(), d.timeout)
		defer cancel()
		if d.reads {
			_, _, err = cl.Get(ctx, "k")
		} else {
			_, err = cl.Put(ctx, "k", nil)
		}
		return err
	}

	var failed atomic.Int64
	var isStopped atomic.Bool
	var load sync.WaitGroup
	defer load.Wait()
	defer isStopped.Store(true)
	for i := range callers {
		load.Go(func() {
			time.Sleep(time.Duration(i) * time.Millisecond / 2)
			for !isStopped.Load() {
				if err := call(); err != nil {
					failed.Add(1)
				}
			}
		})
	}

	time.Sleep(time.Second)
	for _, id := range c.IDs() {
		c.net.Cut(id, "client")
	}
	time.Sleep(1500 * time.Millisecond)
	c.net.HealAll()
	c.setRoundTrip(roundTrip)

	// The limit is below the 30 s after which a client forgets congestion anyway.
	const limit = 15 * time.Second
	for healed := time.Now(); time.Since(healed) < limit; {
		failed.Store(0)
		time.Sleep(2 * d.timeout)
		if failed.Load() == 0 {
			return
		}
	}
	t.Errorf("calls still time out %s after the stall", limit)
}

// setRoundTrip sets the round-trip time between the client and every node.
func (c *cluster) setRoundTrip(roundTrip time.Duration) {
	for _, id := range c.IDs() {
		c.net.Delay("client", id, roundTrip/2)
		c.net.Delay(id, "client", roundTrip/2)
	}
}

// A link's first round trip may be much slower than later ones. A small send window must still admit calls that can complete.
func TestOverload_SlowConnectDoesNotHoldBackCalls(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	put := func(ctx context.Context, cl *client.Client) error {
		_, err := cl.Put(ctx, "k", nil)
		return err
	}
	get := func(ctx context.Context, cl *client.Client) error {
		_, _, err := cl.Get(ctx, "k")
		return err
	}

	for name, s := range map[string]slowConnect{
		"writes":        {connecting: 400 * time.Millisecond, later: 2 * time.Millisecond, callers: 100, call: put},
		"reads":         {connecting: 400 * time.Millisecond, later: 2 * time.Millisecond, callers: 100, call: get},
		"TLS handshake": {connecting: 80 * time.Millisecond, later: 80 * time.Millisecond, callers: 30, call: put, usesTLS: true},
	} {
		s.first = put
		t.Run(name, func(t *testing.T) { synctest.Test(t, s.run) })
	}
}

// An error from a node measures its distance too. It may be the only kind of response that a link has had.
func TestOverload_ErrorsMeasureDistance(t *testing.T) {
	t.Parallel()
	getMissing := func(ctx context.Context, cl *client.Client) error {
		_, _, err := cl.KeyValue(ctx, "missing")
		if errors.Is(err, catalog.ErrKeyNotExist) {
			return nil
		}
		return err
	}

	for name, batches := range map[string]bool{"batched reads": true, "unary reads": false} {
		s := slowConnect{
			connecting: 400 * time.Millisecond, later: 2 * time.Millisecond, callers: 100,
			options: []client.Option{client.WithBatching(batches)}, first: getMissing, call: getMissing,
		}
		t.Run(name, func(t *testing.T) { synctest.Test(t, s.run) })
	}
}

// A call that joins a stream just before the node's rejection of it arrives fails in less than a round trip.
func TestOverload_RejectedStreamMeasuresNoDistance(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const (
			roundTrip = 100 * time.Millisecond
			tokenTTL  = 3 * time.Second
		)
		c := newSecuredCluster(t)
		alice := c.client(client.WithCertsDir(filepath.Join(c.ca.Dir, "alice")))
		operator := catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases}
		token, hash := api.NewToken("ops")
		for _, cmd := range []catalog.Command{
			catalog.Grant{Principal: "alice", Permission: operator},
			catalog.Grant{Principal: "ops", Permission: operator},
			catalog.AddToken{Principal: "ops", Hash: hash, TTL: catalog.Millis(tokenTTL.Milliseconds())},
		} {
			testkit.Must(alice.Do(t.Context(), cmd))(t)
		}

		c.setRoundTrip(roundTrip)
		ops := c.client(client.WithCertFiles(certs.Files{CA: filepath.Join(c.ca.Dir, certs.CAFile)}), client.WithToken(token))
		if _, _, err := ops.Databases(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(tokenTTL)

		var callers sync.WaitGroup
		for range 30 {
			callers.Go(func() {
				if _, _, err := ops.KeyValue(t.Context(), "k"); !errors.Is(err, catalog.ErrAuthenticate) {
					t.Errorf("KeyValue() with an expired token = %v, want %v", err, catalog.ErrAuthenticate)
				}
			})
			time.Sleep(roundTrip / 10)
		}
		callers.Wait()

		if got := ops.State().Distance; got < roundTrip {
			t.Errorf("the distance is %s, want at least %s", got, roundTrip)
		}
	})
}

type slowConnect struct {
	// The round-trip times while the client connects, and afterwards.
	connecting, later time.Duration
	usesTLS           bool
	options           []client.Option
	callers           int
	// The client connects with the first call, and makes bursts of the other one.
	first, call func(context.Context, *client.Client) error
}

func (s slowConnect) run(t *testing.T) {
	var c *cluster
	options := s.options
	if s.usesTLS {
		c = newSecuredCluster(t)
		options = append(options, client.WithCertsDir(filepath.Join(c.ca.Dir, "alice")))
	} else {
		c, _ = newClusterOnMachine(t)
	}

	c.setRoundTrip(s.connecting)
	cl := c.client(options...)
	if err := s.first(t.Context(), cl); err != nil {
		t.Fatal(err)
	}
	c.setRoundTrip(s.later)
	time.Sleep(5 * time.Second)

	// The calls that time out during a stall make the window small.
	c.net.SetPaused("client", true)
	time.AfterFunc(700*time.Millisecond, func() { c.net.SetPaused("client", false) })
	s.burst(t, cl, 10)
	time.Sleep(2 * time.Second)

	if failed := s.burst(t, cl, s.callers); failed > 0 {
		t.Errorf("%d of %d calls failed on a healthy cluster", failed, s.callers)
	}
}

// burst makes concurrent calls with short timeouts, and returns how many of them failed.
func (s slowConnect) burst(t *testing.T, cl *client.Client, calls int) int64 {
	ctx, cancel := context.WithTimeout(t.Context(), 250*time.Millisecond)
	defer cancel()

	var failed atomic.Int64
	var callers sync.WaitGroup
	for range calls {
		callers.Go(func() {
			if err := s.call(ctx, cl); err != nil {
				failed.Add(1)
			}
		})
	}
	callers.Wait()
	return failed.Load()
}
