package state

import (
	"errors"
	"math"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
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
		{"an extension that is not in the snapshot", func(h *history) {
			h.must(SetFeatureLevel{Level: 2})
			backup := h.last
			h.must(h.lockFor(9_000))
			h.must(RenewLeases{ExtendedTTL: 30_000})
			h.restoreAt(10, backup)
		}, 0, 30_000},
		{"an extension that a rollback may have undone", func(h *history) {
			h.must(SetFeatureLevel{Level: 2})
			h.must(h.lockFor(9_000))
			h.must(h.rollback(0, h.rev+5))
			h.restoreAt(10, h.last)
		}, 0, 60_000},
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

func TestRestore_RejectsInvalidSteps(t *testing.T) {
	h := newClusterAt(t, 1_000)
	h.orders(1)
	commit := h.sendRestore(CommitRestore{Incarnation: catalog.Incarnation{Number: 1_001}}, h.last)
	id := commit.Restore
	edited := func(edit func(*CommitRestore)) catalog.Command {
		c := commit
		edit(&c)
		return c
	}
	grace := func(d catalog.Millis) catalog.Command {
		return edited(func(c *CommitRestore) { c.Grace = catalog.Some(d) })
	}
	secondCluster := h.onePart(id, New())
	secondCluster.Number = 2

	const conflict = catalog.ErrVersionConflict
	h.wantOutcome("other restore", conflict, RestorePart{Restore: id + 1, Number: 2})
	h.wantOutcome("repeated part", conflict, RestorePart{Restore: id, Number: 1})
	h.wantOutcome("skipped part", conflict, RestorePart{Restore: id, Number: 3})
	h.wantOutcome("garbage", catalog.ErrCorruptMessage, RestorePart{Restore: id, Number: 2, Data: []byte{2, 0xc1}})
	h.wantOutcome("second cluster row", catalog.ErrCorruptMessage, secondCluster)
	h.wantOutcome("other restore", conflict, edited(func(c *CommitRestore) { c.Restore++ }))
	h.wantOutcome("missing part", conflict, edited(func(c *CommitRestore) { c.Parts++ }))
	h.wantOutcome("same incarnation", conflict, edited(func(c *CommitRestore) { c.Incarnation.Number-- }))
	h.wantOutcome("wrong hash", catalog.ErrCorruptMessage, edited(func(c *CommitRestore) { c.Hash++ }))
	h.wantOutcome("negative grace period", catalog.ErrInvalidArgument, grace(-1))
	h.wantOutcome("longest grace period", catalog.Done, grace(catalog.ClientTTL))
	h.wantOutcome("excessive grace period", catalog.ErrInvalidArgument, grace(catalog.ClientTTL+1))

	h.wantOutcome("table change", catalog.ErrBusy, catalog.DropTable{Table: "shop.orders"})
	h.wantOutcome("registration", catalog.ErrBusy, leaseFor(1_000))
	h.wantOutcome("counter", catalog.ErrBusy, catalog.AllocateIDs{Counter: "c", Count: 1})
	h.wantOutcome("renewal", catalog.Done, RenewLeases{})
	h.wantOutcome("key", catalog.Done, catalog.PutKV{Key: "k"})
	wantEqual(t, "restore is omitted", h.last.WithoutRestore().Restore() == nil, true)

	h.mustNotChange(AbortRestore{Restore: id + 1})
	h.must(AbortRestore{Restore: id})
	h.mustNotChange(AbortRestore{Restore: id})
	h.mustReject(conflict, commit)

	commit = h.sendRestore(commit, h.last)
	h.must(NewTerm{Term: 2})
	h.mustReject(conflict, commit)
}

func TestRestore_RejectsHigherFeatureLevel(t *testing.T) {
	newer := newClusterAt(t, 1_000)
	newer.must(SetFeatureLevel{Level: 2})
	h := newClusterAt(t, 2_000)
	commit := h.sendRestore(CommitRestore{Incarnation: catalog.Incarnation{Number: 3_000}}, newer.last)
	h.mustReject(catalog.ErrUnsupportedCommandVersion, commit)
}

func TestRestore_RowsMaySpanParts(t *testing.T) {
	h := newClusterAt(t, 1_000)
	h.orders(1)
	h.must(catalog.PutKV{Key: "k", Value: make([]byte, 300)})
	commit := CommitRestore{Incarnation: catalog.Incarnation{Number: 1_001}, Restore: h.must(BeginRestore{}).Revision}
	prepared := h.last.PrepareRestore(h.last, commit.Incarnation)

	parts, err := prepared.RestoreParts(100)
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range parts {
		wantEqual(t, "part is within the limit", len(part.Data) <= 100, true)
		part.Restore = commit.Restore
		h.must(part)
	}

	commit.Revision = prepared.Revision()
	commit.Hash = prepared.Hash()
	commit.Parts = uint32(len(parts))
	h.commitRestore(commit)
	wantEqual(t, "counts", h.last.Counts(), prepared.Counts())
}

// newAwaitingCluster returns the cluster "new", which awaits a restore.
func newAwaitingCluster(t *testing.T) *history {
	h := newHistory(t)
	h.must(NewTerm{Term: 7, Leader: "n7"})
	h.must(ActivateIncarnation{
		ClusterID: "new", Incarnation: catalog.Incarnation{Number: 2_000, Random: 1 << 40}, Level: 2, AwaitRestore: true,
	})
	return h
}

func TestRestore_KeepsWhatBelongsToRunningCluster(t *testing.T) {
	lost := newClusterAt(t, 1_000)
	lost.must(AnnounceMember{NodeID: "lost", Level: 1, ZooKeeperAddr: "lost:2181"})
	lost.must(catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 30, Buckets: 5}})

	h := newAwaitingCluster(t)
	h.env.Lease = 50
	h.must(AnnounceMember{NodeID: "n7", Level: 2, Quota: 1 << 30, ZooKeeperAddr: "new:2181"})
	h.must(catalog.SetMemberSettings{Voters: catalog.Some[uint32](5)})
	h.must(catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 29}})
	h.mustReject(catalog.ErrUnavailable, syscmd.RegisterClient{}, "waiting for a snapshot")

	want := h.last.Cluster()
	h.restoreAt(3_000, lost.last)
	got := h.last.Cluster()
	want.ID = "1000"
	want.Group = "new"
	want.AwaitsRestore = false
	want.PreviousGroup = "1000"
	want.SourceTerm = lost.last.Cluster().Term
	want.SourceRevision = lost.last.Revision()
	want.SeenFloor = h.rev
	want.KeyVersionFloor = lost.last.Cluster().KeyVersionFloor + uint64(h.rev-lost.last.Revision())
	want.KeyVersionBreak = h.rev
	want.Unfinalized = true
	want.Incarnation = catalog.Incarnation{Number: 3_000}
	want.Limits.Buckets = 5
	want.HeldUntil = 50 + AgeHold
	want.RestoreHold = want.HeldUntil
	want.SessionGrace.Until = 50 + MinRecoveryGrace
	want.ServerGrace.Until = 50 + MinRecoveryGrace
	skipped := cmpopts.IgnoreFields(
		catalog.Cluster{}, "Coordinator", "NextTable", "NextPartition", "CounterFloor", "EpochFloor")
	if diff := cmp.Diff(want, got, skipped); diff != "" {
		t.Errorf("cluster row (-want +got):\n%s", diff)
	}
	wantEqual(t, "clock jumped", ClockJumped(&got), false)

	members := slices.Collect(h.last.Members())
	wantEqual(t, "members", len(members), 1)
	wantEqual(t, "revision of the member", members[0].Revision, h.rev)
	wantEqual(t, "ZooKeeper servers", h.zooKeeperServers(), "server.1=new:2888:3888:participant;new:2181\n")

	// A later restore into the same group is not a takeover.
	h.restoreAt(4_000, h.last)
	wantEqual(t, "previous group", h.last.Cluster().PreviousGroup, "1000")

	h.restoreWith(CommitRestore{Incarnation: catalog.Incarnation{Number: 5_000}, AsCopy: true}, newClusterAt(t, 500).last)
	wantEqual(t, "previous group of a copy", h.last.Cluster().PreviousGroup, "500")
}

