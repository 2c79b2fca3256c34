package raftnet

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// Transport implements exactly the same optional interfaces as the library's network transport.
func TestTransport_OptionalInterfaces(t *testing.T) {
	probe := func(v any) map[string]bool {
		_, prevote := v.(raft.WithPreVote)
		_, closes := v.(raft.WithClose)
		_, peers := v.(raft.WithPeers)
		_, loop := v.(raft.LoopbackTransport)
		return map[string]bool{"prevote": prevote, "close": closes, "peers": peers, "loopback": loop}
	}
	if d := cmp.Diff(probe((*raft.NetworkTransport)(nil)), probe((*Transport)(nil))); d != "" {
		t.Error(d)
	}
}

// Three nodes elect a leader, replace it when it is partitioned, and converge after the network
// heals. A partitioned node does not return with a higher term, because the transport supports
// pre-vote.
func TestTransport_Cluster_PartitionedLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		old := c.leader()
		c.isolate(old)
		l := c.leader(c.others(old)...)
		for i := range 50 {
			if err := l.raft.Apply(fmt.Appendf(nil, "w%d", i), time.Second).Error(); err != nil {
				t.Fatal(err)
			}
		}

		term := l.raft.CurrentTerm()
		time.Sleep(30 * time.Second)
		c.net.HealAll()
		poller.Await(t, "old leader follows", func() bool { return old.raft.AppliedIndex() >= l.raft.AppliedIndex() })
		if got := l.raft.CurrentTerm(); got != term || l.raft.State() != raft.Leader {
			t.Errorf("after healing: term %d, state %v, want term %d and Leader", got, l.raft.State(), term)
		}

		for _, n := range c.nodes {
			poller.Await(t, n.id+" agrees", func() bool { return cmp.Equal(n.fsm.list(), l.fsm.list()) })
		}
		c.close()
	})
}

// raceHeartbeatWithWrite repeatedly sends the leader a heartbeat from the next term, immediately
// followed by a write. It returns how often the former leader stored the write in a term that it
// never won.
func raceHeartbeatWithWrite(t *testing.T, rounds int, unwrapped bool) (violations, tries int) {
	c := newCluster(t, 3, clusterOptions{unwrapped: unwrapped})
	probe := c.sender("probe")
	for range rounds {
		l := c.leader()
		term := l.raft.CurrentTerm()
		other := c.others(l)[0].id
		req := &raft.AppendEntriesRequest{RPCHeader: from(other), Term: term + 1, Leader: []byte(dirOf(other))}
		var resp raft.AppendEntriesResponse
		if err := probe.AppendEntries(idOf(l.id), "", req, &resp); err != nil {
			t.Fatal(err)
		}

		tries++
		_ = l.raft.Apply([]byte("client-write"), time.Second).Error()
		last, _ := l.log.LastIndex()
		var e raft.Log
		if err := l.log.GetLog(last, &e); err == nil && e.Term == term+1 && string(e.Data) == "client-write" {
			violations++
		}
	}

	_ = probe.Close()
	c.close()
	return violations, tries
}

// A heartbeat with a higher term never changes the term or role outside Raft's main goroutine, so
// no node stores an entry in a term that it did not win. The same pattern reproduces the bug with
// the library's own transport. See https://github.com/hashicorp/raft/issues/695.
func TestTransport_HeartbeatOfHigherTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, n := raceHeartbeatWithWrite(t, 5, true)
		t.Logf("unwrapped: %d violations in %d attempts", v, n)
		if v == 0 {
			t.Error("the library's own transport shows no violation, so the test is inconclusive")
		}
	})

	synctest.Test(t, func(t *testing.T) {
		v, n := raceHeartbeatWithWrite(t, 100, false)
		t.Logf("wrapped: %d violations in %d attempts", v, n)
		if v > 0 || n != 100 {
			t.Errorf("got %d violations in %d attempts, want 0 violations in 100 attempts", v, n)
		}
	})
}

