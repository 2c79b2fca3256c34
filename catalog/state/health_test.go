package state

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func (h *history) wantHealth(when string, want UnhealthyBuckets, expired int) {
	h.t.Helper()
	l := NewLoader()
	for row := range h.last.Rows() {
		l.Add(row)
	}
	for name, s := range map[string]*State{"applied": h.last, "loaded": l.Built()} {
		if n := s.Counts(); n.Unhealthy != want || n.ExpiredServers != expired {
			h.t.Errorf("%s: the %s state has %+v and %d expired servers, want %+v and %d", when, name, n.Unhealthy,
				n.ExpiredServers, want, expired)
		}
	}
}

// outageHistory returns a history with 3 servers and 7 buckets of 3 replicas each.
func outageHistory(t *testing.T) *history {
	t.Helper()
	h := newHistory(t)
	h.servers(1, 2, 3)
	h.must(catalog.CreateDatabase{Name: "shop"})
	c := ordersTable("shop.orders", 2)
	c.Properties = []catalog.Property{replication(3)}
	h.must(c)
	h.create("shop.orders", "a", "b")
	h.must(plainTable("shop.plain", 3, replication(3)))
	return h
}

func TestUnhealthyBuckets_FollowAnOutage(t *testing.T) {
	h := outageHistory(t)
	h.wantHealth("at the start", UnhealthyBuckets{}, 0)
	h.expire(1)
	h.wantHealth("without one server", UnhealthyBuckets{UnderReplicated: 7}, 1)
	h.expire(2)
	h.wantHealth("without two servers", UnhealthyBuckets{UnderReplicated: 7, BelowMinISR: 7}, 2)
	h.expire(3)
	h.wantHealth("without servers", UnhealthyBuckets{Leaderless: 7}, 3)
	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt("a")})
	h.wantHealth("after a partition was dropped", UnhealthyBuckets{Leaderless: 5}, 3)
	h.must(h.restarted(3))
	h.wantHealth("after the last leader returned", UnhealthyBuckets{UnderReplicated: 5, BelowMinISR: 5}, 2)
	h.must(catalog.DropTable{Table: "shop.plain"})
	h.must(catalog.DropTable{Table: "shop.orders"})
	h.must(catalog.UnregisterServer{ID: 1})
	h.wantHealth("after the tables were dropped", UnhealthyBuckets{}, 1)
}

// The buckets of a dropped table stop counting immediately, although its partitions are purged later.
func TestUnhealthyBuckets_ExcludeTableBeingPurged(t *testing.T) {
	h := outageHistory(t)
	h.expire(1)
	h.tx.work = stepBytes.Get() // as if the table were large
	h.tx.removeTable(h.table("shop.orders"), 0)
	h.last = h.tx.Publish()
	if !h.last.Sweeping() {
		t.Fatal("the table was removed in one step")
	}

	h.wantHealth("after the drop", UnhealthyBuckets{UnderReplicated: 3}, 1)
	h.expire(2, 3)
	h.wantHealth("after more failures", UnhealthyBuckets{Leaderless: 3}, 3)
	h.must(SweepDropped{Max: 10})
	h.wantHealth("after the purge", UnhealthyBuckets{Leaderless: 3}, 3)
}

func TestPlacement_Health(t *testing.T) {
	for name, c := range map[string]struct {
		replicas, isr []catalog.ServerID
		replication   int32
		want          catalog.BucketHealth
	}{
		"a single replica being moved": {ids(2, 1), ids(1), 1, catalog.BucketHealthy},
		"three replicas being moved":   {ids(4, 5, 6, 1, 2, 3), ids(1, 2, 3), 3, catalog.BucketHealthy},
		"a failure during a move":      {ids(4, 5, 6, 1, 2, 3), ids(1, 2), 3, catalog.BucketUnderReplicated},
		"reassigned to fewer replicas": {ids(1), ids(1), 3, catalog.BucketHealthy},
		"one of two replicas":          {ids(1, 2), ids(1), 2, catalog.BucketBelowMinISR},
	} {
		minISR := int32(min(len(c.replicas), int(c.replication))/2 + 1)
		p := catalog.NewPlacement(
			[]catalog.Bucket{{BucketState: catalog.BucketState{Leader: 1, ISR: c.isr, MinISR: minISR}, Replicas: c.replicas}},
		)
		if got := p.Health(0, c.replication); got != c.want {
			t.Errorf("%s: health = %d, want %d", name, got, c.want)
		}
	}
}

func TestCheck_ReportsWrongHealthCounts(t *testing.T) {
	h := outageHistory(t)
	for name, spoil := range map[string]func(*Txn){
		"buckets": func(tx *Txn) { tx.state.unhealthy.Leaderless++ },
		"table":   func(tx *Txn) { tx.ownPartitions(h.table("shop.orders").ID).unhealthy.certain.BelowMinISR++ },
		"servers": func(tx *Txn) { tx.state.expiredServers++ },
	} {
		tx := h.last.Begin()
		spoil(tx)
		if err := tx.Publish().Check(); err == nil || !strings.HasPrefix(err.Error(), "I10") {
			t.Errorf("wrong count of %s: Check returned %v, want a violation of I10", name, err)
		}
	}
}
