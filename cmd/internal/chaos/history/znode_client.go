package history

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

// Names of the znode workloads.
const (
	ZnodeRegisters = "znodes"
	ZnodeOrder     = "znode-order"
	ZnodeWatches   = "znode-watch"
	ZnodeLocks     = "znode-lock"
	ZnodeLarge     = "znode-big"
)

// znodeKinds maps workload names to their implementations. An implementation returns when its
// session expires or its context is done.
var znodeKinds = map[string]struct {
	run     func(*znodeClient, context.Context)
	timeout time.Duration
}{
	ZnodeRegisters: {(*znodeClient).runRegisters, 4 * time.Second},
	ZnodeOrder:     {(*znodeClient).runPipelines, 6 * time.Second},
	ZnodeWatches:   {(*znodeClient).runWatches, 9 * time.Second},
	ZnodeLocks:     {(*znodeClient).runLocks, 3 * time.Second},
	ZnodeLarge:     {(*znodeClient).runLarge, 30 * time.Second},
}

// ZnodeLoad runs workloads over the ZooKeeper protocol. Its callers check each response as it
// arrives.
//
// A restore deletes all sessions, so the per-session checks need no special handling for restores.
type ZnodeLoad struct {
	History *History
	// Dial connects to the ZooKeeper port of a random node. It uses r to choose the node.
	Dial func(ctx context.Context, r *rand.Rand) (net.Conn, error)
	// Quiet is an optional function. While it returns true, the callers must not cause any log
	// entries. The callers disconnect during that time, because their pings would renew their
	// sessions.
	Quiet func() bool
	Seed  uint64

	holders znodeHolders
}

// Run runs one caller of a workload until ctx is done. The pause argument is the average time
// between calls. The caller opens a new session whenever its session expires.
func (l *ZnodeLoad) Run(ctx context.Context, kind string, caller int, pause time.Duration) {
	r := rand.New(rand.NewPCG(l.Seed, uint64(1000+caller)))
	wait := l.History.newWaitTimer("a response in the workload " + kind)
	defer wait.stop()

	for ctx.Err() == nil {
		z := &znodeClient{
			load: l, wait: wait, id: caller, rand: r, pause: pause, session: zk.Session{Timeout: znodeKinds[kind].timeout},
		}
		z.onEvent = func(e zk.Event) { z.failf("received event %+v, but no matching watch is set", e) }
		znodeKinds[kind].run(z, ctx)
		z.do(zk.CloseSession())
		z.disconnect()
	}
}

// znodeClient is the client for one session. Like a real client, it resumes the session on any node
// after losing its connection, and it never resends a request.
type znodeClient struct {
	load  *ZnodeLoad
	id    int
	rand  *rand.Rand
	pause time.Duration
	wait  *waitTimer
	// onEvent is called for each watch event. Events and responses are processed in the order in
	// which they arrive.
	onEvent func(zk.Event)

	session zk.Session
	// conn is nil while the client is disconnected.
	conn *zk.Conn
	// abandoned is a previous connection, whose requests the node may still be executing.
	abandoned   *zk.Conn
	connections int   // the number of connections made so far
	values      int   // the number of unique values generated
	xid         int32 // the number of responses received on conn
	// zxid is the highest zxid seen in any response.
	zxid int64
}

func (z *znodeClient) failf(format string, args ...any) {
	z.load.History.Violation("ZooKeeper session %d of caller %d at %s: %s", z.session.ID, z.id, z.load.History.now(),
		fmt.Sprintf(format, args...))
}

// unique returns a string that is unique across all sessions and calls.
func (z *znodeClient) unique() string {
	z.values++
	return fmt.Sprintf("%d.%d", z.session.ID, z.values)
}

// next waits before the next call and occasionally switches to another node. It returns false if
// the session has expired or ctx is done.
func (z *znodeClient) next(ctx context.Context) bool {
	cluster.Sleep(ctx, time.Duration(z.rand.Int64N(int64(2*z.pause)+1)))
	for z.load.Quiet != nil && z.load.Quiet() && ctx.Err() == nil {
		z.wait.stop()
		z.disconnect()
		cluster.Sleep(ctx, 50*time.Millisecond)
	}
	if z.rand.IntN(40) == 0 {
		z.disconnect()
	}
	return z.connect(ctx)
}

