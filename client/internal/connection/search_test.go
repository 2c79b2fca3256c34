package connection

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// statusNode only reports its status.
type statusNode struct {
	pb.UnimplementedClusterServer
	status *pb.StatusResponse
	err    error
}

func (n *statusNode) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return n.status, n.err
}

func nodeIn(cluster, id string) *statusNode {
	return &statusNode{status: &pb.StatusResponse{NodeId: id, Cluster: &pb.ClusterState{ClusterId: cluster}}}
}

// testPool has the endpoints a:1 and b:1, and has selected the cluster c1.
type testPool struct {
	*Pool
	t                 *testing.T
	network           *memnet.Network
	dials, mismatches atomic.Int32
}

func newTestPool(t *testing.T) *testPool {
	p := &testPool{t: t, network: memnet.New()}
	p.Pool = NewPool(Config{
		Endpoints: testkit.Must(ParseEndpoints([]string{"a:1", "b:1"}))(t),
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			p.dials.Add(1)
			return p.network.Host("client").Dial(ctx, addr)
		},
		OnMismatch:  func(error) { p.mismatches.Add(1) },
		Logger:      slog.New(slog.DiscardHandler),
		NoNodeError: func(known Failures) error { return known },
	}, Hooks{OnLink: func(*Link) any { return nil }})
	p.mu.group = "c1"
	p.mu.cluster = "c1"
	t.Cleanup(p.Close)
	return p
}

func (p *testPool) listen(host string) net.Listener {
	l := testkit.Must(p.network.Host(host).Listen(host + ":1"))(p.t)
	p.t.Cleanup(func() { _ = l.Close() })
	return l
}

func (p *testPool) serve(host string, n *statusNode) {
	server := grpc.NewServer()
	pb.RegisterClusterServer(server, n)
	l := p.listen(host)
	go func() { _ = server.Serve(l) }()
	p.t.Cleanup(server.Stop)
}

// connect makes a link to a healthy node on host a the current one.
func (p *testPool) connect() *Link {
	p.serve("a", nodeIn("c1", "n1"))
	l := testkit.Must(p.dial(p.t.Context(), "a:1", time.Second))(p.t)

	p.mu.Lock()
	defer p.mu.Unlock()
	p.adopt(l)
	return l
}

func TestDial_ExplainsFailure(t *testing.T) {
	sendTLSAlert := func(p *testPool) {
		l := p.listen("a")
		go func() {
			if conn, err := l.Accept(); err == nil {
				defer conn.Close()
				_, _ = conn.Write([]byte{21, 3, 3, 0, 2, 2, 70})
				time.Sleep(time.Millisecond)
			}
		}()
	}
	for want, start := range map[string]func(*testPool){
		"has not joined a cluster yet":    func(p *testPool) { p.serve("a", nodeIn("", "n1")) },
		"belongs to cluster c2, want c1":  func(p *testPool) { p.serve("a", nodeIn("c2", "n1")) },
		"the node requires TLS, but this": sendTLSAlert,
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newTestPool(t)
			start(p)
			if _, err := p.dial(t.Context(), "a:1", time.Second); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error with %q", err, want)
			}
		})
	}
}

func TestDial_ReportsRejectedToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.serve("a", &statusNode{err: status.Error(codes.Unauthenticated, "unknown token")})
		_, err := p.dial(t.Context(), "a:1", time.Second)
		wantEqual(t, fmt.Sprint(err), errors.Is(err, catalog.ErrAuthenticate), true)
	})
}

func TestDial_NamesAddressOnce(t *testing.T) {
	refused := errors.New("refused")
	for _, cause := range []error{refused, &net.OpError{Op: "dial", Addr: &net.UnixAddr{Name: "a:1"}, Err: refused}} {
		cfg := &Config{Dial: func(context.Context, string) (net.Conn, error) { return nil, cause }}
		_, err := dialNode(t.Context(), "a:1", time.Minute, cfg)
		wantEqual(t, "error", err.Error(), "dial a:1: refused")
	}
}

func TestDial_ReportsOtherClusterOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.serve("a", nodeIn("c2", "n1"))
		for range 2 {
			_, err := p.dial(t.Context(), "a:1", time.Second)
			wantEqual(t, "dial fails", err != nil, true)
		}
		wantEqual(t, "reports", p.mismatches.Load(), 1)
	})
}

