package differential

import (
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
	zk "github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

// frameCases are sessions that send all their requests at once. Each works below a root of its own, which exists.
var frameCases = []struct {
	name string
	// delay is how long the client waits before it reads.
	delay  time.Duration
	rounds int
	first  func(root string) zk.Request
	round  func(root, child string) []zk.Request
}{
	{name: "creates", rounds: 40_000, round: func(_, child string) []zk.Request {
		return []zk.Request{zk.Create(child, nil, zk.Persistent)}
	}},
	{name: "pings", rounds: 2000, round: func(_, child string) []zk.Request {
		return []zk.Request{zk.Create(child, nil, zk.Persistent), zk.Ping(), zk.Sync(), zk.Ping(), zk.Exists(child, false)}
	}},
	{name: "one-shot-watches", rounds: 2000, round: func(root, child string) []zk.Request {
		return []zk.Request{
			zk.Exists(child, true), zk.GetData(root, true), zk.Create(child, nil, zk.Persistent),
			zk.Delete(child, 7), zk.SetData(root, nil, zk.Any), zk.Ping(),
		}
	}},
	{
		name: "recursive-watch", rounds: 2000,
		first: func(root string) zk.Request { return zk.AddWatch(root, true) },
		round: func(root, child string) []zk.Request {
			return []zk.Request{
				zk.Create(child, nil, zk.Ephemeral), zk.Create(child, nil, zk.Ephemeral),
				zk.Multi(zk.SetData(child, nil, zk.Any), zk.SetData(root, nil, zk.Any)), zk.Delete(child, zk.Any),
			}
		},
	},
	{
		name: "large-writes", rounds: 50,
		first: func(root string) zk.Request { return zk.AddWatch(root, false) },
		round: func(root, _ string) []zk.Request {
			return []zk.Request{zk.SetData(root, make([]byte, 900<<10), zk.Any), zk.SetData(root, nil, zk.Any), zk.Ping()}
		},
	},
	{
		name: "unread-responses", delay: 12 * time.Second, rounds: 2000,
		first: func(root string) zk.Request { return zk.SetData(root, make([]byte, 20<<10), zk.Any) },
		round: func(root, child string) []zk.Request {
			return []zk.Request{zk.GetData(root, false), zk.Exists(child, true), zk.Create(child, nil, zk.Persistent)}
		},
	},
}

// Both systems send the same kinds of frames in the same order to pipelined and overloaded sessions.
func TestFrames_MatchZooKeeper(t *testing.T) {
	summary.Verdict(t, "pipelined and overloaded sessions receive the same frames as from ZooKeeper")
	if testing.Short() {
		t.Skip("overloads both systems")
	}

	addrs := map[ensemble.System]string{}
	for _, system := range []ensemble.System{ensemble.Stave, ensemble.ZooKeeper} {
		e := testkit.Must(ensemble.Start(t.Context(), ensemble.Config{
			System: system, Dir: t.TempDir(), Version: ensemble.ZooKeeper396, ZooKeeperSettings: []string{"forceSync=no"},
		}))(t)
		defer e.Close()
		addrs[system] = e.Addrs()[0]
	}

	for _, c := range frameCases {
		t.Run(c.name, func(t *testing.T) {
			root := "/" + c.name
			requests := []zk.Request{zk.Create(root, nil, zk.Persistent)}
			if c.first != nil {
				requests = append(requests, c.first(root))
			}
			for i := range c.rounds {
				requests = append(requests, c.round(root, fmt.Sprint(root, "/", i))...)
			}
			requests = append(requests, zk.Sync())

			transcript := func(system ensemble.System) []string {
				conn := testkit.Must(net.Dial("tcp", addrs[system]))(t)
				return testkit.Must(zk.Transcript(conn, 40*time.Second, c.delay, requests...))(t)
			}
			got := transcript(ensemble.Stave)
			want := transcript(ensemble.ZooKeeper)
			t.Logf("%d frames from Stave, %d from ZooKeeper", len(got), len(want))
			if slices.Equal(got, want) {
				return
			}

			i := 0
			for got[i] == want[i] { // both end with the same response, so neither is a prefix
				i++
			}
			t.Errorf("from frame %d, Stave sent %q, and ZooKeeper %q", i, got[i:min(i+6, len(got))], want[i:min(i+6, len(want))])
		})
	}
}
