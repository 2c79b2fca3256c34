// Package differential sends the same random requests to Stave and to Apache ZooKeeper, and compares the
// responses and watch events.
package differential

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	zk "github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

var (
	seed  = flag.Uint64("seed", 0, "random seed (0 picks one)")
	steps = flag.Int("steps", 20_000,
		"number of steps; each step sends one to four requests (-short runs a tenth of the steps)")
)

const sessions = 8

// server is one of the two systems, with its sessions.
type server struct {
	t     *testing.T
	addr  string
	conns [sessions]*zk.Conn
	// received holds the watch events of each session that have not been compared yet.
	received [sessions][]zk.Frame
	// writes contains the zxid of each successful write, in order. The numbers field maps each zxid
	// back to its position. The two systems assign different zxids, so the test compares positions
	// instead.
	writes  []int64
	numbers map[int64]int
	// owners maps each session ID to the session's index, because session IDs also differ between
	// the systems.
	owners map[int64]int
}

func start(t *testing.T, system ensemble.System) *server {
	e, err := ensemble.Start(t.Context(), ensemble.Config{
		System: system, Dir: t.TempDir(), ZooKeeperSettings: []string{"forceSync=no"},
		JVMProperties: []string{"znode.container.checkIntervalMs=86400000"},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Close)

	s := &server{t: t, addr: e.Addrs()[0], writes: []int64{0}, numbers: map[int64]int{0: 0}, owners: map[int64]int{0: 0}}
	for i := range sessions {
		s.connect(i, zk.Session{Timeout: time.Minute})
	}
	return s
}

// connect replaces the connection of session i.
func (s *server) connect(i int, session zk.Session) {
	if s.conns[i] != nil {
		s.conns[i].Close()
	}

	conn, err := net.Dial("tcp", s.addr)
	if err == nil {
		s.conns[i], err = zk.Connect(conn, session)
	}
	if err != nil {
		s.t.Fatal(err)
	}

	s.t.Cleanup(s.conns[i].Close)
	if session.ID == 0 {
		s.owners[s.conns[i].Session.ID] = len(s.owners)
	}
}

// do pipelines requests and returns a description of each response.
func (s *server) do(i int, requests ...zk.Request) (out []string) {
	if err := s.conns[i].Send(requests...); err != nil {
		s.t.Fatal(err)
	}

	for _, r := range requests {
		f := s.receive(i)
		if f.Code == 0 && slices.Contains([]int32{1, 2, 5, 7, 14, 15, 19, 21}, r.Op) {
			s.numbers[f.Zxid] = len(s.writes)
			s.writes = append(s.writes, f.Zxid)
		}
		text := ""
		rest := f.Body
		if f.Code == 0 {
			text, rest = s.describe(r.Op, f.Body)
		}
		out = append(out, fmt.Sprintf("opcode %d: code %d %s%x", r.Op, f.Code, text, rest))
	}
	return out
}

// receive returns the next response of session i, and saves the events that precede it.
func (s *server) receive(i int) zk.Frame {
	for {
		f, err := s.conns[i].Next()
		if err != nil {
			s.t.Fatal(err)
		}
		if _, ok := f.Event(); !ok {
			return f
		}
		s.received[i] = append(s.received[i], f)
	}
}

// describe decodes and normalizes the parts of a response that are allowed to differ between the
// systems. It also returns the remaining bytes, which must be identical.
func (s *server) describe(op int32, body []byte) (text string, rest []byte) {
	switch op {
	case 14, 22:
		for {
			var done bool
			var code int32
			body = zk.Decode(body, &op, &done, &code)
			text += fmt.Sprintf("[%d %d] ", op, code)
			if done {
				return text, body
			}
			var part string
			part, body = s.describe(op, body)
			text += part
		}
	case -1:
		var code int32
		body = zk.Decode(body, &code)
		text = fmt.Sprint(code, " ")
	case 1, 4, 15, 19, 21:
		var data []byte
		body = zk.Decode(body, &data)
		text = fmt.Sprintf("%q (null: %t) ", data, data == nil)
	case 9: // ZooKeeper repeats a character above U+FFFF as two separately encoded surrogates
		var path []byte
		body = zk.Decode(body, &path)
		text = fmt.Sprintf("%q ", strings.ReplaceAll(string(path), "\xed\xa0\xbd\xed\xb8\x80", "\U0001F600"))
	case 6:
		var acl []zk.ACL
		body = zk.Decode(body, &acl)
		// ZooKeeper expands an auth-scheme entry by iterating over a hash set, so the order is
		// unspecified.
		slices.SortFunc(acl, func(a, b zk.ACL) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		text = fmt.Sprint(acl, " ")
	case 8, 12, 103: // ZooKeeper does not sort names
		var names []string
		body = zk.Decode(body, &names)
		text = fmt.Sprint(slices.Sorted(slices.Values(names)), " ")
	}

	if slices.Contains([]int32{3, 4, 5, 6, 7, 12, 15, 19, 21}, op) {
		var st zk.Stat
		body = zk.Decode(body, &st)
		st.Czxid = s.number(st.Czxid)
		st.Mzxid = s.number(st.Mzxid)
		st.Pzxid = s.number(st.Pzxid)
		st.Ctime = min(st.Ctime, 1)
		st.Mtime = min(st.Mtime, 1)
		st.Owner = int64(s.owners[st.Owner])
		text += fmt.Sprintf("%+v ", st)
	}
	return text, body
}

// number returns the position of the write with the given zxid, or -1 if no response header
// contained that zxid.
func (s *server) number(zxid int64) int64 {
	if n, ok := s.numbers[zxid]; ok {
		return int64(n)
	}
	return -1
}

// events returns the events that each session has received since the last call.
func (s *server) events(sorted bool) (out []string) {
	for i := range sessions {
		s.do(i, zk.Exists("/", false))
		var list []string
		for _, f := range s.received[i] {
			e, _ := f.Event()
			list = append(list, fmt.Sprintf("session %d: event %d %s, write %d", i, e.Type, e.Path, s.number(f.Zxid)))
		}
		s.received[i] = nil
		if sorted {
			slices.Sort(list)
		}
		out = append(out, list...)
	}
	return out
}

// step performs one random action and returns a description of everything that the clients observe.
func (s *server) step(g generator) []string {
	i := g.IntN(sessions)
	switch g.IntN(60) {
	case 0:
		out := s.do(i, zk.CloseSession())
		s.connect(i, zk.Session{Timeout: time.Minute})
		return append(out, s.events(true)...) // ephemeral znodes are deleted in any order
	case 1:
		s.connect(i, s.conns[i].Session)
		seen := s.writes[max(0, len(s.writes)-1-g.IntN(20))]
		return append(s.do(i, zk.SetWatches(seen, g.watches())), s.events(false)...)
	case 2: // not pipelined, because ZooKeeper handles auth requests out of order
		return s.do(i, zk.Auth("digest", pick(g, "ann:a", "bob:b")))
	}

	var requests []zk.Request
	for range 1 + g.IntN(4) {
		r := g.request()
		requests = append(requests, r)
		// ZooKeeper checks a write against the old ACL if it has not committed the setACL request yet.
		if r.Op == zk.SetACL("", 0).Op {
			break
		}
	}
	return append(s.do(i, requests...), s.events(false)...)
}

func TestRandomRequests(t *testing.T) {
	summary.Verdict(t, "random requests give the same results as on ZooKeeper")
	if *seed == 0 && testing.Short() {
		*seed = 1 // the result in CI must not depend on chance
	} else if *seed == 0 {
		*seed = rand.Uint64()
	}
	if testing.Short() {
		*steps /= 10
	}

	t.Logf("seed %d", *seed)
	stave := start(t, ensemble.Stave)
	zookeeper := start(t, ensemble.ZooKeeper)
	outcomes := map[string]int{}
	for step := range *steps {
		run := func(s *server) []string {
			// Switch to a new subtree periodically, because random ACLs can lock all sessions out
			// of the old one.
			g := generator{rand.New(rand.NewPCG(*seed, uint64(step))), fmt.Sprint("/", step/250)}
			if step%250 == 0 {
				s.do(0, zk.Create(g.root, nil, zk.Persistent))
			}
			return s.step(g)
		}

		got := run(stave)
		want := run(zookeeper)
		if !slices.Equal(got, want) {
			t.Fatalf("step %d differs.\nStave:\n%s\nZooKeeper:\n%s", step, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}

		for _, line := range got {
			outcomes[strings.Join(strings.Fields(line)[2:4], " ")]++
		}
	}

	t.Logf("outcomes, identical on both systems: %v", outcomes)
	for _, outcome := range []string{"code 0", "code -101", "code -102", "code -103", "code -110", "event 2", "event 4"} {
		if outcomes[outcome] == 0 {
			t.Errorf("the random requests never produced %q", outcome)
		}
	}
}
