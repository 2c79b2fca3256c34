package consensus

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func (c *cluster) followers(l *Replica) []string {
	var out []string
	for host, r := range c.replicas {
		if r != l {
			out = append(out, host)
		}
	}
	return out
}

// Two of five replicas have hung disks, and the leader can reach only one of the other two
// followers. The replicas with hung disks still respond to heartbeats, so Raft does not depose the
// leader. Nevertheless, one of the three healthy replicas must become leader and commit entries.
func TestReplica_LeaderWithoutQuorumStepsDown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newDiskCluster(t, 5, nil)
		l := c.leader()
		if err := propose(l, "first", time.Second); err != nil {
			t.Fatal(err)
		}

		c.awaitConvergence()
		f := c.followers(l)
		defer disks[f[0]].Hang()()
		defer disks[f[1]].Hang()()

		c.net.CutBoth(l.cfg.ID, f[2])
		began := time.Now()
		c.until("an entry is committed again", func() bool {
			for _, r := range c.replicas {
				if r.terms.leads() && propose(r, "second", 100*time.Millisecond) == nil {
					return true
				}
			}
			return false
		})

		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("recovery with three of five healthy replicas took too long: %s", took)
		}
	})
}

// The compacting option makes snapshots frequent, so that logs stay short.
func compacting(cfg *Config) {
	cfg.Snapshots = SnapshotPolicy{Threshold: 20, Interval: 50 * time.Millisecond}
}

func (c *cluster) write(l *Replica, name string, count int) {
	c.t.Helper()
	for i := range count {
		if err := propose(l, fmt.Sprint(name, i), time.Second); err != nil {
			c.t.Fatal(err)
		}
		time.Sleep(time.Millisecond) // snapshots are taken periodically
	}
}

// leaveBehind partitions the first follower for long enough that it needs a snapshot.
func (c *cluster) leaveBehind() (l *Replica, followers []string) {
	c.t.Helper()
	l = c.leader()
	c.write(l, "a", 10)
	c.awaitConvergence()
	f := c.followers(l)
	c.partition([]string{f[0]}, []string{l.cfg.ID, f[1]})
	c.write(l, "b", 300)
	time.Sleep(time.Second)
	return l, f
}

// A follower has installed a snapshot and is storing the next append on a slow disk when its
// connection breaks, so the response is lost. The follower must still receive later entries.
func TestReplica_ResponseLostAfterInstall(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newDiskCluster(t, 3, compacting)
		l := c.leader()
		c.write(l, "a", 10)
		c.awaitConvergence()
		f := c.followers(l)
		late := c.replicas[f[0]]
		c.partition([]string{f[0]}, []string{l.cfg.ID, f[1]})
		c.write(l, "b", 150)
		time.Sleep(time.Second)
		c.write(l, "c", 5) // these entries follow the snapshot
		c.net.HealAll()
		c.until("a snapshot is installed", func() bool { return late.Status().SnapshotsInstalled > 0 })
		for range 20 { // not every round hits the race
			repair := disks[f[0]].Hang()
			go func() { _ = propose(l, "d", time.Second) }()
			time.Sleep(5 * time.Millisecond)
			c.net.Reset(f[0], l.cfg.ID)
			repair()
			time.Sleep(20 * time.Millisecond)
		}
		c.awaitConvergence()
	})
}

// If a follower's state machine fails to restore a snapshot, for example because it runs out of
// files or memory, the leader sends the snapshot again.
func TestReplica_SnapshotRestoreFails(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, compacting)
		_, f := c.leaveBehind()
		late := c.journals[f[0]]
		late.mu.Lock()
		late.failRestores = 1
		late.mu.Unlock()
		c.net.HealAll()
		c.awaitConvergence()
		if late.failRestores != 0 {
			t.Error("no snapshot was sent")
		}
	})
}

// A follower that is far behind returns just as the third replica is lost. The leader must not lose
// its quorum while the follower installs the snapshot.
func TestReplica_InstallKeepsMajority(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, compacting)
		l, f := c.leaveBehind()
		term := l.Status().Term
		c.net.HealAll()
		c.partition([]string{f[1]}, []string{l.cfg.ID, f[0]})
		began := time.Now()
		c.until("an entry is committed", func() bool { return propose(l, "c", 100*time.Millisecond) == nil })
		if took := time.Since(began); took > 2*time.Second || l.Status().Term != term {
			t.Errorf("commit took %s and the term went from %d to %d, want a prompt commit in the same term", took,
				term, l.Status().Term)
		}
	})
}

func copyOf(t *testing.T, from, to string) {
	t.Helper()
	if err := os.RemoveAll(to); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		t.Fatal(err)
	}
}

// A directory that was rolled back to an older copy is rejected.
func TestReplica_OlderCopyRejected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 3)
		c.awaitConvergence()
		old := c.followers(l)[0]
		c.stop(old)
		copyOf(t, c.dir+"/"+old, c.dir+"/copy")
		c.start(old, old)()
		c.write(l, "b", 3)
		c.awaitConvergence()
		c.stop(old)
		copyOf(t, c.dir+"/copy", c.dir+"/"+old)

		// The replica listens while it opens, so a peer can expose the copy before or after Open returns.
		r := New(c.config(old, old))
		err := r.Open(t.Context())
		if err == nil {
			c.replicas[old] = r
			c.until("the replica stops", func() bool { return r.Err() != nil })
			err = r.Err()
			c.stop(old)
		}
		if !strings.Contains(err.Error(), "older copy") || !strings.Contains(err.Error(), "stave replace") {
			t.Errorf("got %v, want an error that mentions the older copy and 'stave replace'", err)
		}

		// The copy is still rejected after it has been opened many times.
		for range 3 {
			err := New(c.config(old, old)).Open(t.Context())
			if !errors.Is(err, ErrForgotten) || strings.Count(err.Error(), "stave recover") != 1 {
				t.Errorf("second Open() = %v, want ErrForgotten with one mention of 'stave recover'", err)
			}
		}
	})
}

