package zkmigrate

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/jute"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
	"github.com/stavedb/stave/stavetest"
)

// fakeSource is the leader of a three-server ensemble, as an observer and the probes see it.
type fakeSource struct {
	t  *testing.T
	to *Stave
	// client, quorum and election are the leader's addresses. Only the quorum port is open at first.
	client, quorum, election, config string
	stopLeader                       func()
	// network is nil if the source uses TCP.
	network *memnet.Host

	mu      sync.Mutex
	epoch   znode.Zxid
	history []packet
	// isMute is set while the leader's packets are lost.
	isMute bool
	// onSync, if set, replaces what the leader sends to an observer that has joined. The connection is then closed.
	onSync  func(*link)
	renewed int // the number of sessions in the latest response to a ping
}

// inBubble runs a test in virtual time, in which no load on the machine can make a probe time out.
func inBubble(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

// newFakeSource returns a source on an in-memory network. Call it in a bubble.
func newFakeSource(t *testing.T) *fakeSource {
	var addrs []string
	for i := range sourcePorts {
		addrs = append(addrs, fmt.Sprint("127.0.0.1:", 2181+i))
	}
	return startSource(t, memnet.New().Host("zookeeper"), addrs)
}

// newTCPSource returns a source for Import and for ZooKeeper sessions, which always use TCP.
func newTCPSource(t *testing.T) *fakeSource {
	t.Parallel()
	return startSource(t, nil, testkit.Addrs(t, sourcePorts))
}

// sourcePorts counts the leader's client port, and the quorum and election ports of three voters.
const sourcePorts = 7

func startSource(t *testing.T, network *memnet.Host, addrs []string) *fakeSource {
	z := &fakeSource{t: t, network: network, client: addrs[0], quorum: addrs[1], election: addrs[2], epoch: 1 << 32}
	for i := 1; i < len(addrs); i += 2 {
		_, port, _ := net.SplitHostPort(addrs[i+1])
		z.config += fmt.Sprintf("server.%d=%s:%s:participant\n", i, addrs[i], port)
	}

	cluster := stavetest.NewCluster(t, 1, func(c *stave.Config) { c.ZooKeeper.Addr = "n1:2181" })
	z.to = &Stave{Client: cluster.Client(client.WithTimeout(testkit.Patience)), Dial: cluster.Dial}
	z.stopLeader = z.listen(z.quorum, z.lead)
	z.openSession()

	// With this record, and while the client port is closed, the command needs no session.
	r := newReplica(z.to, t.Logf)
	r.record = cutover.Record{From: []string{z.client}, Config: z.config, Manual: "this is a test"}
	testkit.Must(0, runSteps(t.Context(), r.claim, r.recordStopping))(t)
	return z
}

func (z *fakeSource) openPort(addr string) net.Listener {
	if z.network == nil {
		return testkit.Must(net.Listen("tcp", addr))(z.t)
	}
	return testkit.Must(z.network.Listen(addr))(z.t)
}

// dial connects to the in-memory network, which knows only one spelling of an address.
func (z *fakeSource) dial(ctx context.Context, addr string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, err
	}
	return z.network.Dial(ctx, netip.AddrPortFrom(to.Addr().Unmap(), to.Port()).String())
}

func (z *fakeSource) listen(addr string, handle func(net.Conn)) (stop func()) {
	l := z.openPort(addr)
	ctx, cancel := context.WithCancel(z.t.Context())
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			context.AfterFunc(ctx, func() { conn.Close() })
			go func() { handle(conn); conn.Close() }()
		}
	}()
	z.t.Cleanup(func() { l.Close() })
	return func() { l.Close(); cancel() }
}

// listenUntilProbed keeps a port open until a probe has found it. Unlike the observer, a probe sends nothing.
func (z *fakeSource) listenUntilProbed(addr string) {
	l := z.openPort(addr)
	z.t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			if n, _ := conn.Read(make([]byte, 1)); n == 0 {
				l.Close()
			}
			conn.Close()
		}
	}()
}

// leadUntilJoined runs a leader that exits once the observer has accepted its epoch. If that is 0, it exits
// without responding.
func (z *fakeSource) leadUntilJoined(addr string, epoch znode.Zxid) {
	listener := z.openPort(addr)
	defer listener.Close()
	conn := testkit.Must(listener.Accept())(z.t)
	defer conn.Close()

	l := &link{conn: conn, in: bufio.NewReader(conn)}
	testkit.Must(l.receive())(z.t)
	if epoch == 0 {
		return
	}

	testkit.NoError(z.t, l.send(packet{kind: packetLeaderInfo, zxid: epoch}))
	testkit.Must(l.receive())(z.t)
}

func (z *fakeSource) openSession() {
	z.mu.Lock()
	defer z.mu.Unlock()
	zxid := z.epoch + znode.Zxid(len(z.history)) + 1
	z.history = append(z.history, packet{
		packetInform, zxid, jute.Encode(1<<56+int64(zxid), int32(0), zxid, int64(0), zkdata.TxnCreateSession, int32(30_000)),
	})
}

// lead sends new transactions and a ping whenever the observer requests a sync.
func (z *fakeSource) lead(conn net.Conn) {
	l := &link{conn: conn, in: bufio.NewReader(conn)}
	sent := 0
	for p, err := l.receive(); err == nil; p, err = l.receive() {
		var out []packet
		z.mu.Lock()
		switch p.kind {
		case packetObserverInfo:
			out = []packet{{kind: packetLeaderInfo, zxid: z.epoch}}
		case packetAckEpoch:
			out = []packet{{packetNewLeader, z.epoch, []byte(z.config)}, {kind: packetUpToDate}}
			out = slices.Concat(z.history, out)
			sent = len(z.history)
		case packetRequest:
			if int32(binary.BigEndian.Uint32(p.data[12:])) != zkdata.TxnCloseSession {
				out = slices.Concat(z.history[sent:], []packet{{kind: packetPing}, {kind: packetSync}})
				sent = len(z.history)
			}
		case packetPing:
			z.renewed = len(p.data) / 12
		}
		if z.isMute {
			out = nil
		}
		onSync := z.onSync
		z.mu.Unlock()

		if onSync != nil && p.kind == packetAckEpoch {
			onSync(l)
			return
		}

		for _, p := range out {
			_ = l.send(p)
		}
	}
}

// options returns the options of a cut-over that calls a function at the first line that starts with its key.
func (z *fakeSource) options(at map[string]func()) MigrateOptions {
	busy := make(chan struct{}, 1) // not a mutex, because virtual time must pass while a function waits
	o := MigrateOptions{
		From: []string{z.client}, ConnectTimeout: time.Second, Goal: cutover.GoalCutOver,
		Confirm: func(string) error { return nil },
		Log: func(format string, args ...any) {
			busy <- struct{}{}
			defer func() { <-busy }()

			z.t.Logf(format, args...)
			for prefix, f := range at {
				if strings.HasPrefix(format, prefix) {
					delete(at, prefix)
					f()
				}
			}
		},
	}
	if z.network != nil {
		o.dial = z.dial
	}
	return o
}

func (z *fakeSource) cutOver(at map[string]func()) (*Summary, error) {
	return Migrate(z.t.Context(), z.to, z.options(at))
}

func (z *fakeSource) wantClosed() {
	z.t.Helper()
	if s := testkit.Must(z.to.readSummary(z.t.Context()))(z.t); s.Serving {
		z.t.Error("Stave serves")
	}
}