// A follower never commits entries beyond those that an append has verified. The test also shows
// that a follower applies its diverging entries if it uses the library's own transport.
func TestTransport_ClampsCommitIndex(t *testing.T) {
	for _, unwrapped := range []bool{true, false} {
		for _, pipelined := range []bool{false, true} {
			t.Run(fmt.Sprintf("unwrapped=%v/pipelined=%v", unwrapped, pipelined), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					applied := applyDiverging(t, unwrapped, pipelined)
					bad := 0
					for _, d := range applied {
						if d == "DIVERGED" {
							bad++
						}
					}

					if want := map[bool]int{true: 5, false: 0}[unwrapped]; bad != want {
						t.Errorf("%d uncommitted entries were applied, want %d: %q", bad, want, applied)
					}
					if len(applied) != 9+bad {
						t.Errorf("applied %q, want the 9 common entries", applied)
					}
				})
			})
		}
	}
}

// applyDiverging sets up a follower whose entries 11 to 20 diverge from the leader's log. It sends
// the follower an empty append at index 10 with commit index 15, and returns the entries that the
// follower applied.
func applyDiverging(t *testing.T, unwrapped, pipelined bool) []string {
	c := newCluster(t, 1, clusterOptions{unwrapped: unwrapped, raft: func(conf *raft.Config) {
		conf.HeartbeatTimeout = time.Hour
		conf.ElectionTimeout = time.Hour
		conf.LeaderLeaseTimeout = time.Hour
	}})
	l := c.sender("l")
	send := func(q *raft.AppendEntriesRequest) {
		q.RPCHeader = from("l")
		q.Leader = []byte("l")
		var resp raft.AppendEntriesResponse
		if !pipelined {
			if err := l.AppendEntries(idOf("n1"), "", q, &resp); err != nil || !resp.Success {
				t.Fatal(err, resp)
			}
			return
		}

		p, err := l.AppendEntriesPipeline(idOf("n1"), "")
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()

		if _, err := p.AppendEntries(q, &resp); err != nil {
			t.Fatal(err)
		}
		if f := <-p.Consumer(); f.Error() != nil || !f.Response().Success {
			t.Fatal(f.Error(), f.Response())
		}
	}

	var common, own []*raft.Log
	for i := uint64(2); i <= 20; i++ {
		e := &raft.Log{Index: i, Term: 2, Type: raft.LogCommand, Data: []byte("common")}
		common = append(common, e)
		if i > 10 {
			e.Term = 3
			e.Data = []byte("DIVERGED")
			own = append(own, e)
			common = common[:9]
		}
	}

	send(&raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 1, PrevLogTerm: 1, Entries: common})
	send(&raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 10, PrevLogTerm: 2, Entries: own})
	send(&raft.AppendEntriesRequest{Term: 4, PrevLogEntry: 10, PrevLogTerm: 2, LeaderCommitIndex: 15})
	time.Sleep(time.Second)
	_ = l.Close()
	c.close()
	return c.nodes[0].fsm.list()
}

// An append that would crash the process or corrupt the log is rejected, and the follower keeps
// running.
func TestTransport_RejectsHostileAppends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, clusterOptions{})
		l := c.sender("l")
		tests := map[string][]*raft.Log{
			"gap":               {{Index: 3, Term: 2}},
			"no term":           {{Index: 2}},
			"unknown type":      {{Index: 2, Term: 2, Type: 99}},
			"outdated type":     {{Index: 2, Term: 2, Type: raft.LogAddPeerDeprecated}},
			"bad configuration": {{Index: 2, Term: 2, Type: raft.LogConfiguration, Data: []byte("\xc1nonsense")}},
		}

		for name, entries := range tests {
			q := &raft.AppendEntriesRequest{RPCHeader: from("l"), Term: 99, PrevLogEntry: 1, PrevLogTerm: 1, Entries: entries}
			var resp raft.AppendEntriesResponse
			if err := l.AppendEntries(idOf("n1"), "", q, &resp); err == nil {
				t.Errorf("%s: the append was accepted, want a rejection: %+v", name, resp)
			}
		}

		is := &raft.InstallSnapshotRequest{
			RPCHeader: from("l"), SnapshotVersion: 1, Term: 99, LastLogIndex: 9, LastLogTerm: 9,
			Configuration: []byte("\xc1nonsense"), Size: 1,
		}
		if err := l.InstallSnapshot(idOf("n1"), "", is, &raft.InstallSnapshotResponse{},
			bytes.NewReader([]byte{1})); err == nil {
			t.Error("a snapshot with an invalid configuration was accepted")
		}

		if got := c.leader().raft.CurrentTerm(); got >= 99 {
			t.Errorf("the follower adopted term %d from a rejected message", got)
		}

		_ = l.Close()
		c.close()
	})
}