func TestDial_IsNoFailureUntilItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.listen("a")

		ctx, cancel := context.WithCancel(t.Context())
		go p.dial(ctx, "a:1", time.Minute)
		synctest.Wait()
		wantEqual(t, "state during the dial", p.noNodeError().Error(), "dial a:1: no response yet")

		cancel()
		synctest.Wait()
		wantEqual(t, "state after an interruption", p.noNodeError().Error(), "")
	})
}

func TestDial_PausesAfterFailedHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.serve("a", &statusNode{err: status.Error(codes.ResourceExhausted, "overloaded")})
		p.rounds.Store(20)

		for addr, wantPause := range map[string]bool{"a:1": true, "b:1": false} {
			start := time.Now()
			_, err := p.dialPatiently(addr)
			wantEqual(t, fmt.Sprint("pause after ", err), time.Since(start) >= MaxSilence/2, wantPause)
		}
	})
}

func TestSearch_KeepsLinkThatHasRecovered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.connect()
		p.runRound()
		wantEqual(t, "rounds that delay the next one", p.rounds.Load(), 0)

		p.serve("b", nodeIn("c1", "n2"))
		other := testkit.Must(p.dial(t.Context(), "b:1", time.Second))(t)
		defer other.close()
		wantEqual(t, "adopted", p.offer(other, &round{unavailable: map[string]bool{}}), false)
	})
}

func TestSearch_PrefersOtherNodeAfterBrokenLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		testkit.NoError(t, p.connect().raw.Close())
		synctest.Wait()

		p.mu.Lock()
		defer p.mu.Unlock()
		wantEqual(t, "the node counts as failed", p.mu.book.find("a:1").recentFailure().IsZero(), false)
	})
}

func TestMove_KeepsLinkUnlessOtherNodeServes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.connect()
		unavailable := nodeIn("c1", "n2")
		unavailable.status.Unavailable = true
		p.serve("b", unavailable)

		wantEqual(t, "node found", p.LeaveNodes(t.Context(), map[string]bool{"n1": true}), "")
		wantEqual(t, "dials", p.dials.Load(), 2)
		wantEqual(t, "node", p.State().Node, "n1")
	})
}

func TestMove_IsPostponedByNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.LearnLeader(&pb.LeaderHint{NodeId: "n1", Address: "a:1"})
		wantEqual(t, "waits after the first leader", time.Now().Before(p.mu.mover.notBefore), false)

		p.LearnLeader(&pb.LeaderHint{NodeId: "n2", Address: "b:1"})
		wantEqual(t, "waits after another leader", time.Now().Before(p.mu.mover.notBefore), true)
	})
}

func TestDiscover_ClusterIDIsUnknownBeforeRestore(t *testing.T) {
	st := nodeIn("c2", "n1").status
	wantEqual(t, "ID", permanentIDOf(st), "c2")

	st.Cluster.AwaitsRestore = true
	wantEqual(t, "ID before a restore", permanentIDOf(st), "")
}

func TestDiscover_ClusterIsNotReplacedWhileMemberMayBeReachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.mu.book.members = []member{{"n3", "c:1"}}
		p.mu.book.rebuild()
		p.serve("a", nodeIn("c2", "n1"))
		p.serve("b", nodeIn("c2", "n2"))

		for _, addr := range []string{"a:1", "b:1", "c:1"} {
			wantEqual(t, "replaced before the dial of "+addr, p.replacement() != nil, false)
			_, err := p.dial(t.Context(), addr, time.Second)
			wantEqual(t, "dial fails", err != nil, true)
		}
		wantEqual(t, "replaced after all dials", p.replacement() != nil, true)
	})
}

func TestDiscover_ExplainsWaitForOtherEndpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.mu.group = ""
		p.serve("a", nodeIn("c1", "n1"))
		testkit.Must(p.dial(t.Context(), "a:1", time.Second))(t).close()
		wantEqual(t, "state", p.noNodeError().Error(),
			"a:1 is in cluster c1; waiting for the cluster IDs of the other endpoints")
	})
}

func TestSearch_RenewalShortensWaitForRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestPool(t)
		p.rounds.Store(20)
		p.mu.search = search{isRunning: true, roundEnded: time.Now()}
		time.AfterFunc(time.Millisecond, func() { p.StartRenewal(&Attempt{}, 2*silenceTick) })

		start := time.Now()
		wantEqual(t, "round is due", p.awaitRound(), true)
		wantEqual(t, "within the renewal's time", time.Since(start) <= silenceTick, true)
	})
}
