package raftnode

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// logRecorder records the nodes' log messages at level Info and above, formatted as "LEVEL
// message".
type logRecorder struct {
	mu    *sync.Mutex
	lines map[string][]string // by node
	node  string
}

func (l *logRecorder) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo
}
func (l *logRecorder) WithGroup(string) slog.Handler { return l }

func (l *logRecorder) WithAttrs(attrs []slog.Attr) slog.Handler {
	for _, a := range attrs {
		if a.Key == "node" {
			return &logRecorder{l.mu, l.lines, a.Value.String()}
		}
	}
	return l
}

func (l *logRecorder) Handle(_ context.Context, r slog.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines[l.node] = append(l.lines[l.node], r.Level.String()+" "+r.Message)
	return nil
}

// take returns the lines that a node has logged since the last call. It also discards the lines of
// all other nodes.
func (l *logRecorder) take(node string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer clear(l.lines)
	return strings.Join(l.lines[node], "; ")
}

// A node logs its start, its stop, each leader change and each unreachable peer exactly once, at a
// level that indicates whether an operator must act. It logs nothing else.
func TestNode_Log(t *testing.T) {
	testkit.FullOnly(t)
	inBubble(t, func(t *testing.T) {
		log := &logRecorder{mu: &sync.Mutex{}, lines: map[string][]string{}}
		c := newCluster(t, 3, func(cfg *Config) { cfg.Logger = slog.New(log) })
		want := func(when, node, lines string) {
			t.Helper()
			if got := log.take(node); got != lines {
				t.Errorf("%s: %s logged %q, want %q", when, node, got, lines)
			}
		}

		l := c.leader().cfg.ID
		time.Sleep(10 * time.Second)
		if got := log.take(l); !strings.HasSuffix(got, "INFO node started; INFO leader found") {
			t.Errorf("at startup, %s logged unexpected lines: %q", l, got)
		}

		time.Sleep(2 * time.Minute)
		if len(log.lines) != 0 {
			t.Errorf("a healthy cluster logged %q, want nothing", log.lines)
		}

		var f, other string
		for _, n := range c.followers() {
			f, other = n.cfg.ID, f
		}

		c.isolate(f)
		time.Sleep(time.Minute)
		log.mu.Lock()
		if got := strings.Join(log.lines[l], "; "); got != "WARN peer unreachable" {
			t.Errorf("after losing a follower, the leader logged unexpected lines: %q", got)
		}
		if got := log.lines[other]; len(got) != 0 {
			t.Errorf("the other follower logged unexpected lines: %q", got)
		}
		log.mu.Unlock()
		if got := log.take(f); strings.Count(got, "ERROR leader lost") != 1 ||
			strings.Count(got, "WARN peer unreachable") != 2 || strings.Count(got, ";") != 2 {
			t.Errorf("the partitioned node logged unexpected lines: %q", got)
		}

		c.net.HealAll()
		time.Sleep(time.Minute)
		if got := log.take(f); strings.Count(got, "INFO leader found") != 1 ||
			strings.Count(got, "INFO peer reachable again") != 2 || strings.Count(got, ";") != 2 {
			t.Errorf("the reconnected node logged unexpected lines: %q", got)
		}

		l = c.leader().cfg.ID
		c.stop(l)
		time.Sleep(time.Minute)
		next := c.leader().cfg.ID
		log.mu.Lock()
		if got := strings.Join(log.lines[l], "; "); !strings.HasSuffix(got, "INFO node stopped") ||
			strings.Contains(got, "WARN") || strings.Contains(got, "ERROR") {
			t.Errorf("the stopped leader logged unexpected lines: %q", got)
		}
		log.mu.Unlock()

		want("with a leader stopped", next, "INFO leader lost; INFO leader found; WARN peer unreachable")
		c.start(l)
		time.Sleep(time.Minute)
		want("with all nodes", next, "INFO peer reachable again")
	})
}
