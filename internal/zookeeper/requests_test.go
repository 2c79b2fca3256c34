package zookeeper_test

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/testing/testkit"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

func TestRequests_ReadsAndWrites(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		var (
			path  string
			data  []byte
			names []string
			stat  zk.Stat
			count int32
		)
		created := z.want(0, zk.Raw(15, "/a", []byte(nil), []zk.ACL{zk.Open}, zk.Persistent), &path, &stat)
		now := stat.Ctime
		want := zk.Stat{Czxid: created.Zxid, Mzxid: created.Zxid, Pzxid: created.Zxid, Ctime: now, Mtime: now}
		equal(c.t, "Stat of create2", stat, want)
		z.want(0, zk.GetData("/a", false), &data, &stat)
		equal(c.t, "null data", data, []byte(nil))
		z.want(0, zk.SetData("/a", []byte{}, 0), &stat)
		z.want(0, zk.GetData("/a", false), &data, &stat)
		equal(c.t, "empty data", data, []byte{})

		z.want(0, zk.Create("/a/lock-", nil, zk.EphemeralSequential), &path)
		z.want(0, zk.Exists(path, false), &stat)
		equal(c.t, "owner", stat.Owner, z.Session.ID)
		z.must(create("/a/b"), create("/a/b/c"), create("/ab"))
		z.want(0, zk.Raw(8, "/a", false), &names)
		equal(c.t, "children", names, []string{"b", "lock-0000000000"})
		z.want(0, zk.Raw(103, "/a/l"), &names)
		equal(c.t, "ephemerals", names, []string{path})
		z.want(0, zk.Raw(104, "/a"), &count)
		equal(c.t, "descendants", count, int32(3))
		z.want(0, zk.GetData("/zookeeper/config", false), &data, &stat)
		z.want(zk.NoNode, zk.GetChildren("/missing", false))
		z.want(zk.NotEmpty, zk.Delete("/a", zk.Any))
	})
}

func TestRequests_Multi(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		end := zk.Encode(int32(-1), true, int32(-1))
		part := func(op int32, body ...any) []byte { return zk.Encode(append([]any{op, false, int32(0)}, body...)...) }
		failed := func(code int32) []byte { return zk.Encode(int32(-1), false, code, code) }

		f := z.want(0, zk.Multi(create("/a"), zk.Check("/a", 0), create("/b"), zk.Delete("/b", 0), set("/a", "x")))
		var stat zk.Stat
		z.want(0, zk.Exists("/a", false), &stat)
		equal(c.t, "multi", f.Body, slices.Concat(part(1, "/a"), part(13), part(1, "/b"), part(2), part(5, stat), end))

		f = z.want(0, zk.Multi(create("/b"), zk.Check("/a", 0), create("/c")))
		equal(c.t, "failed multi", f.Body,
			slices.Concat(failed(0), failed(zk.BadVersion), failed(zk.RuntimeInconsistency), end))
		equal(c.t, "empty multi", z.want(0, zk.Multi()).Body, end)

		f = z.want(0, zk.MultiRead(zk.GetData("/b", false), zk.GetData("/a", false), zk.Raw(8, "/", false)))
		equal(c.t, "multiRead", f.Body,
			slices.Concat(failed(zk.NoNode), part(4, "x", stat), part(8, []string{"a", "zookeeper"}), end))
	})
}

func TestRequests_AccessControl(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		ann := c.connect("n1")
		guest := c.connect("n1")
		readable := zk.ACL{Permissions: 1, Scheme: "world", ID: "anyone"}
		creator := zk.ACL{Permissions: 31, Scheme: "auth"}
		ann.must(zk.Auth("digest", "super:test"), zk.Create("/private", nil, zk.Persistent, creator),
			zk.Create("/public", nil, zk.Persistent, creator, readable, readable))
		for _, r := range []zk.Request{
			zk.GetData("/private", false), zk.Exists("/private", false), zk.GetChildren("/private", false),
			zk.GetACL("/private"), zk.Raw(104, "/private"), set("/public", ""), zk.SetACL("/public", zk.Any, zk.Open),
		} {
			guest.want(zk.NoAuth, r)
		}

		var acl []zk.ACL
		ann.want(0, zk.GetACL("/public"), &acl, new(zk.Stat))
		// The digest is taken from the example in the ZooKeeper Administrator's Guide.
		equal(c.t, "ACL", acl, []zk.ACL{
			{Permissions: 31, Scheme: "digest", ID: "super:D/InIHSb7yEEbrWz8b9l71RjZJU="}, readable,
		})

		guest.want(0, zk.GetACL("/public"), &acl, new(zk.Stat))
		equal(c.t, "ACL without the admin permission", acl[0].ID, "super:x")

		guest.must(zk.AddWatch("/", true))
		ann.must(set("/private", "x"), set("/public", "x"))
		guest.wantEvents(event(zk.DataChanged, "/public"))
	})
}

