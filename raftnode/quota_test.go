package raftnode

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
)

// The cluster quota is the smallest quota of any voter. It is enforced for each command within a
// log entry, and it still applies after a restart.
func TestNode_Quota(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		quotas := map[string]int64{"n2": 1 << 20, "n4": 1 << 19}
		c := newCluster(t, 3, func(cfg *Config) { cfg.QuotaBytes = quotas[cfg.ID] })
		l := c.leader()
		c.join("n4")
		time.Sleep(2 * time.Second)
		var batch []Submission
		for i := range 30 {
			batch = append(batch, Submission{Command: catalog.PutKV{Key: fmt.Sprint(i), Value: make([]byte, 50_000)}})
		}

		for i, o := range l.SubmitAll(c.timeout(time.Minute), batch) {
			if isCode(o.Err, catalog.ErrNoSpace) != (i >= 20) {
				t.Errorf("put %d: %v", i, o.Err)
			}
		}

		if !hasCondition(l, "QUOTA_LOW") {
			t.Errorf("unexpected health issues: %v", l.Status().Health)
		}

		c.stop("n4")
		c.start("n4")
		c.converge()
		c.propose(l, catalog.DeleteKV{Key: "0"})
		c.propose(l, batch[29].Command)

		var snapshot bytes.Buffer
		_, err := l.Snapshot(c.timeout(time.Minute), Linearizable, &snapshot)
		if err := errors.Join(err, errorOf(l.PromoteMember(c.timeout(time.Minute), "n4"))); err != nil {
			t.Fatal(err)
		}

		c.until("the new voter lowers the quota", func() bool { return l.State().Quota() == quotas["n4"] })
		if _, err := l.Restore(c.timeout(time.Minute), &snapshot); !isCode(err, catalog.ErrNoSpace) ||
			l.State().Restore() != nil {
			t.Errorf("Restore above the quota = %v, want NO_SPACE and no restore in progress", err)
		}
	})
}

func TestNode_Quota_MemoryTooSmall(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.MemoryBytes = 1 << 30 })
		l := c.leader()
		before := hasIssue(l, "CONFIG", "add memory")
		c.propose(l, catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 29}})
		if before || !hasIssue(l, "CONFIG", "add memory") {
			t.Errorf("CONFIG reported at the default quota = %t, want it reported only at the higher quota; "+
				"health issues = %v",
				before, l.Status().Health)
		}
	})
}

// The records of dropped tables must not fill an otherwise empty cluster or database.
func TestNode_Quota_DroppedRecordsAreReclaimed(t *testing.T) {
	for _, database := range []string{"", "d"} {
		t.Run("database="+database, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 1, nil)
				l := c.leader()
				c.propose(l, catalog.CreateDatabase{Name: "d"})
				c.propose(l, catalog.SetLimits{Database: database, Limits: catalog.Limits{Bytes: 12_000}})
				for range 100 {
					c.propose(l, timeTable("d.t", "HOUR", 2, 3))
					c.propose(l, catalog.DropTable{Table: "d.t"})
					time.Sleep(100 * time.Millisecond)
				}
			})
		})
	}
}

func TestNode_Quota_AfterInterruptedRemoval(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		l := c.leader()
		if _, err := l.dispatcher.submitInternal(c.timeout(time.Minute), state.AnnounceMember{
			NodeID: "removed", Level: state.CurrentLevel, Quota: 1,
		}); err != nil {
			t.Fatal(err)
		}
		c.until("the removed node no longer limits the quota", func() bool { return l.State().Quota() == defaultQuota })
	})
}

// Automatic partitions also count toward the quota, because one table can precreate 100,000 of
// them.
func TestNode_Quota_AutoPartition(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		quota := int64(0)
		clock := fastClock{time.Now()}
		c := newCluster(t, 1, func(cfg *Config) {
			cfg.QuotaBytes = quota
			cfg.Clock = clock
		})

		c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
		c.propose(c.leader(), timeTable("d.hours", "HOUR", 2, 3))
		c.until("there are partitions", func() bool { return c.leader().fsm.State().Counts().Partitions == 2 })
		quota = 1
		c.stop("n1")
		c.start("n1")
		l := c.leader()
		clock.sleepUntil(clock.Wall().Add(2 * time.Hour))
		if n := l.fsm.State().Counts().Partitions; n != 2 {
			t.Errorf("got %d partitions, want the 2 that existed before the quota was used up", n)
		}

		if h := fmt.Sprint(l.Status().Health); !strings.Contains(h, "d.hours: NO_SPACE") {
			t.Errorf("health issues = %s, want NO_SPACE for d.hours", h)
		}
	})
}

// A command that the leader rejected is never executed under the same sequence number. A delayed
// copy gets the same response.
func TestNode_RejectionIsFinal(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.QuotaBytes = 1 << 40 })
		l := c.leader()
		reg := c.propose(l, syscmd.RegisterClient{Name: "c"})
		id := reg.Client
		put := func() error {
			_, err := l.Submit(c.timeout(20*time.Second), state.Envelope{Client: id, Sequence: 1},
				catalog.PutKV{Key: "k"})
			return err
		}

		c.propose(l, catalog.SetLimits{Limits: catalog.Limits{Bytes: 1}})
		first := put()
		c.propose(l, catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 20}})
		if again := put(); !errors.Is(first, catalog.ErrNoSpace) || again == nil || again.Error() != first.Error() {
			t.Errorf("first attempt = %v, second attempt = %v; want the same NO_SPACE error", first, again)
		}
	})
}

// Rejected commands still take up log entries, so the leader must not retry automatic partition
// creation every second while the quota is exhausted.
func TestNode_Quota_AutoPartitionBacksOff(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.QuotaBytes = 10_000 })
		l := c.leader()
		c.propose(l, catalog.CreateDatabase{Name: "d"})
		c.propose(l, timeTable("d.hours", "HOUR", 2000, 3))
		time.Sleep(3 * taskInterval)
		before := l.State().Revision()
		time.Sleep(5 * taskInterval)
		if n := l.State().Revision() - before; n > 10 {
			t.Errorf("idle cluster applied %d commands, want at most 10", n)
		}
	})
}

func TestNode_Quota_NamesCurrentConsumer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.QuotaBytes = 1 << 20 })
		l := c.leader()
		time.Sleep(2 * time.Second)
		fill := func(prefix string, n int) {
			for i := range n {
				c.propose(l, catalog.PutKV{Key: fmt.Sprint(prefix, i), Value: make([]byte, 50_000)})
			}
		}

		fill("old/", 20)
		before := fmt.Sprint(l.Status().Health)
		c.propose(l, catalog.DeleteKV{Key: "old/", Prefix: true})
		fill("new/", 10)
		c.propose(l, catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 19}})
		if after := fmt.Sprint(l.Status().Health); !strings.Contains(before, "old/") || !strings.Contains(after, "new/") {
			t.Errorf("the health was %s and then %s, want them to name old/ and new/", before, after)
		}
	})
}

func hasCondition(n *Node, code string) bool {
	return slices.ContainsFunc(n.Status().Health, func(h HealthIssue) bool { return h.Code == code })
}
