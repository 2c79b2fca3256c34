package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"
	"golang.org/x/sync/errgroup"
)

// sessionTimeout is the maximum session timeout that ZooKeeper grants with its sample
// configuration.
const sessionTimeout = 40 * time.Second

var (
	value   = bytes.Repeat([]byte("0123456789"), 10)
	openACL = zk.WorldACL(zk.PermAll)
)

// session is one client. It owns a parent znode, whose children are numbered from 0.
type session struct {
	conn   *zk.Conn
	id     int64
	parent string
	// children is the current number of children.
	children int
	// base is the number of children before the create workload runs.
	base   int
	random *rand.Rand
}

type workload struct {
	name    string
	request func(*session) error
	// hasMore reports whether a session should send another request. The timeUp argument
	// is true once the workload's duration has elapsed.
	hasMore func(s *session, timeUp bool) bool
}

// workloads lists the workloads in execution order. The delete workload removes the znodes that the
// create workload added. The create workload stops early if the tree reaches 1.5 times its base
// size, so that a faster system is not measured with a much larger tree.
var workloads = []workload{
	{
		name:    "create",
		request: (*session).create,
		hasMore: func(s *session, timeUp bool) bool { return !timeUp && 2*s.children < 3*s.base },
	},
	{name: "delete", request: (*session).delete, hasMore: func(s *session, _ bool) bool { return s.children > s.base }},
	{name: "setData", request: (*session).setData, hasMore: untilTimeUp},
	{name: "getData", request: (*session).getData, hasMore: untilTimeUp},
	{name: "90% getData and 10% setData", request: (*session).mix, hasMore: untilTimeUp},
}

func untilTimeUp(_ *session, timeUp bool) bool { return !timeUp }

func (s *session) child(i int) string { return s.parent + "/znode-" + strconv.Itoa(i) }

func (s *session) create() error {
	_, err := s.conn.Create(s.child(s.children), value, 0, openACL)
	s.children++
	return err
}

func (s *session) delete() error {
	s.children--
	return s.conn.Delete(s.child(s.children), -1)
}

func (s *session) setData() error {
	_, err := s.conn.Set(s.child(s.random.IntN(s.base)), value, -1)
	return err
}

func (s *session) getData() error {
	path := s.child(s.random.IntN(s.base))
	data, _, err := s.conn.Get(path)
	if err == nil && !bytes.Equal(data, value) {
		return fmt.Errorf("data of %s is %q, want %q", path, data, value)
	}
	return err
}

func (s *session) mix() error {
	if s.random.IntN(10) == 0 {
		return s.setData()
	}
	return s.getData()
}

// populate opens the sessions, spread evenly over the nodes, and creates the znodes. The sessions
// stay open until the program exits.
func (t *target) populate(ctx context.Context, cfg config) error {
	start := time.Now()
	addrs := t.ensemble.Addrs()
	t.sessions = make([]*session, cfg.sessions)
	var group errgroup.Group
	group.SetLimit(32) // more simultaneous connections would overflow ZooKeeper's listen backlog
	for i := range t.sessions {
		group.Go(func() error {
			conn, _, err := zk.Connect([]string{addrs[i%nodes]}, sessionTimeout, zk.WithLogger(log.New(io.Discard, "", 0)))
			if err != nil {
				return err
			}
			parent, err := conn.Create(fmt.Sprint("/session-", i), nil, 0, openACL)
			t.sessions[i] = &session{
				conn: conn, id: conn.SessionID(), parent: parent, base: cfg.znodes / cfg.sessions,
				random: rand.New(rand.NewPCG(uint64(i), 0)),
			}
			return err
		})
	}

	if err := group.Wait(); err != nil {
		return err
	}

	fill := workload{request: (*session).create, hasMore: func(s *session, _ bool) bool { return s.children < s.base }}
	if _, err := t.measure(ctx, fill, 0); err != nil {
		return err
	}

	fmt.Fprintf(os.Stderr, "%s: created %d sessions and %d znodes in %.1f s\n",
		t.system, cfg.sessions, cfg.znodes, time.Since(start).Seconds())
	return nil
}

// measure runs workload w in all sessions concurrently, and returns the requests per second. It
// stops at the first error.
func (t *target) measure(ctx context.Context, w workload, duration time.Duration) (float64, error) {
	group, ctx := errgroup.WithContext(ctx)
	var requests atomic.Int64
	start := time.Now()
	for _, s := range t.sessions {
		group.Go(func() error {
			for ctx.Err() == nil && w.hasMore(s, time.Since(start) >= duration) {
				if err := w.request(s); err != nil {
					return fmt.Errorf("request under %s: %w", s.parent, err)
				}
				requests.Add(1)
			}
			return ctx.Err()
		})
	}

	err := group.Wait()
	return float64(requests.Load()) / time.Since(start).Seconds(), err
}

// verify checks that the system still has the number of sessions and znodes given in the report.
func (t *target) verify(ctx context.Context) error {
	for _, s := range t.sessions {
		_, stat, err := s.conn.Exists(s.parent)
		if err != nil {
			return fmt.Errorf("%s: read %s: %w", t.system, s.parent, err)
		}
		if int(stat.NumChildren) != s.base {
			return fmt.Errorf("%s: %s has %d children, want %d", t.system, s.parent, stat.NumChildren, s.base)
		}
		if s.conn.SessionID() != s.id {
			return fmt.Errorf("%s: session %#x expired", t.system, s.id)
		}
	}
	return ctx.Err()
}
