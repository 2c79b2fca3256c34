package zookeeper_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	zk "github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/raftnode"
)

// The leader fails while a client pipelines writes and reads through another node.
func TestFailover_ExecutesRequestsOnceAndInOrder(t *testing.T) {
	for name, fail := range map[string]func(*cluster, string){
		"crash": (*cluster).Crash, "stop": (*cluster).Stop, "partition": (*cluster).Isolate,
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, 3, func(c *cluster) {
				leader := c.Leader()
				z := c.connect(c.Followers()[0])
				z.must(create("/q"))
				const rounds, batch = 20, 10
				for round := range rounds {
					for range batch {
						z.send(zk.Create("/q/", nil, zk.Sequential))
					}
					z.send(zk.Exists("/q", false))
					if round == rounds/2 {
						fail(c, leader)
					}
					time.Sleep(100 * time.Microsecond)
				}

				var zxid int64
				for round := range rounds {
					var path string
					for i := range batch {
						f := z.receive()
						zk.Decode(f.Body, &path)
						if path != fmt.Sprintf("/q/%010d", round*batch+i) || f.Zxid <= zxid {
							c.t.Fatalf("write %d returned an unexpected path or zxid: path %s, zxid %d, previous zxid %d",
								round*batch+i, path, f.Zxid, zxid)
						}
						zxid = f.Zxid
					}

					var stat zk.Stat
					zk.Decode(z.receive().Body, &stat)
					equal(c.t, "children", int(stat.Children), (round+1)*batch)
				}
			})
		})
	}
}

func TestSession_MovesToAnotherNode(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		first := c.connect("n1")
		first.must(zk.Create("/lock", nil, zk.Ephemeral))
		wrong := zk.Session{ID: first.Session.ID, Password: make([]byte, 16), Timeout: timeout}
		if _, err := zk.Connect(c.dial("n2"), wrong); !errors.Is(err, zk.ErrExpired) {
			c.t.Errorf("resuming with a wrong password: error = %v, want ErrExpired", err)
		}

		first.must(set("/lock", "x"))

		second := c.attach(c.dial("n2"), first.Session)
		first.wantLost()
		w := c.connect("n3")
		w.must(zk.Exists("/lock", true))
		second.must(zk.SetData("/lock", nil, 1), zk.CloseSession())
		second.wantLost()
		w.wantEvents(event(zk.DataChanged, "/lock"))
		w.want(zk.NoNode, zk.Exists("/lock", false))
		if _, err := zk.Connect(c.dial("n3"), first.Session); !errors.Is(err, zk.ErrExpired) {
			c.t.Errorf("resuming a closed session: error = %v, want ErrExpired", err)
		}
	})
}

func TestSession_ClosesWithoutWaitingForResponse(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		z.must(zk.Create("/lock", nil, zk.Ephemeral))
		z.send(zk.CloseSession())
		z.Close()
		time.Sleep(time.Second)
		c.connect("n1").want(zk.NoNode, zk.Exists("/lock", false))
	})
}

// Time without a leader does not count toward the session timeout.
func TestSession_SurvivesFullRestart(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		z := c.connect("n1")
		z.must(zk.Create("/lock", nil, zk.Ephemeral))
		for _, id := range c.IDs() {
			c.Crash(id)
		}
		time.Sleep(10 * timeout)
		for _, id := range c.IDs() {
			c.Restart(id)
		}
		c.WaitReady()
		c.attach(c.dial("n3"), z.Session).must(zk.Delete("/lock", 0))
	})
}

func TestSession_ExpiresOnlyAfterTimeout(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		z := c.connect(c.Followers()[0])
		w := c.connect(c.Leader())
		z.must(zk.Create("/lock", nil, zk.Ephemeral))
		w.must(zk.Sync(), zk.Exists("/lock", true))
		time.Sleep(3 * timeout) // only pings keep the session alive
		start := time.Now()
		z.must(zk.Exists("/", false))
		if time.Since(start) > 0 {
			c.t.Errorf("a read on an idle session took too long: %s", time.Since(start))
		}

		z.Close()
		if f, err := w.Next(); err != nil || time.Since(start) < timeout-2*time.Second ||
			time.Since(start) > timeout+4*time.Second {
			c.t.Errorf("received %v and error %v after %s, want an event after about %s", f, err, time.Since(start), timeout)
		}
	})
}

// mutedConn is a connection that can be muted. While muted, it silently drops all traffic,
// including the notification that the peer has closed the connection.
type mutedConn struct {
	net.Conn
	muted    atomic.Bool
	deadline time.Time
}

func (c *mutedConn) SetReadDeadline(t time.Time) error {
	c.deadline = t
	return c.Conn.SetReadDeadline(t)
}

func (c *mutedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.muted.Load() {
		time.Sleep(time.Until(c.deadline))
		return 0, errors.New("timeout")
	}
	return n, err
}

