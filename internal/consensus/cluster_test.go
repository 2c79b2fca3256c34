package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/memnet"
)

// journal is a minimal state machine that keeps the entries it has applied.
type journal struct {
	mu           sync.Mutex
	index        uint64
	entries      []string
	failRestores int // number of Restore calls that should fail

	persistTime atomic.Int64  // how long the next snapshot takes to write
	restoreTime time.Duration // how long each Restore takes
}

func (j *journal) Apply(l *raft.Log) any { return j.ApplyBatch([]*raft.Log{l})[0] }

func (j *journal) ApplyBatch(logs []*raft.Log) []any {
	j.mu.Lock()
	defer j.mu.Unlock()

	out := make([]any, len(logs))
	for i, l := range logs {
		if l.Index <= j.index {
			continue
		}
		j.index = l.Index
		if l.Type == raft.LogCommand {
			j.entries = append(j.entries, string(l.Data))
			out[i] = len(j.entries)
		}
	}
	return out
}

func (j *journal) list() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.entries)
}

func (j *journal) Close() {}

func (j *journal) Snapshot() (raft.FSMSnapshot, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	content := journalSnapshot(fmt.Sprintf("%d\n%s", j.index, strings.Join(j.entries, "\n")))
	return slowSnapshot{content, time.Duration(j.persistTime.Swap(0))}, nil
}

func (j *journal) Restore(r io.ReadCloser) error {
	time.Sleep(j.restoreTime)
	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}

	j.mu.Lock()
	defer j.mu.Unlock()

	if j.failRestores > 0 {
		j.failRestores--
		return errors.New("injected restore failure")
	}

	var index uint64
	head, rest, _ := strings.Cut(string(data), "\n")
	if _, err := fmt.Sscan(head, &index); err != nil || index <= j.index {
		return err
	}

	j.index = index
	j.entries = strings.Split(rest, "\n")
	return nil
}

type journalSnapshot string

func (s journalSnapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := io.WriteString(sink, string(s)); err != nil {
		return err
	}
	return sink.Close()
}

func (journalSnapshot) Release() {}

// cluster is a set of replicas connected by an in-memory network, running in a synctest bubble.
type cluster struct {
	t        *testing.T
	dir      string
	net      *memnet.Network
	initial  map[string]string
	replicas map[string]*Replica // keyed by host name
	journals map[string]*journal
	tune     func(*Config)
}

// inBubble runs a test in virtual time, in parallel with other tests.
func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, f)
}

func newCluster(t *testing.T, size int, tune func(*Config)) *cluster {
	t.Helper()
	c := &cluster{
		t: t, dir: t.TempDir(), net: memnet.New(), initial: map[string]string{}, replicas: map[string]*Replica{},
		journals: map[string]*journal{},
	}
	c.tune = func(cfg *Config) {
		if tune != nil {
			tune(cfg)
		}
	}

	for i := range size {
		c.initial[fmt.Sprintf("n%d", i+1)] = fmt.Sprintf("n%d:7001", i+1)
	}
	t.Cleanup(func() {
		for _, r := range c.replicas {
			if err := r.Close(); err != nil {
				t.Errorf("close %s: %v", r.cfg.ID, err)
			}
		}
	})

	var opening []func()
	for id := range c.initial {
		opening = append(opening, c.start(id, id))
	}

	for _, wait := range opening {
		wait()
	}
	return c
}

// start opens node id on a host, using a directory named after the host. The returned function
// waits until the node is open.
func (c *cluster) start(id, host string) (wait func()) {
	c.t.Helper()
	cfg := c.config(id, host)
	r := New(cfg)
	opened := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
		defer cancel()
		opened <- r.Open(ctx)
	}()

	return func() {
		c.t.Helper()
		if err := <-opened; err != nil {
			c.t.Fatalf("open %s on %s: %v", id, host, err)
		}
		// The state machine is always a journal.
		c.replicas[host], c.journals[host] = r, cfg.Machine.(*journal)
	}
}

func (c *cluster) config(id, host string) Config {
	cfg := Config{
		ID: id, Dir: filepath.Join(c.dir, host), Listen: host + ":7001", Advertise: host + ":7001", InitialCluster: c.initial,
		Machine: &journal{}, Lead: func(ctx context.Context, _ uint64) {
			<-ctx.Done()
		}, Network: c.net.Host(host), Logger: slog.New(slog.DiscardHandler),
		Timeout:   500 * time.Millisecond,
		Snapshots: SnapshotPolicy{Threshold: 10_000, Interval: time.Second},
	}
	if os.Getenv("STAVE_TEST_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("host", host)
	}

	c.tune(&cfg)
	return cfg
}

func (c *cluster) stop(host string) {
	c.t.Helper()
	if err := c.replicas[host].Close(); err != nil {
		c.t.Fatalf("close %s: %v", host, err)
	}
	delete(c.replicas, host)
}

func (c *cluster) until(what string, holds func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(30 * time.Second); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			for host, r := range c.replicas {
				c.t.Logf("%s: %+v, conditions %+v, err %v", host, r.Status(), r.Conditions(), r.Err())
			}
			c.t.Fatalf("timed out after 30s waiting for: %s", what)
		}
	}
}

// leader waits for a leader. If hosts are given, the leader must be on one of them.
func (c *cluster) leader(hosts ...string) *Replica {
	c.t.Helper()
	var l *Replica
	c.until(fmt.Sprintf("a leader among %v", hosts), func() bool {
		for host, r := range c.replicas {
			if r.terms.leads() && (len(hosts) == 0 || slices.Contains(hosts, host)) {
				l = r
			}
		}
		return l != nil
	})
	return l
}

// propose proposes an entry and returns its outcome. It returns an error if the proposal does not
// complete within d.
func propose(r *Replica, entry string, d time.Duration) error {
	outcome := make(chan error, 1)
	if err := r.Propose([]byte(entry), func(_ any, err error) { outcome <- err }); err != nil {
		return err
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case err := <-outcome:
		return err
	case <-timer.C:
		return errors.New("timed out waiting for the outcome")
	}
}

// awaitConvergence waits until every replica has the same entries, and returns them.
func (c *cluster) awaitConvergence() []string {
	c.t.Helper()
	var want []string
	c.until("equal journals", func() bool {
		want = nil
		for host := range c.replicas {
			got := c.journals[host].list()
			if want == nil {
				want = got
			}
			if !slices.Equal(want, got) || len(got) == 0 {
				return false
			}
		}
		return true
	})
	return want
}

// partition splits the network into groups of hosts.
func (c *cluster) partition(groups ...[]string) {
	for i, a := range groups {
		for _, b := range groups[i+1:] {
			for _, x := range a {
				for _, y := range b {
					c.net.CutBoth(x, y)
				}
			}
		}
	}
}
