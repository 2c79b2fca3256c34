package raftnode

import (
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

// Unlimited writes must not exhaust the node's memory. Above the quota writes are refused;
// reads and deletions still work, and deletions make room again.
func TestNode_Quota(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long under the race detector")
	}
	defer debug.SetGCPercent(debug.SetGCPercent(10)) // live memory is only measured by collections
	runtime.GC()
	quota := liveBytes() + 160<<20 // the history keeps up to 64 MiB of what was deleted, raft the last entries
	c := newCluster(t, 1, func(cfg *Config) { cfg.QuotaBytes = int64(quota) })
	l := c.leader()
	key := func(i int) string { return fmt.Sprintf("key%d", i) }
	put := func(i int) error {
		_, err := l.Submit(c.timeout(20*time.Second), catalog.Envelope{}, catalog.PutKV{Key: key(i), Value: make([]byte, 500_000)})
		return err
	}
	count, err := 0, error(nil)
	for err == nil && count < 600 {
		if err = put(count); err == nil {
			count++
		}
	}
	if !errors.Is(err, catalog.ErrNoSpace) {
		t.Fatalf("after %d values of 500 KB: %v", count, err)
	}
	if h := l.Status().Health; len(h) != 1 || h[0].Code != "QUOTA_EXCEEDED" {
		t.Errorf("health is %v", h)
	}
	st, err := l.Read(c.timeout(20*time.Second), Linearizable)
	if _, found := st.KeyValue(key(0)); err != nil || !found {
		t.Errorf("read above the quota: %t, %v", found, err)
	}
	st = nil
	for i := range count {
		c.propose(l, catalog.DeleteKV{Key: key(i)})
	}
	c.until("there is room again", func() bool { return put(0) == nil })
	if h := l.Status().Health; len(h) != 0 {
		t.Errorf("health is %v", h)
	}
}

// Automatic partitions count as well: one table may ask for 100,000 of them in advance.
func TestNode_Quota_AutoPartition(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		quota, clock := int64(0), fastClock{time.Now()}
		c := newCluster(t, 1, func(cfg *Config) { cfg.QuotaBytes, cfg.Clock = quota, clock })
		c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
		c.propose(c.leader(), timeTable("d.hours", "HOUR", 2, 3))
		c.until("there are partitions", func() bool { return c.leader().fsm.State().Counts().Partitions == 2 })
		quota = 1
		c.stop("n1")
		c.start("n1")
		l := c.leader()
		clock.sleepUntil(clock.Wall().Add(2 * time.Hour))
		if n := l.fsm.State().Counts().Partitions; n != 2 {
			t.Errorf("%d partitions, want the 2 from before the quota was used up", n)
		}
		if h := fmt.Sprint(l.Status().Health); !strings.Contains(h, "d.hours: NO_SPACE") {
			t.Errorf("health is %s", h)
		}
	})
}

// ShortOfMemory reports memory far above the quota, and nothing without a quota.
func TestNode_Crowded(t *testing.T) {
	for quota, want := range map[int64]bool{0: false, 1: true, 1 << 40: false} {
		t.Run(fmt.Sprint(quota), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				l := newCluster(t, 1, func(cfg *Config) { cfg.QuotaBytes = quota }).leader()
				time.Sleep(2 * quotaInterval)
				if got := l.ShortOfMemory(); got != want {
					t.Errorf("got %v, want %v", got, want)
				}
			})
		})
	}
}

// A command that the leader refused under a sequence is never executed: a delayed copy
// gets the same answer.
func TestNode_RefusalIsFinal(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.QuotaBytes = 1 << 40 })
		l := c.leader()
		reg := c.propose(l, catalog.RegisterClient{Name: "c"})
		id, _ := reg.FirstID()
		put := func() error {
			_, err := l.Submit(c.timeout(20*time.Second), catalog.Envelope{Client: catalog.ClientID(id), Sequence: 1}, catalog.PutKV{Key: "k"})
			return err
		}
		l.memory.Store(1 << 41)
		first := put()
		l.memory.Store(0)
		if again := put(); !errors.Is(first, catalog.ErrNoSpace) || again == nil || again.Error() != first.Error() {
			t.Errorf("first %v, then %v", first, again)
		}
	})
}

// Every new kind must be classified here: a kind that is missing in grows would escape the
// quota.
func TestGrows_EveryKind(t *testing.T) {
	judged := strings.Fields(`NextMarker
		NewTerm ActivateIncarnation SetLimits SetFeatureLevel Checksum AnnounceMember ForgetMember BeginRestore
		RestorePart CommitRestore AbortRestore SetMemberSettings CreateDatabase AlterDatabase DropDatabase CreateTable
		AlterTable RescaleTable DropTable CreatePartitions DropPartitions ImportBatch RegisterServer RenewLeases
		ExpireServers UnregisterServer TagServer AssignPending AdjustISR ElectLeaders Reassign StartRebalance
		StepRebalance CancelRebalance AckDeletion PurgeDropped RegisterClient ExpireClients UnregisterClient
		CancelWrite PutKV DeleteKV TxnKV AllocateIDs CommitSnapshots CommitLakeSnapshot Grant Revoke AddToken`)
	for _, k := range catalog.Kinds() {
		if !slices.Contains(judged, k.String()) {
			t.Errorf("can %s make the state larger? Say so in grows if it can, and name it here", k)
		}
	}
}