// A directory is rolled back in a way that no member can detect at startup. Because the directory
// is missing a committed entry, a different entry is later committed at the same index. A replica
// that has applied the original entry detects the conflict and stops.
func TestReplica_AppliedEntryReplaced(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.write(c.leader(), "a", 3)
		c.awaitConvergence()
		c.stop("n3")
		copyOf(t, c.dir+"/n3", c.dir+"/copy")
		c.stop("n1")
		c.start("n3", "n3")()
		for range 5 { // advance to a later term than the other replicas will reach
			l := c.leader()
			if err := l.TransferLeadership(t.Context(), c.followers(l)[0]); err != nil {
				t.Fatal(err)
			}
		}

		c.write(c.leader(), "forgotten", 3)
		c.awaitConvergence()
		c.stop("n2")
		c.stop("n3")
		copyOf(t, c.dir+"/copy", c.dir+"/n3")
		wait := c.start("n1", "n1")
		c.start("n3", "n3")()
		wait()
		c.write(c.leader(), "instead", 3)
		c.awaitConvergence()
		c.start("n2", "n2")()
		c.until("the replica that applied the entries stops", func() bool {
			return errors.Is(c.replicas["n1"].Err(), ErrForked)
		})
	})
}

// Writes are not blocked by a leadership transfer to an unresponsive voter.
func TestReplica_TransferToFrozen(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		f := c.followers(l)
		c.net.CutBoth(l.cfg.ID, f[0])
		ended := make(chan error, 1)
		go func() { ended <- l.TransferLeadership(t.Context(), f[0]) }()
		for {
			began := time.Now()
			if err := propose(l, "beside", time.Second); err != nil || time.Since(began) > 50*time.Millisecond {
				t.Fatalf("write took %s and returned %v, want success within 50ms", time.Since(began), err)
			}
			select {
			case err := <-ended:
				if !errors.Is(err, ErrUnavailable) {
					t.Errorf("TransferLeadership() = %v, want ErrUnavailable", err)
				}
				return
			case <-time.After(time.Millisecond):
			}
		}
	})
}

// A delayed read that started in an earlier term of this leader must not get an index from the
// current term. The leader may not know yet which entries are committed in the current term.
func TestReplica_ReadIndexOfEarlierTerm(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 1)
		term := l.terms.term()
		if _, err := l.ReadIndex(t.Context(), term); err != nil {
			t.Errorf("ReadIndex in term %d failed: %v", term, err)
		}

		other := c.followers(l)[0]
		if err := l.TransferLeadership(t.Context(), other); err != nil {
			t.Fatal(err)
		}
		if err := c.leader(other).TransferLeadership(t.Context(), l.cfg.ID); err != nil {
			t.Fatal(err)
		}

		c.leader(l.cfg.ID)
		if index, err := l.ReadIndex(t.Context(), term); !errors.Is(err, ErrNotLeader) {
			t.Errorf("ReadIndex returned index %d for term %d during term %d, error %v; want ErrNotLeader", index, term,
				l.terms.term(), err)
		}
	})
}

// A voter that has advanced to a later term does not confirm the leadership of an earlier term.
func TestReplica_ReadIndexVotersInLaterTerm(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 1)
		c.awaitConvergence()
		term := l.terms.term()
		followers := c.followers(l)
		for i, want := range []error{nil, ErrUnavailable} {
			c.replicas[followers[i]].mux.Handle(methodTerm, func(context.Context, raftnet.Peer, []byte) ([]byte, error) {
				return codec.Marshal(new(term + 1))
			})
			if _, err := l.ReadIndex(t.Context(), term); !errors.Is(err, want) {
				t.Errorf("with %d of 3 voters in a later term, ReadIndex() = %v, want %v", i+1, err, want)
			}
		}
	})
}

// The transfer target has every entry and starts its election, but then its disk hangs. Writes must
// resume before the transfer times out.
func TestReplica_TransferStuck(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newDiskCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 3)
		c.awaitConvergence()
		target := c.followers(l)[0]
		repair := disks[target].Hang()
		defer repair()

		began := time.Now()
		failed := make(chan error, 1)
		go func() { failed <- l.TransferLeadership(t.Context(), target) }()
		time.Sleep(time.Millisecond)
		c.until("an entry is committed", func() bool { return propose(l, "b", time.Second) == nil })
		if took := time.Since(began); took > l.cfg.Timeout*3/4 {
			t.Errorf("entries were rejected for too long: %s", took)
		}

		if err := <-failed; err == nil {
			t.Error("leadership was transferred, want the transfer to fail")
		}
	})
}

// Leadership is transferred repeatedly under write load. No write is lost, and writes are rejected
// only briefly.
func TestReplica_TransferUnderWrites(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		var want int
		for round := range 20 {
			l := c.leader()
			target := c.followers(l)[round%2]
			done := make(chan error, 1)
			go func() { done <- l.TransferLeadership(t.Context(), target) }()
			for range 50 {
				if propose(l, fmt.Sprint(want), time.Second) == nil {
					want++
				}
				time.Sleep(100 * time.Microsecond)
			}

			if err := <-done; err != nil {
				t.Errorf("round %d: %v", round, err)
			}
			if got := c.leader(target); got.cfg.ID != target {
				t.Errorf("the leader is %s, want %s", got.cfg.ID, target)
			}
		}

		if got := len(c.awaitConvergence()); got < want {
			t.Errorf("replicas have %d entries, want at least the %d that were acknowledged", got, want)
		}
	})
}