// A follower that spends a long time on an append keeps its leader, because the dispatcher responds
// to heartbeats on the follower's behalf and no node starts an election. The test also shows that
// the leader is lost if the dispatcher does not respond.
func TestTransport_BusyFollower(t *testing.T) {
	for _, on := range []bool{true, false} {
		t.Run(fmt.Sprintf("responds=%v", on), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, clusterOptions{})
				l := c.leader()
				busy := c.others(l)[0]
				gone := c.others(l)[1]
				if !on {
					busy.trans.SetRaft(fakeRaft{role: raft.Leader})
				}

				time.Sleep(2 * time.Second)
				term := l.raft.CurrentTerm()
				c.isolate(gone)
				busy.log.setHold(20 * time.Second)
				lost := false
				f := l.raft.Apply([]byte("slow"), time.Second)
				for end := time.Now().Add(18 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
					lost = lost || l.raft.State() != raft.Leader
				}

				busy.log.setHold(0)
				if lost == on {
					t.Errorf("leader lost = %v with dispatcher heartbeat responses = %v, want the opposite", lost, on)
				}
				if on {
					if err := f.Error(); err != nil {
						t.Errorf("the write failed while the follower was slow: %v", err)
					}
					time.Sleep(5 * time.Second)
					if got := l.raft.CurrentTerm(); got != term || l.raft.State() != raft.Leader {
						t.Errorf("term %d, state %v, want term %d and Leader", got, l.raft.State(), term)
					}
				}
				c.close()
			})
		})
	}
}

// The dispatcher responds on behalf of a busy follower only to heartbeats from the follower's
// current leader and term.
func TestTransport_BusyFollower_OtherTermOrLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, clusterOptions{raft: func(conf *raft.Config) {
			conf.HeartbeatTimeout = time.Hour
			conf.ElectionTimeout = time.Hour
			conf.LeaderLeaseTimeout = time.Hour
		}})
		f := c.nodes[0]
		l := c.sender("l")
		heartbeat := func(term uint64, leader string) (time.Duration, raft.AppendEntriesResponse, error) {
			start := time.Now()
			q := &raft.AppendEntriesRequest{RPCHeader: from(leader), Term: term, Leader: []byte(dirOf(leader))}
			var resp raft.AppendEntriesResponse
			err := l.AppendEntries(idOf("n1"), "", q, &resp)
			return time.Since(start), resp, err
		}

		if _, resp, err := heartbeat(5, "l"); err != nil || !resp.Success {
			t.Fatal(resp, err)
		}

		f.log.setHold(1500 * time.Millisecond)
		var slow raft.AppendEntriesResponse
		done := make(chan error)
		go func() {
			done <- l.AppendEntries(idOf("n1"), "", &raft.AppendEntriesRequest{
				RPCHeader: from("l"), Term: 5, Leader: []byte(dirOf("l")), PrevLogEntry: 1, PrevLogTerm: 1,
				Entries: []*raft.Log{{Index: 2, Term: 5, Type: raft.LogCommand}},
			}, &slow)
		}()

		time.Sleep(time.Millisecond)
		before := f.raft.LastContact()
		d, resp, err := heartbeat(5, "l")
		if err != nil || !resp.Success || resp.Term != 5 || d < 15*time.Millisecond || d > 30*time.Millisecond {
			t.Errorf("heartbeat from the current leader = %+v, %v after %v; want success after 15 to 30ms", resp, err, d)
		}

		d, resp, err = heartbeat(5, "l")
		if err != nil || !resp.Success || d > time.Millisecond {
			t.Errorf("heartbeat after Raft was busy for a long time = %+v, %v after %v; want immediate success", resp, err, d)
		}
		if f.raft.LastContact() != before || f.raft.CurrentTerm() != 5 {
			t.Error("a response from the dispatcher changed Raft's state")
		}

		go func() {
			_, resp, err := heartbeat(4, "l")
			if err == nil && resp.Success {
				err = errors.New("a heartbeat from an older term succeeded")
			}
			done <- err
		}()

		go func() {
			d, resp, err := heartbeat(6, "l2")
			if err == nil && (!resp.Success || d < time.Second) {
				err = fmt.Errorf("heartbeat from a newer term = %+v after %v, want success only once Raft is free", resp, d)
			}
			done <- err
		}()

		time.Sleep(500 * time.Millisecond)
		if got := f.raft.CurrentTerm(); got != 5 {
			t.Errorf("term = %d while Raft is busy, want 5", got)
		}

		for range 3 {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}

		if !slow.Success || f.raft.CurrentTerm() != 6 {
			t.Errorf("append response = %+v and term = %d, want success and term 6", slow, f.raft.CurrentTerm())
		}

		_ = l.Close()
		c.close()
	})
}

