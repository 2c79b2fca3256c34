package state

import (
	"math"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// newClusterAt returns a cluster that was bootstrapped at the given wall time.
func newClusterAt(t *testing.T, wall uint64) *history {
	h := newHistory(t)
	h.must(NewTerm{Term: 1})
	h.must(
		ActivateIncarnation{
			ClusterID:   utoa(wall),
			Incarnation: catalog.Incarnation{Number: wall, Random: wall << 32},
			Level:       1,
		},
	)
	return h
}

// restoreAt restores a backup at the given wall time.
func (h *history) restoreAt(wall uint64, backup *State) {
	h.t.Helper()
	h.restoreWith(CommitRestore{Incarnation: catalog.Incarnation{Number: wall}}, backup)
}

// onePart returns all rows of a state as a single part of the given restore.
func (h *history) onePart(restore catalog.Revision, s *State) RestorePart {
	h.t.Helper()
	parts, err := s.RestoreParts(math.MaxInt)
	if err != nil {
		h.t.Fatal(err)
	}
	parts[0].Restore = restore
	return parts[0]
}

func (h *history) restoreWith(commit CommitRestore, backup *State) {
	h.t.Helper()
	h.commitRestore(h.sendRestore(commit, backup))
}

// sendRestore applies all commands of a restore but the last one, which it returns.
func (h *history) sendRestore(commit CommitRestore, backup *State) CommitRestore {
	h.t.Helper()
	commit.Restore = h.must(BeginRestore{}).Revision
	from := h.last.PrepareRestore(backup, commit.Incarnation)
	commit.Revision = from.Revision()
	commit.Hash = from.Hash()
	commit.Parts = 1
	h.must(h.onePart(commit.Restore, from))
	return commit
}

func (h *history) commitRestore(commit CommitRestore) {
	h.t.Helper()
	res, _ := h.tx.Apply(h.rev+1, h.env, commit) // checkStep does not apply across incarnations
	h.rev = res.Revision
	h.last = h.tx.Publish()
	if err := h.last.Check(); err != nil || res.Rejection.Code != catalog.Done {
		h.t.Fatal(err, res.Err())
	}
}

func leaseFor(ttl catalog.Millis) syscmd.RegisterServer {
	return syscmd.RegisterServer{ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: ttl}
}

// lockFor opens a session and returns the command that creates its lock key.
func (h *history) lockFor(ttl catalog.Millis) catalog.PutKV {
	return catalog.PutKV{Key: "lock", Session: catalog.ClientID(h.firstID(syscmd.RegisterClient{TTL: ttl}))}
}

func TestRestore_NumbersIncrease(t *testing.T) {
	h := newClusterAt(t, 1_000)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(plainTable("shop.pending", 1))
	h.must(leaseFor(1_000))
	h.must(plainTable("shop.placed", 1))
	h.must(catalog.AllocateIDs{Counter: "old", Count: 50})
	backup := h.last

	highest := map[string]uint64{}
	use := func(when string, count uint64) {
		t.Helper()
		issued := func(name string, first, count uint64) {
			t.Helper()
			was, ok := highest[name]
			reused := ok && first <= was
			if reused || first >= 1<<53 {
				t.Errorf("%s: %s = %d, want a value above %d and below 2^53", when, name, first, was)
			}
			highest[name] = first + count - 1
		}

		h.env.Lease += catalog.ClientTTL
		for range 2 {
			issued("coordinator epoch", uint64(h.must(NewTerm{Term: h.last.cluster.Term + 1}).Coordinator), 1)
			issued("revision", uint64(h.rev), 1)
			issued("server incarnation", h.firstID(leaseFor(1_000)), 1)
			h.must(syscmd.AssignPending{MaxReplicas: 10})
			for _, path := range []string{"shop.placed", "shop.pending"} {
				ref := catalog.BucketRef{Table: h.table(path).ID}
				if s, _ := h.bucket(ref); s.Leader == catalog.NoServer {
					h.report(ref, 1, 0)
				}
				b := h.table(path).Placement.Bucket(0)
				issued("leader epoch of "+path, uint64(b.LeaderEpoch), 1)
				issued("bucket epoch of "+path, uint64(b.BucketEpoch), 1)
			}
		}

		issued("table ID", uint64(h.last.cluster.NextTable), 1_000)
		issued("partition ID", uint64(h.last.cluster.NextPartition), 2_000_000)
		for _, name := range []string{"old", "new"} {
			issued("counter "+name, h.firstID(catalog.AllocateIDs{Counter: name, Count: count}), count)
		}
	}

	recoverAt := func(wall uint64, from *State) {
		h = newClusterAt(t, wall-1)
		h.restoreAt(wall, from)
	}
	use("after the backup", maxAllocate)
	recoverAt(2_000, backup)
	use("new cluster", 2_000_000)
	recoverAt(12_000, backup)
	second := h.last
	use("same backup, another cluster", maxAllocate)
	recoverAt(12_001, second)
	use("backup of a restored cluster", 1)

	// The test only simulated allocating these IDs, so the cluster does not know about them.
	delete(highest, "table ID")
	delete(highest, "partition ID")
	h.restoreAt(12_002, backup)
	use("first backup, same cluster", 1)
	recoverAt(20*365*86_400_000, backup)
	use("after 20 years", 1)
}

func TestRestore_WrongClockDoesNotOverflow(t *testing.T) {
	h := newClusterAt(t, 1)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(leaseFor(1_000))
	h.must(plainTable("shop.placed", 1))
	h.must(
		syscmd.ImportBatch{Import: importID, IDCounters: []syscmd.ImportCounter{{Name: "full", Next: math.MaxInt64 - 1}}},
	)
	for i := range uint64(3) {
		before := h.table("shop.placed").Placement.Bucket(0).LeaderEpoch
		h.restoreAt((i+1)<<50, h.last)
		if after := h.table("shop.placed").Placement.Bucket(0).LeaderEpoch; after <= before {
			t.Errorf("leader epoch after the restore = %d, want more than %d", after, before)
		}
	}

	h.must(catalog.AllocateIDs{Counter: "new", Count: 1})
	h.mustReject(catalog.ErrTooLarge, catalog.AllocateIDs{Counter: "full", Count: 1})
}

// A restore must not reinstate a lease or a bucket leader that was replaced after the backup was
// taken.
func TestRestore_ExpiresLeases(t *testing.T) {
	h := newClusterAt(t, 1)
	h.must(catalog.CreateDatabase{Name: "shop"})
	old := catalog.Lease{ID: 1, Incarnation: catalog.ServerIncarnation(h.firstID(leaseFor(1_000)))}
	h.must(plainTable("shop.placed", 1))
	backup := h.last
	h.must(leaseFor(1_000))
	h.restoreAt(2, backup)
	h.mustNotChange(RenewLeases{Leases: []catalog.Lease{old}})
	if b := h.table("shop.placed").Placement.Bucket(0); b.Leader != catalog.NoServer || len(b.Eligible) != 1 {
		t.Errorf("bucket state = %+v, want an eligible replica and no leader", b)
	}
}

func TestRestore_GracePeriod(t *testing.T) {
	empty := newClusterAt(t, 1).last
	used := newClusterAt(t, 1)
	used.must(leaseFor(90_000))
	used.must(used.lockFor(120_000))
	used.must(catalog.DeleteKV{Key: "lock"})
	for _, tt := range []struct {
		name              string
		restore           func(h *history)
		servers, sessions catalog.Millis
	}{
		{"no holders", func(h *history) {
			h.must(h.lockFor(9_000))
			backup := h.last
			h.must(catalog.DeleteKV{Key: "lock"})
			h.restoreAt(10, backup)
		}, 0, 0},
		{"holders that are not in the snapshot, two restores", func(h *history) {
			backup := h.last
			h.must(leaseFor(5_000))
			h.must(h.lockFor(9_000))
			h.restoreAt(10, backup)
			h.env.Lease += 1_000
			h.restoreAt(11, backup)
		}, 4_000, 8_000},
		{"other cluster", func(h *history) { h.restoreAt(10, empty) }, 60_000, 60_000},
		{"other cluster with long TTLs", func(h *history) { h.restoreAt(10, used.last) }, 90_000, 120_000},
		{"override", func(h *history) {
			h.restoreAt(10, used.last)
			h.restoreWith(CommitRestore{Incarnation: catalog.Incarnation{Number: 11}, Grace: catalog.Some[catalog.Millis](7)}, used.last)
		}, 7, 7},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newClusterAt(t, 2)
			h.env.Lease = 500
			tt.restore(h)
			start := h.env.Lease
			h.must(NewTerm{Term: 2})
			h.must(catalog.PutKV{Key: "without a session"})
			grantedAfter := func(wait catalog.Millis, cmds ...catalog.Command) {
				t.Helper()
				for _, cmd := range cmds {
					h.env.Lease = start + wait - 1
					if wait > 0 &&
						h.mustReject(catalog.ErrGracePeriod, cmd, "1ms").Rejection.RetryAfter != 1 {
						t.Errorf("the rejection of %s does not report the remaining grace period", cmd.Kind())
					}
				}
				h.env.Lease = start + wait
				h.must(cmds[0])
			}

			put := h.lockFor(catalog.ClientTTL)
			if tt.servers < tt.sessions {
				grantedAfter(tt.servers, leaseFor(1_000))
				grantedAfter(tt.sessions, put, catalog.Txn{Ops: []catalog.Op{{Key: "k", Session: put.Session}}})
			} else {
				grantedAfter(tt.sessions, put, leaseFor(1_000))
			}
		})
	}
}