func TestRequests_FailedAuthenticationClosesConnection(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		for _, r := range []zk.Request{
			zk.Auth("kerberos", "ann"), zk.Auth("x509", ""), zk.Auth("digest", strings.Repeat("x", 2000)), zk.Auth("sasl", ""),
		} {
			z := c.connect("n1")
			z.want(zk.AuthFailed, r)
			z.wantLost()
		}
	})
}

// A request that is malformed, unknown or too large fails without affecting other requests. Its
// error response is sent in request order.
func TestRequests_InvalidRequestKeepsConnection(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		tooMany := slices.Repeat([]zk.Request{zk.Check("/", zk.Any)}, znode.MaxOps+1)
		cases := []struct {
			request zk.Request
			code    int32
		}{
			{create("/a"), 0},
			{zk.Raw(16, "reconfig"), zk.Unimplemented},
			{zk.Raw(1, "/truncated"), zk.MarshallingError},
			{zk.Raw(1, "/a", "", int32(1<<30)), zk.MarshallingError},
			{zk.Multi(create("/b"), zk.GetData("/a", false)), zk.MarshallingError},
			{create("/\xff"), zk.BadArguments},
			{zk.Raw(106, "/a", int32(9)), zk.BadArguments},
			{zk.Multi(tooMany...), zk.BadArguments},
			{zk.SetData("/a", make([]byte, znode.MaxDataBytes+1), zk.Any), zk.BadArguments},
			{zk.SetData("/a", make([]byte, 9<<20), zk.Any), zk.BadArguments},
			{zk.Delete("/a", 0), 0},
			{zk.Exists("/b", false), zk.NoNode},
		}

		for _, tc := range cases {
			z.send(tc.request)
		}

		for i, tc := range cases {
			if f := z.receive(); f.Xid != int32(i+1) || f.Code != tc.code {
				c.t.Errorf("response %d has xid %d and code %d, want code %d", i+1, f.Xid, f.Code, tc.code)
			}
		}
	})
}

func TestRequests_LargeWritesCauseNoElection(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, 3, func(c *cluster) {
		leader := c.Server(c.Leader()).Node()
		term := leader.Status().Term
		z := c.connect(c.Followers()[0])
		large := bytes.Repeat([]byte("0123456789abcdef"), znode.MaxDataBytes/16)
		z.must(zk.Create("/large", large, zk.Persistent), create("/p"))
		var data []byte
		z.want(0, zk.GetData("/large", false), &data, new(zk.Stat))
		if !bytes.Equal(data, large) {
			c.t.Errorf("read %d bytes that differ from the %d bytes written", len(data), len(large))
		}

		// The results of this multi do not fit in a message between nodes.
		const parts = 40_000
		f := z.want(0, zk.Multi(slices.Repeat([]zk.Request{set("/p", "x")}, parts)...))
		equal(c.t, "size of the multi's response", len(f.Body), parts*(9+68)+9)
		z.must(zk.Sync()) // waits for the acknowledgment
		if used := leader.State().Usage().Clients; used > 16<<10 {
			c.t.Errorf("an idle session still has %d bytes of stored results", used)
		}
		equal(c.t, "term", leader.Status().Term, term)
	})
}

func TestRequests_QuotaAndContainers(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		z.want(zk.QuotaExceeded, zk.Create("/large", make([]byte, 2<<20), zk.Persistent))
		z.must(zk.Raw(19, "/c", "", []zk.ACL{zk.Open}, zk.Container), create("/c/child"), zk.Delete("/c/child", 0),
			zk.Raw(21, "/ttl", "", []zk.ACL{zk.Open}, zk.TTL, int64(2000)), zk.Exists("/c", true), zk.Exists("/ttl", true))
		time.Sleep(3 * time.Second)
		z.wantEvents(event(zk.Deleted, "/ttl"))
		time.Sleep(3 * time.Second)
		z.wantEvents(event(zk.Deleted, "/c"))
	}, func(c *stave.Config) {
		c.QuotaBytes = 1 << 20
		c.ZooKeeper.ContainerRetention = 5 * time.Second
	})
}