func TestRestore_SourceMustMatchRequest(t *testing.T) {
	own := newClusterAt(t, 1_000).last
	other := newClusterAt(t, 2_000).last
	awaiting := newAwaitingCluster(t).last
	cases := map[string]struct {
		cluster, snapshot *State
		asCopy            bool
		wantID            string // empty if the restore is rejected
	}{
		"own snapshot":         {own, own, false, "1000"},
		"copy of itself":       {own, own, true, ""},
		"other cluster":        {own, other, false, ""},
		"copy":                 {own, other, true, "1000"},
		"replacement":          {awaiting, other, false, "2000"},
		"new copy":             {awaiting, other, true, "new"},
		"snapshot has no data": {own, awaiting, true, ""},
	}
	for name, c := range cases {
		id := ""
		if c.cluster.CheckRestoreSource(c.snapshot, c.asCopy) == nil {
			id = c.cluster.IDAfterRestore(c.snapshot, c.asCopy)
		}
		wantEqual(t, name, id, c.wantID)
	}
}

func TestRestore_OmitsEphemeralZnodesAndWaitsForTheirSessions(t *testing.T) {
	backup := importing(t).last.Restorable()
	wantEqual(t, "ephemeral znodes", backup.Counts().Ephemerals, 0)
	wantEqual(t, "phase of the import", backup.Cluster().Import.Phase, znode.Mirroring)
	wantEqual(t, "token of the import", backup.Cluster().Import.Token, 0)

	h := newClusterAt(t, 1_000)
	h.must(AttachSession{PasswordHash: passwordHash, TTL: 20_000})
	h.attach(0).must(createOp("/lock", znode.ModeEphemeral))
	h.restoreAt(2_000, h.last)
	wantEqual(t, "grace period", h.last.Cluster().SessionGrace.Until, 10_000)

	session := h.attach(0)
	session.must(createOp("/data", znode.ModePersistent))
	res, _ := session.try(WriteZnodes{Ops: []znode.Op{createOp("/lock", znode.ModeEphemeral)}})
	if !errors.Is(res.Err(), catalog.ErrGracePeriod) {
		t.Errorf("creating an ephemeral znode = %v, want GRACE_PERIOD", res.Err())
	}
}

func TestRestore_CountersStayWithinRange(t *testing.T) {
	counters := func(h *history, rows ...syscmd.ImportCounter) {
		h.must(syscmd.ImportBatch{Import: importID, Last: true, IDCounters: rows})
	}
	h := newClusterAt(t, 1_000)
	counters(h, syscmd.ImportCounter{Name: "full", Next: math.MaxInt64})
	backup := h.last
	counters(h, syscmd.ImportCounter{Name: "later", Next: 5})

	h.restoreAt(2_000, backup)
	h.mustReject(catalog.ErrTooLarge, catalog.AllocateIDs{Counter: "full", Count: 1})
	wantEqual(t, "next ID", h.firstID(catalog.AllocateIDs{Counter: "later", Count: 1}), h.last.Cluster().CounterFloor)
}