// While outbound messages are blocked, a leader sends nothing, even on open pipelines. Every call
// fails immediately, and the leader is replaced. The node participates again once it is unblocked.
func TestTransport_BlockOutbound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		to := idOf(c.others(l)[0].id)
		p, err := l.trans.AppendEntriesPipeline(to, "")
		if err != nil {
			t.Fatal(err)
		}

		l.trans.BlockOutbound(true)
		start := time.Now()
		calls := map[string]func() error{
			"append":   func() error { return l.trans.AppendEntries(to, "", &raft.AppendEntriesRequest{}, nil) },
			"vote":     func() error { return l.trans.RequestVote(to, "", &raft.RequestVoteRequest{}, nil) },
			"pre-vote": func() error { return l.trans.RequestPreVote(to, "", &raft.RequestPreVoteRequest{}, nil) },
			"timeout":  func() error { return l.trans.TimeoutNow(to, "", &raft.TimeoutNowRequest{}, nil) },
			"snapshot": func() error {
				return l.trans.InstallSnapshot(to, "", &raft.InstallSnapshotRequest{}, nil, bytes.NewReader(nil))
			},
			"pipeline":      func() error { _, err := l.trans.AppendEntriesPipeline(to, ""); return err },
			"open pipeline": func() error { _, err := p.AppendEntries(&raft.AppendEntriesRequest{}, nil); return err },
		}

		for name, call := range calls {
			if err := call(); !errors.Is(err, errBlocked) {
				t.Errorf("%s: %v", name, err)
			}
		}

		if d := time.Since(start); d != 0 {
			t.Errorf("calls took %v, want them to fail immediately", d)
		}

		_ = p.Close()
		next := c.leader(c.others(l)...)
		if d := time.Since(start); d > 5*time.Second {
			t.Errorf("electing another leader took %v, want at most 5s", d)
		}

		time.Sleep(10 * time.Second)
		if next.raft.State() != raft.Leader {
			t.Error("the blocked node disrupted the new leader")
		}

		l.trans.BlockOutbound(false)
		poller.Await(t, "blocked node follows", func() bool { return l.raft.AppliedIndex() >= next.raft.AppliedIndex() })
		c.close()
	})
}

// A call that is waiting for its response fails when outbound messages are blocked.
func TestTransport_BlockOutbound_CallInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		o := c.others(l)[0]
		send := func() error {
			return l.trans.RequestVote(idOf(o.id), "", &raft.RequestVoteRequest{RPCHeader: from(l.id)},
				&raft.RequestVoteResponse{})
		}

		if err := send(); err != nil { // leaves an open connection
			t.Fatal(err)
		}

		c.net.Cut(o.id, l.id)
		time.AfterFunc(100*time.Millisecond, func() { l.trans.BlockOutbound(true) })
		start := time.Now()
		err := send()
		if !errors.Is(err, errBlocked) || time.Since(start) != 100*time.Millisecond {
			t.Errorf("unexpected error or timing: got %v after %v", err, time.Since(start))
		}

		c.net.HealAll()
		l.trans.BlockOutbound(false)
		c.close()
	})
}