// Clients older than ZooKeeper 3.4 send no read-only flag, and reject a response that contains the
// flag.
func TestHandshake_MatchesClientFormat(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		for want, flag := range map[int32][]byte{36: nil, 37: {0}} {
			conn := c.dial("n1")
			request := append(zk.Encode(int32(0), int64(1)<<40, int32(1<<30), int64(0), make([]byte, 16)), flag...)
			head := make([]byte, 12)
			_, _ = conn.Write(zk.Encode(request))
			_, _ = io.ReadFull(conn, head)
			equal(c.t, "length, version and timeout", head, zk.Encode(want, int32(0), int32(600_000)))
		}
	})
}

func TestFourLetterWords(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		leader := c.Leader()
		follower := c.Followers()[0]
		c.connect(follower).must(zk.Create("/a", nil, zk.Ephemeral), zk.Exists("/a", true))
		contains := func(node, word string, parts ...string) {
			c.t.Helper()
			for _, part := range parts {
				if out := c.word(node, word); !strings.Contains(out, part) {
					c.t.Errorf("%s = %q, want it to contain %q", word, out, part)
				}
			}
		}

		contains(leader, "srvr", "Zookeeper version: 3.9.4-stave, built on ", "\nMode: leader\nNode count: 5\n")
		contains(follower, "stat", "Clients:\n /", "\nConnections: 1\n", "\nMode: follower\n")
		contains(follower, "mntr", "zk_watch_count\t1\n", "zk_ephemerals_count\t1\n", "zk_server_state\tfollower\n")
		contains(follower, "envi", "zookeeper.version=3.9.4")
		contains(follower, "isro", "rw")
		contains(follower, "crst", "crst is not supported")
		contains(follower, "conf", "clientPort=2181\nsecureClientPort=-1\n", "\nmaxSessionTimeout=600000\n")
		contains(follower, "wchs", "1 connections watching 1 paths\nTotal watches:1\n")
		for _, word := range []string{"cons", "dump", "wchc", "wchp"} {
			equal(c.t, word, c.word(follower, word), word+" is not executed because it is not in the whitelist.\n")
		}

		contains(follower, "mntr", "zk_peer_state\tfollowing - broadcast\n", "zk_quorum_size\t3\n", "zk_uptime\t")
		contains(leader, "mntr", "zk_peer_state\tleading - broadcast\n", "zk_synced_followers\t2\n", "zk_learners\t2\n")
		c.Isolate(follower)
		time.Sleep(5 * time.Second)
		contains(leader, "mntr", "zk_synced_followers\t1\n", "zk_quorum_size\t3\n")
		contains(follower, "ruok", "imok")
		contains(follower, "isro", "null")
		contains(follower, "srvr", "not currently serving")
	})
}

func TestFourLetterWords_ListSessionsAndWatches(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.connect("n1")
		b := c.connect("n1")
		a.must(zk.Create("/a", nil, zk.Ephemeral), zk.GetData("/a", true), zk.GetChildren("/a", true))
		b.must(zk.AddWatch("/a", true))
		b.want(zk.NoNode, zk.Exists("/absent", true))
		ids := strings.NewReplacer("A", fmt.Sprintf("%#x", a.Session.ID), "B", fmt.Sprintf("%#x", b.Session.ID))
		equal(t, "wchc", c.word("n1", "wchc"), ids.Replace("A\n\t/a\nB\n\t/a\n\t/absent\n\n"))
		equal(t, "wchp", c.word("n1", "wchp"), ids.Replace("/a\n\tA\n\tB\n/absent\n\tB\n\n"))
		for word, part := range map[string]string{"dump": "Ephemerals (1):\nA:\n\t/a\n", "cons": ",sid=B,est="} {
			if out := c.word("n1", word); !strings.Contains(out, ids.Replace(part)) {
				t.Errorf("%s = %q, want it to contain %q", word, out, ids.Replace(part))
			}
		}

		a.must(create("/absent"), zk.CloseSession())
		time.Sleep(time.Second)
		equal(t, "wchp", c.word("n1", "wchp"), ids.Replace("/a\n\tB\n\n"))
	}, func(c *stave.Config) { c.ZooKeeper.FourLetterWords = []string{"cons", "dump", "wchc", "wchp"} })
}