// connect waits until the client is connected. It returns false if the session has expired or ctx is done.
func (z *znodeClient) connect(ctx context.Context) bool {
	for z.conn == nil && ctx.Err() == nil {
		z.wait.start()
		switch err := z.attach(ctx); {
		case errors.Is(err, zk.ErrExpired):
			z.load.History.countEffect("znode-expired")
			return false
		case err != nil:
			cluster.Sleep(ctx, 100*time.Millisecond)
		}
	}
	return ctx.Err() == nil
}

// attach makes one attempt to open or resume the session.
func (z *znodeClient) attach(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, z.session.Timeout/3)
	defer cancel()

	raw, err := z.load.Dial(ctx, z.rand)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })() // the attempt has failed

	conn, err := zk.Connect(raw, z.session)
	if err != nil {
		return err
	}

	z.connections++
	if z.connections > 1 {
		z.load.History.countEffect("znode-resumed")
	}

	z.disconnect()
	z.conn = conn
	z.session = conn.Session
	z.xid = 0
	return nil
}

func (z *znodeClient) disconnect() {
	for _, conn := range []*zk.Conn{z.conn, z.abandoned} {
		if conn != nil {
			conn.Close()
		}
	}
	z.conn = nil
	z.abandoned = nil
}

// send pipelines requests. It returns false if the client is disconnected.
func (z *znodeClient) send(requests ...zk.Request) bool {
	if z.conn == nil {
		return false
	}
	if err := z.conn.Send(requests...); err != nil {
		z.disconnect()
		return false
	}
	return true
}

// receive returns the next response, or false if the client is disconnected. It checks that
// responses arrive in order. It also checks that the session's zxid never decreases, even across
// nodes.
func (z *znodeClient) receive() (zk.Frame, bool) {
	for z.conn != nil {
		z.wait.start()
		f, err := z.conn.Next()
		if err != nil {
			z.load.History.countEffect("znode-lost")
			z.disconnect()
			break
		}
		if e, ok := f.Event(); ok {
			z.load.History.countEffect("znode-events")
			z.onEvent(e)
			continue
		}

		z.wait.stop()
		z.xid++
		if f.Xid != z.xid {
			z.failf("received the response with xid %d, want %d", f.Xid, z.xid)
		}
		if f.Zxid < z.zxid {
			z.failf("reads are not monotonic: received zxid %d after zxid %d", f.Zxid, z.zxid)
		}

		z.zxid = max(z.zxid, f.Zxid)
		return f, true
	}
	return zk.Frame{}, false
}

// do pipelines requests and returns the last response. It returns false if the outcome is unknown.
func (z *znodeClient) do(requests ...zk.Request) (f zk.Frame, ok bool) {
	z.send(requests...)
	for range requests {
		f, ok = z.receive()
	}
	return f, ok
}

// expectSuccess executes a request that is expected to succeed, and decodes the response. It
// returns false if the request fails or its outcome is unknown.
func (z *znodeClient) expectSuccess(r zk.Request, pointers ...any) bool {
	f, ok := z.do(r)
	if !ok {
		return false
	}
	if f.Code != 0 {
		z.failf("a request with opcode %d failed with code %d", r.Op, f.Code)
		return false
	}

	zk.Decode(f.Body, pointers...)
	return true
}

// ensure creates the given znodes if they do not exist. It returns false if the session has expired
// or ctx is done.
func (z *znodeClient) ensure(ctx context.Context, paths ...string) bool {
	var requests []zk.Request
	for _, path := range paths {
		requests = append(requests, zk.Create(path, nil, zk.Persistent))
	}
	for z.next(ctx) {
		if _, ok := z.do(requests...); ok {
			return true
		}
	}
	return false
}