// A follower that is far behind receives a snapshot. An oversized append is split into smaller
// appends that arrive in order.
func TestTransport_SnapshotAndTrim(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{raft: func(conf *raft.Config) { conf.TrailingLogs = 5 }})
		l := c.leader()
		behind := c.others(l)[0]
		c.isolate(behind)
		write := func(k, size int) {
			var fs []raft.ApplyFuture
			for i := range k {
				data := make([]byte, size)
				data[0] = byte(i)
				fs = append(fs, l.raft.Apply(data, time.Second))
			}
			for _, f := range fs {
				if err := f.Error(); err != nil {
					t.Fatal(err)
				}
			}
		}

		// A cut link delivers its buffered bytes when it heals. Wait until the leader has stopped
		// sending, or the follower could receive these entries without a snapshot.
		write(1, 10)
		time.Sleep(10 * time.Second)
		write(100, 10)
		s := l.raft.Snapshot()
		if err := s.Error(); err != nil {
			t.Fatal(err)
		}

		meta, r, err := s.Open()
		if err != nil {
			t.Fatal(err)
		}

		_ = r.Close()
		write(64, maxMessage/60) // hashicorp/raft would send these in a single oversized append
		c.net.HealAll()
		poller.Await(
			t,
			"the follower to catch up",
			func() bool { return behind.raft.AppliedIndex() == l.raft.AppliedIndex() },
		)
		if got := behind.raft.Stats()["last_snapshot_index"]; got != fmt.Sprint(meta.Index) {
			t.Errorf("last snapshot index = %s, want %d", got, meta.Index)
		}

		tail := l.fsm.list()
		if got := behind.fsm.list(); len(got) < 64 || !slices.Equal(got[len(got)-64:], tail[len(tail)-64:]) {
			t.Error("the entries after the snapshot differ")
		}
		c.close()
	})
}

// A leader never sends a commit index beyond what is on its own disk, because the leader must not
// count toward the quorum for entries that it has not synced.
func TestTransport_CommitIndexLimitedToSynced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var limit atomic.Uint64 // the last synced index
		limit.Store(math.MaxUint64)
		c := newCluster(t, 3, clusterOptions{owner: func(*node) Owner {
			return testOwner{synced: func(i uint64) uint64 { return min(i, limit.Load()) }}
		}})
		l := c.leader()
		poller.Await(t, "all nodes have the entry", func() bool {
			return c.others(l)[0].raft.AppliedIndex() == l.raft.LastIndex() &&
				c.others(l)[1].raft.AppliedIndex() == l.raft.LastIndex()
		})

		synced := l.raft.LastIndex()
		limit.Store(synced)
		if err := l.raft.Apply([]byte("x"), time.Second).Error(); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		for _, f := range c.others(l) {
			if f.raft.LastIndex() != synced+1 || f.raft.CommitIndex() != synced {
				t.Errorf("%s has last index %d and commit index %d, want %d and %d", f.id, f.raft.LastIndex(),
					f.raft.CommitIndex(), synced+1, synced)
			}
		}

		limit.Store(math.MaxUint64)
		poller.Await(t, "all nodes apply the entry", func() bool {
			return c.others(l)[0].raft.AppliedIndex() > synced && c.others(l)[1].raft.AppliedIndex() > synced
		})

		if l.raft.State() != raft.Leader {
			t.Error("leadership was lost")
		}
		c.close()
	})
}

// The replication goroutines of a deposed leader can still read its log, which now has the next leader's entries.
func TestTransport_SendsNothingFromAnEndedTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		old := c.leader()
		term := old.raft.CurrentTerm()
		c.isolate(old)
		next := c.leader(c.others(old)...)
		c.net.HealAll()
		poller.Await(t, "the old leader follows", func() bool { return old.raft.CurrentTerm() > term })
		time.Sleep(30 * time.Second) // until the messages from the partition have failed

		transport := old.trans
		to := idOf(next.id)
		transport.reachability.set(to, term, false)
		entries := &raft.AppendEntriesRequest{Term: term, Entries: []*raft.Log{{Index: 1, Term: term + 1}}}
		if err := transport.AppendEntries(to, "", entries, new(raft.AppendEntriesResponse)); !errors.Is(err, errTermEnded) {
			t.Errorf("AppendEntries = %v, want %v", err, errTermEnded)
		}

		snapshot := &raft.InstallSnapshotRequest{Term: term, LastLogIndex: 1, LastLogTerm: term + 1}
		err := transport.InstallSnapshot(to, "", snapshot, new(raft.InstallSnapshotResponse), new(bytes.Buffer))
		if !errors.Is(err, errTermEnded) {
			t.Errorf("InstallSnapshot = %v, want %v", err, errTermEnded)
		}

		pipeline, err := transport.AppendEntriesPipeline(to, "")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := pipeline.AppendEntries(entries, new(raft.AppendEntriesResponse)); !errors.Is(err, errTermEnded) {
			t.Errorf("a pipelined append returned %v, want %v", err, errTermEnded)
		}
		c.close()
	})
}