func TestFourLetterWords_AcceptZooKeepersWhitelist(t *testing.T) {
	for whitelist, want := range map[string][]string{
		"*": {"cons", "dump", "wchc", "wchp"}, "stat, ruok, conf, isro": nil, "srst,mntr, dump ,": {"dump"},
	} {
		t.Run(whitelist, func(t *testing.T) {
			inCluster(t, 1, func(c *cluster) {
				enabled := slices.DeleteFunc([]string{"cons", "dump", "wchc", "wchp"}, func(word string) bool {
					return strings.Contains(c.word("n1", word), "not in the whitelist")
				})
				if !slices.Equal(enabled, want) {
					c.t.Errorf("%q enables %q, want %q", whitelist, enabled, want)
				}
				equal(c.t, "ruok", c.word("n1", "ruok"), "imok")
			}, func(c *stave.Config) { c.ZooKeeper.FourLetterWords = strings.Split(whitelist, ",") })
		})
	}

	cfg := stave.Config{ZooKeeper: stave.ZooKeeperConfig{FourLetterWords: []string{"*", "dupm"}}}
	if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), `FourLetterWords has ["dupm"]`) {
		t.Errorf("Validate() = %v, want it to reject the misspelled command", err)
	}
}

func TestWatches_EventsHaveZxid(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		watcher := c.connect("n1")
		writer := c.connect("n1")
		watcher.must(zk.AddWatch("/", true))
		var many []zk.Request
		for i := range 100 {
			many = append(many, create(fmt.Sprint("/", i)))
		}

		for _, parts := range [][]zk.Request{{create("/a")}, {set("/a", "x")}, {zk.Delete("/a", zk.Any)}, many} {
			want := writer.want(0, zk.Multi(parts...)).Zxid
			for range parts {
				if f, err := watcher.Next(); err != nil || f.Zxid != want {
					t.Fatalf("the event has zxid %d (error %v), want %d", f.Zxid, err, want)
				}
			}
		}
	})
}

// If a client requests large responses and reads none of them, the server uses little memory for
// that client, and other clients are not delayed.
func TestLimits_ClientThatDoesNotRead(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		z.must(zk.Create("/large", make([]byte, 4<<20), zk.Persistent))
		for range 2 {
			conn := c.dial("n1")
			requests := zk.Encode(zk.Encode(int32(0), int64(0), int32(60_000), int64(0), make([]byte, 16)))
			for xid := range int32(100) {
				requests = append(requests, zk.Encode(zk.Encode(xid, int32(4), "/large", false))...)
			}
			_, _ = conn.Write(requests)
		}

		time.Sleep(time.Second)
		z.must(zk.GetData("/large", false))
		if out := c.word("n1", "mntr"); !strings.Contains(out, "zk_num_alive_connections\t3\n") {
			c.t.Errorf("mntr = %q, want three connections", out)
		}
		z.want(zk.MarshallingError, zk.MultiRead(slices.Repeat([]zk.Request{zk.GetData("/large", false)}, 1000)...))
	}, func(c *stave.Config) { c.MemoryBytes = 256 << 20 })
}

func TestFourLetterWords_CountWritesInFlight(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		leader := c.Leader()
		z := c.connect(leader)
		for _, id := range c.Followers() {
			c.network.Delay(leader, id, 100*time.Millisecond)
		}
		z.send(create("/a"), create("/b"), create("/c"))
		time.Sleep(10 * time.Millisecond)
		if out := c.word(leader, "stat"); !strings.Contains(out, "Outstanding: 3\n") || !strings.Contains(out, "queued=3,") {
			t.Errorf("stat = %q, want three outstanding requests", out)
		}
	})
}

func TestFourLetterWords_Truncate(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		long := "/" + strings.Repeat("x", 16_000)
		z.want(zk.NoNode, zk.Exists(long, true))
		equal(t, "wchc", c.word("n1", "wchc"), fmt.Sprintf("%#x\n\t%s\n\n", z.Session.ID, long[:256]))
		equal(t, "wchp", c.word("n1", "wchp"), fmt.Sprintf("%s\n\t%#x\n\n", long[:256], z.Session.ID))
		for i := range 1100 {
			z.must(zk.Create(fmt.Sprint(long, i), nil, zk.Ephemeral))
		}

		var watches zk.Watches
		for i := range 66_000 {
			watches.Recursive = append(watches.Recursive, fmt.Sprintf("/%0255d", i))
			if len(watches.Recursive) == 1000 {
				z.must(zk.SetWatches(0, watches))
				watches.Recursive = nil
			}
		}

		for _, word := range []string{"dump", "wchc", "wchp"} {
			conn := c.dial("n1")
			_, _ = conn.Write([]byte(word))
			time.Sleep(3 * time.Second) // as long as a slow link would take
			text, _ := io.ReadAll(conn)
			out := strings.TrimSpace(string(text))
			if len(out) < 16<<20 || len(out) > 16<<20+2*len(long) || !strings.HasSuffix(out, "\n(truncated)") {
				t.Errorf("%s has %d bytes, want 16 MiB and a final (truncated)", word, len(out))
			}
		}
	}, func(c *stave.Config) { c.ZooKeeper.FourLetterWords = []string{"*"} })
}
