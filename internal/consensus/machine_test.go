package consensus

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftsnap"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A follower takes its own snapshot while it is installing a newer snapshot from the leader.
func TestReplica_SnapshotIndexNeverDecreases(t *testing.T) {
	for _, ownFirst := range []bool{false, true} {
		t.Run(fmt.Sprint("own snapshot starts first=", ownFirst), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, compacting)
				c.write(c.leader(), strings.Repeat("x", 30_000), 1) // slows down the transfer
				l, f := c.leaveBehind()
				late := c.replicas[f[0]]
				instance := late.current.Load()
				c.net.Throttle(l.cfg.ID, f[0], 200_000)
				c.net.HealAll()
				if ownFirst {
					c.journals[f[0]].persistTime.Store(int64(5 * time.Second))
				} else {
					c.until("the installation starts", func() bool {
						names, _ := filepath.Glob(filepath.Join(late.cfg.Dir, snapshotDir, raftsnap.Subdirectory, "*.tmp"))
						return len(names) > 0
					})
				}

				_ = instance.raft.Snapshot().Error() // this snapshot may be rejected as outdated
				c.awaitConvergence()
				time.Sleep(10 * time.Second)
				newest, _ := late.snaps.Newest()
				if got := instance.raft.Stats()["last_snapshot_index"]; got != fmt.Sprint(newest) ||
					late.Status().SnapshotsInstalled == 0 {
					t.Errorf("the last Raft snapshot ends at %s, but the newest snapshot ends at %d; %+v", got, newest, late.Status())
				}
			})
		})
	}
}

// Replicas that needed longer than a timeout to load their snapshots elect a leader without waiting
// for another timeout. A single such replica does not disrupt the current leader.
func TestReplica_SlowStartCampaignsAtOnce(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) {
			load := map[string]time.Duration{"n1": 2000, "n2": 2050, "n3": 2100}[cfg.ID] * time.Millisecond
			cfg.Machine = &journal{restoreTime: load}
			cfg.Snapshots.Threshold = 1
		})
		c.write(c.leader(), "a", 3)
		time.Sleep(5 * time.Second)
		hosts := []string{"n1", "n2", "n3"}
		for _, host := range hosts {
			c.stop(host)
		}

		for _, wait := range []func(){c.start("n1", "n1"), c.start("n2", "n2"), c.start("n3", "n3")} {
			wait()
		}

		opened := time.Now()
		l := c.leader()
		if took := time.Since(opened); took > l.cfg.Timeout/2 {
			t.Errorf("the election took %s, want at most %s", took, l.cfg.Timeout/2)
		}

		c.awaitConvergence()
		term := l.Status().Term
		follower := hosts[(slices.Index(hosts, l.cfg.ID)+1)%len(hosts)]
		c.stop(follower)
		c.start(follower, follower)()
		time.Sleep(5 * time.Second)
		if s := c.replicas[follower].Status(); s.Term != term || s.Leader != l.cfg.ID {
			t.Errorf("the restarted follower has status %+v, want leader %s in term %d", s, l.cfg.ID, term)
		}
	})
}

type slowSnapshot struct {
	raft.FSMSnapshot
	delay time.Duration
}

func (s slowSnapshot) Persist(sink raft.SnapshotSink) error {
	time.Sleep(s.delay)
	return s.FSMSnapshot.Persist(sink)
}

// With the default limit, the log alone outgrew the space that was left on a small volume.
func TestFitLogLimit(t *testing.T) {
	for _, c := range []struct{ limit, free, want uint64 }{
		{64 << 20, 10 << 30, 64 << 20},
		{64 << 20, 48 << 20, 6 << 20},
		{64 << 20, 0, minLogLimit},
		{1 << 20, 0, 1 << 20},
	} {
		if got := fitLogLimit(c.limit, c.free); got != c.want {
			t.Errorf("fitLogLimit(%d, %d) = %d, want %d", c.limit, c.free, got, c.want)
		}
	}
}