// A lock holder is connected to a node that loses its quorum but is slow to notice. Later, the
// holder's connection also fails silently. The holder must give up on its session before another
// client sees the lock disappear.
func TestSession_HolderGivesUpBeforeExpiry(t *testing.T) {
	testkit.Slow(t)
	for _, after := range []time.Duration{0, timeout / 3, timeout * 2 / 3, timeout * 9 / 10, 2 * timeout} {
		t.Run(after.String(), func(t *testing.T) {
			inCluster(t, 3, func(c *cluster) {
				node := c.Followers()[0]
				conn := &mutedConn{Conn: c.dial(node)}
				holder := c.attach(conn, zk.Session{Timeout: timeout})
				next := c.connect(c.Leader())
				holder.must(zk.Create("/lock", nil, zk.Ephemeral))
				next.must(zk.Sync(), zk.Exists("/lock", true))
				c.Isolate(node)
				defer time.AfterFunc(after, func() { conn.muted.Store(true) }).Stop()

				go func() {
					for holder.Send(zk.Exists("/", false)) == nil {
						time.Sleep(100 * time.Millisecond)
					}
				}()

				if _, err := next.Next(); err != nil {
					c.t.Fatal(err)
				}

				select {
				case <-holder.Lost():
				default:
					c.t.Error("the lock was released while its holder still trusted its connection")
				}

				holder.Close()
				time.Sleep(time.Second)
			}, func(c *stave.Config) { c.HeartbeatTimeout = timeout })
		})
	}
}

func TestSession_IsolatedNodeDisconnectsClients(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		leader := c.Leader()
		z := c.attach(c.dial(leader), zk.Session{Timeout: time.Minute})
		c.Isolate(leader)
		z.send(create("/lost"))
		time.Sleep(2 * time.Second)
		z.wantLost()
		z = c.attach(c.dial(c.Leader()), z.Session)
		c.Heal()
		time.Sleep(5 * time.Second)
		z.want(zk.NoNode, zk.Exists("/lost", false))
		c.connect(leader).must(create("/found"))
	})
}

func TestSession_ClosedByAnotherClient(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		end := syscmd.UnregisterClient{ID: catalog.ClientID(z.Session.ID)}
		if _, err := c.Server("n1").Node().Propose(c.t.Context(), end); err != nil {
			c.t.Fatal(err)
		}
		z.wantLost()
	})
}

// A restore expires all sessions. New sessions work immediately, but they cannot acquire a lock
// while a lock holder from before the restore may still be running.
func TestRestore_ExpiresSessionsAndDelaysLocks(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		node := c.Server(c.Leader()).Node()
		old := c.connect(c.Followers()[0])
		old.must(create("/kept"), zk.Create("/lock", nil, zk.Ephemeral))
		var backup bytes.Buffer
		if _, err := node.Snapshot(c.t.Context(), raftnode.Linearizable, &backup); err != nil {
			c.t.Fatal(err)
		}

		seen := old.want(0, create("/dropped")).Zxid
		if _, err := node.Restore(c.t.Context(), &backup); err != nil {
			c.t.Fatal(err)
		}

		restored := time.Now()
		old.wantLost()
		time.Sleep(100 * time.Millisecond)
		if _, err := zk.Connect(c.dial("n1"), old.Session); !errors.Is(err, zk.ErrExpired) {
			c.t.Errorf("resuming a session from before the restore: error = %v, want ErrExpired", err)
		}

		z := c.connect("n1")
		var names []string
		if f := z.want(0, zk.Raw(8, "/", false), &names); f.Zxid <= seen {
			c.t.Errorf("the zxid decreased from %d to %d", seen, f.Zxid)
		}

		equal(c.t, "children", names, []string{"kept", "zookeeper"})
		z.must(zk.Create("/lock", nil, zk.Ephemeral))
		if time.Since(restored) < timeout {
			c.t.Errorf("the lock was granted %s after the restore, want at least %s", time.Since(restored), timeout)
		}
	})
}

func TestRestore_AwaitedBeforeSessions(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		if _, err := zk.Connect(c.dial("n1"), zk.Session{Timeout: timeout}); err == nil || errors.Is(err, zk.ErrExpired) {
			c.t.Errorf("Connect before the restore: error = %v, want a closed connection", err)
		}
	}, func(c *stave.Config) { c.AwaitRestore = true })
}

// Queued sync requests share one round trip to the leader, but a later request gets its own.
func TestSync_SharedByQueuedRequests(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		const delay, syncs = 20 * time.Millisecond, 100
		leader := c.Leader()
		follower := c.Followers()[0]
		z := c.connect(follower)
		w := c.connect(leader)
		c.network.Delay(leader, follower, delay)
		start := time.Now()
		z.send(slices.Repeat([]zk.Request{zk.Sync()}, syncs)...)
		for range syncs {
			z.receive()
		}

		if took := time.Since(start); took > 5*delay {
			c.t.Errorf("%d syncs took %s of virtual time with a delay of %s, want a few round trips", syncs, took, delay)
		}

		w.must(create("/new"))
		z.must(zk.Sync(), zk.Exists("/new", false))
	})
}
