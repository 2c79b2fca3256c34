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

// An import can give the same ID to different objects in two incarnations.
func TestRestore_KeepsPlacementOnlyOfSameObject(t *testing.T) {
	h, partition := replicated(t, 3, catalog.StorageSynced)
	h.must(plainTable("d.plain", 1))
	table := catalog.BucketRef{Table: h.table("d.plain").ID}
	changeTable := func(change func(*catalog.Table)) func(*Txn) {
		return func(tx *Txn) { editTable(tx, "d.plain", change) }
	}
	changePartition := func(change func(*catalog.Partition)) func(*Txn) {
		return func(tx *Txn) { editPartition(tx, "d.t", "p", change) }
	}

	for i, c := range []struct {
		ref    catalog.BucketRef
		change func(*Txn)
	}{
		{table, changeTable(func(t *catalog.Table) { t.CreateRevision++ })},
		{table, changeTable(func(t *catalog.Table) { t.Buckets++ })},
		{table, changeTable(func(t *catalog.Table) { t.PartitionKeys = []string{"a"} })},
		{table, func(tx *Txn) { tx.deleteTable(h.table("d.plain")) }},
		{partition, changePartition(func(p *catalog.Partition) { p.CreateRevision++ })},
		{partition, changePartition(func(p *catalog.Partition) { p.Buckets++ })},
		{partition, changePartition(func(p *catalog.Partition) { p.Table++ })},
		{partition, changePartition(func(p *catalog.Partition) { p.ID++ })},
	} {
		tx := h.last.Begin()
		c.change(tx)
		same := placementRestorer{snapshot: h.last, current: h.last}
		other := placementRestorer{snapshot: tx.Publish(), current: h.last}
		if !same.keepsPlacement(c.ref) || other.keepsPlacement(c.ref) {
			t.Errorf("case %d: the placement must be kept only for the unchanged object", i)
		}
	}
}

func TestRestore_TrustsOnlyLaterStateOfSameGroup(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	shared, _ := replicated(t, 3, catalog.StorageShared)
	earlier := h.last
	h.must(syscmd.ReportServer{Incarnation: h.incarnation(0), Warnings: []string{"disk"}})
	h.must(syscmd.ReportUnassigned{Incarnation: h.incarnation(0), Replicas: []catalog.BucketRef{{Table: 9}}})
	h.restoreInto(earlier)

	got := []bool{h.last.isSuccessorOf(earlier), earlier.isSuccessorOf(h.last), shared.last.isSuccessorOf(earlier)}
	wantEqual(t, "successors", got, []bool{true, false, false})
	wantEqual(t, "outdated reports", h.last.ServersWithWarnings()+h.last.ServersWithOrphans(), 0)

	// The cluster does not know who has used this directory.
	foreign := h.restarted(0)
	foreign.DirectoryID = "other"
	h.mustReject(catalog.ErrInvalidArgument, foreign, "belongs to another cluster")
}
