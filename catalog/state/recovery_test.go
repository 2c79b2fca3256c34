package state

import (
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// replicated returns a cluster whose servers have the given storage, and one bucket on servers 0, 1
// and 2.
func replicated(t *testing.T, servers int, storage catalog.Storage) (*history, catalog.BucketRef) {
	t.Helper()
	h := newClusterAt(t, 1_000)
	for id := range catalog.ServerID(servers) {
		c := h.restarted(id)
		c.Storage = storage
		h.must(c)
	}

	h.must(catalog.CreateDatabase{Name: "d"})
	c := ordersTable("d.t", 1)
	c.Properties = []catalog.Property{replication(3)}
	h.must(c)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0, 1, 2}}})
	return h, partitionRef(h, "p", 0)
}

// crashed returns the registration of a server that returns after an unclean shutdown.
func (h *history) crashed(id catalog.ServerID) syscmd.RegisterServer {
	c := h.restarted(id)
	c.Clean = false
	return c
}

// wiped returns the registration of a server that returns with an empty directory.
func (h *history) wiped(id catalog.ServerID) syscmd.RegisterServer {
	c := h.crashed(id)
	c.DirectoryID = "new" + utoa(uint64(h.rev))
	c.Previous = 0
	return c
}

// logOf returns a report of a log whose records are from epoch 0.
func (h *history) logOf(ref catalog.BucketRef, id catalog.ServerID, end catalog.LogOffset) syscmd.ReportLogs {
	s, _ := h.bucket(ref)
	return syscmd.ReportLogs{Server: id, Incarnation: h.incarnation(id), Logs: []syscmd.LogReport{
		{Bucket: ref, LeaderEpoch: s.LeaderEpoch, End: end},
	}}
}

func (h *history) report(ref catalog.BucketRef, id catalog.ServerID, end catalog.LogOffset) {
	h.t.Helper()
	if code := h.must(h.logOf(ref, id, end)).Buckets[0]; code != catalog.Done {
		h.t.Fatalf("the report of server %d was rejected with %v", id, code)
	}
}

func (h *history) wantLeader(ref catalog.BucketRef, leader catalog.ServerID) {
	h.t.Helper()
	if s, _ := h.bucket(ref); s.Leader != leader {
		h.t.Fatalf("leader = %d, want %d: %+v", s.Leader, leader, s)
	}
}

// wantWaiting checks that a bucket has no leader, and the given eligible and suspect replicas.
func (h *history) wantWaiting(ref catalog.BucketRef, eligible, suspect []catalog.ServerID) {
	h.t.Helper()
	h.wantLeader(ref, catalog.NoServer)
	s, _ := h.bucket(ref)
	if !slices.Equal(slices.Sorted(slices.Values(s.Eligible)), eligible) ||
		!slices.Equal(slices.Sorted(slices.Values(s.Suspect)), suspect) {
		h.t.Fatalf("eligible %v and suspect %v, want %v and %v", s.Eligible, s.Suspect, eligible, suspect)
	}
}

// restoreInto restores a backup into the cluster of h, and waits for the grace period.
func (h *history) restoreInto(backup *State) {
	h.t.Helper()
	number := max(h.last.Incarnation().Number, backup.Incarnation().Number) + 1
	h.restoreWith(CommitRestore{Incarnation: catalog.Incarnation{Number: number}, Grace: catalog.Some[catalog.Millis](0)},
		backup)
}

// elsewhere returns a new cluster into which a backup was restored.
func elsewhere(t *testing.T, backup *State) *history {
	t.Helper()
	h := newClusterAt(t, backup.Incarnation().Number+1_000)
	h.restoreInto(backup)
	return h
}

func TestEligible_LastReplicaLosesItsData(t *testing.T) {
	for name, back := range map[string]func(*history, catalog.ServerID) syscmd.RegisterServer{
		"new directory": (*history).wiped,
		"crash":         (*history).crashed,
		"old copy of the directory": func(h *history, id catalog.ServerID) syscmd.RegisterServer {
			c := h.restarted(id)
			c.Previous--
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			h, ref := replicated(t, 3, catalog.StorageSynced)
			h.must(RenewLeases{Leases: h.leases(2)})
			h.expire(0, 1, 2)
			h.wantWaiting(ref, ids(1, 2), nil)
			h.must(back(h, 2))
			h.must(h.restarted(0))
			h.wantLeader(ref, catalog.NoServer)
			h.must(h.restarted(1))
			h.wantLeader(ref, 1)
		})
	}
}

func TestEligible_EndsWhenRecordsCanBeCommitted(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.inSync(ref, 0, 1)
	h.inSync(ref, 0)
	h.inSync(ref, 0, 2)
	h.expire(2, 0)
	h.wantWaiting(ref, ids(0, 2), nil)
}

func TestAdjustISR_NamesIncarnations(t *testing.T) {
	for name, back := range map[string]func(*history, catalog.ServerID) syscmd.RegisterServer{
		"new directory": (*history).wiped, "crash": (*history).crashed, "clean restart": (*history).restarted,
	} {
		h, ref := replicated(t, 3, catalog.StorageSynced)
		h.inSync(ref, 0, 1)
		s, _ := h.bucket(ref)
		change := syscmd.ISRChange{Bucket: ref, BucketEpoch: s.BucketEpoch, ISR: ids(0, 1, 2)}
		caughtUp := h.leases(2)
		h.expire(2)
		h.must(back(h, 2))
		for _, change.Added = range [][]catalog.Lease{caughtUp, nil, h.leases(1)} {
			res := h.must(syscmd.AdjustISR{Server: 0, Incarnation: h.incarnation(0), Changes: []syscmd.ISRChange{change}})
			if res.Buckets[0] != catalog.ErrIneligibleReplica {
				t.Errorf("%s: adding server 2 as %v returned %v, want %v", name, change.Added, res.Buckets[0],
					catalog.ErrIneligibleReplica)
			}
		}
	}
}

func TestRecovery_SyncedServersNeedAQuorum(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.expire(0, 1, 2)
	h.must(h.crashed(1))
	h.report(ref, 1, 5)
	h.wantWaiting(ref, ids(2), ids(1))
	h.must(h.crashed(0))
	h.report(ref, 0, 7)
	h.wantLeader(ref, 0)
	h.inSync(ref, 0, 1)
}

func TestRecovery_QuorumIncludesASuspect(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.expire(0, 1, 2)
	h.must(h.crashed(2))
	h.expire(2)
	h.must(h.wiped(1))
	h.must(h.restarted(0))
	h.report(ref, 0, 3)
	h.report(ref, 1, 0)
	h.wantWaiting(ref, nil, ids(2))
}

func TestRecovery_UnsyncedServersWaitForAll(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageLocal)
	h.expire(0, 1, 2)
	for _, id := range ids(1, 2) {
		c := h.crashed(id)
		c.Storage = catalog.StorageSynced // the promise does not cover earlier writes
		h.must(c)
		h.report(ref, id, 5)
	}

	h.wantWaiting(ref, nil, ids(1, 2))
	if _, cause := h.last.BucketHealth(ref); !strings.Contains(cause, "servers [0] to start") {
		t.Errorf("cause = %q, want it to name server 0", cause)
	}

	h.must(h.crashed(1)) // its log may have changed
	h.must(h.restarted(0))
	h.report(ref, 0, 9)
	h.wantLeader(ref, catalog.NoServer)
	newer := h.logOf(ref, 1, 2)
	newer.Logs[0].LastEpoch = 1
	h.must(newer)
	h.wantLeader(ref, 1)
}

func TestReportLogs_Rejections(t *testing.T) {
	h, ref := replicated(t, 4, catalog.StorageLocal)
	if code := h.must(h.logOf(ref, 1, 1)).Buckets[0]; code != catalog.ErrFencedLeaderEpoch {
		t.Errorf("a report for a bucket with a leader returned %v", code)
	}

	h.expire(0, 1, 2)
	h.must(h.crashed(1))
	edited := func(edit func(*syscmd.LogReport)) syscmd.ReportLogs {
		c := h.logOf(ref, 1, 1)
		edit(&c.Logs[0])
		return c
	}

	for name, c := range map[string]struct {
		cmd  syscmd.ReportLogs
		want catalog.Code
	}{
		"not a replica":  {h.logOf(ref, 3, 1), catalog.ErrUnknownTableOrBucket},
		"unknown bucket": {edited(func(l *syscmd.LogReport) { l.Bucket.Bucket = 1 }), catalog.ErrUnknownTableOrBucket},
		"old epoch":      {edited(func(l *syscmd.LogReport) { l.LeaderEpoch-- }), catalog.ErrFencedLeaderEpoch},
		"future record":  {edited(func(l *syscmd.LogReport) { l.LastEpoch = 99 }), catalog.ErrInvalidCoordinator},
		"future assignment": {edited(func(l *syscmd.LogReport) {
			l.AssignmentEpoch = 99
			l.Replicas = ids(1)
		}), catalog.ErrInvalidCoordinator},
	} {
		if res := h.mustNotChange(c.cmd); res.Buckets[0] != c.want {
			t.Errorf("%s: code = %v, want %v", name, res.Buckets[0], c.want)
		}
	}

	h.mustReject(catalog.ErrInvalidArgument, edited(func(l *syscmd.LogReport) { l.End = -1 }), "end offset -1")
	h.mustReject(catalog.ErrInvalidArgument,
		edited(func(l *syscmd.LogReport) {
			l.AssignmentEpoch = 1
			l.Replicas = ids(1, 1)
		}), "[1 1]")

	old := h.logOf(ref, 1, 1)
	h.must(h.crashed(1))
	h.mustReject(catalog.ErrFenced, old)
}

func TestElectReplica(t *testing.T) {
	h, ref := replicated(t, 4, catalog.StorageSynced)
	elect := func(id catalog.ServerID, loss bool) catalog.ElectLeaders {
		return catalog.ElectLeaders{
			Reason:         catalog.ElectReplica,
			Buckets:        []catalog.BucketRef{ref},
			Server:         catalog.Some(id),
			AcceptDataLoss: loss,
		}
	}

	h.must(elect(2, false))
	h.wantBucket(ref, 2, 1, ids(0, 1, 2), ids(0, 1, 2))
	h.mustNotChange(elect(2, true))
	h.inSync(ref, 2, 1)
	h.mustReject(catalog.ErrIneligibleReplica, elect(0, true), "not in sync with server 2")
	h.mustReject(catalog.ErrIneligibleReplica, elect(3, true), "has no replica", "[0 1 2]")
	h.expire(1, 2)
	h.mustReject(catalog.ErrIneligibleReplica, elect(1, true), "down")
	if res := h.mustReject(catalog.ErrIneligibleReplica, elect(0, false), "may lack",
		"[1 2]"); res.Rejection.Reason != catalog.ReasonDataLoss {
		t.Errorf("reason = %q, want %q", res.Rejection.Reason, catalog.ReasonDataLoss)
	}

	h.mustReject(catalog.ErrInvalidArgument,
		catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref}, AcceptDataLoss: true})
	h.mustReject(
		catalog.ErrInvalidArgument,
		catalog.ElectLeaders{
			Reason:  catalog.ElectReplica,
			Buckets: []catalog.BucketRef{ref, ref},
			Server:  catalog.Some[catalog.ServerID](0),
		},
	)
	h.must(elect(0, true))
	h.wantBucket(ref, 0, 3, ids(0), ids(0, 1, 2))
	h.must(h.restarted(1))
	h.expire(0)
	h.wantWaiting(ref, ids(0), nil) // the log of server 0 now defines the bucket
}

func TestRestore_KeepsCurrentPlacement(t *testing.T) {
	h, ref := replicated(t, 6, catalog.StorageSynced)
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 1, 3)}}})
	h.inSync(ref, 0, 1, 3)
	backup := h.last // server 2 must delete its replica
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(2, 4, 5)}}})
	h.inSync(ref, 0, 2, 4, 5)
	h.inSync(ref, 2, 4)
	h.restoreInto(backup)
	if got := h.toDelete(ref); !slices.Equal(got, ids(0, 1, 3)) {
		t.Errorf("servers %v must delete their replicas, want [0 1 3]", got)
	}

	for _, id := range ids(0, 1, 3, 5) {
		h.must(h.restarted(id))
	}

	h.wantWaiting(ref, ids(2, 4), nil)
	h.must(h.restarted(4))
	h.wantLeader(ref, 4)
}

func TestRestore_DistrustsSnapshotISR(t *testing.T) {
	old, ref := replicated(t, 3, catalog.StorageSynced)
	old.inSync(ref, 0, 2)
	backup := old.last
	old.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	old.restoreInto(backup)
	for name, h := range map[string]*history{"dropped since": old, "new cluster": elsewhere(t, backup)} {
		for i, id := range ids(2, 0) {
			h.must(h.restarted(id))
			h.report(ref, id, catalog.LogOffset(i))
		}
		h.wantWaiting(ref, nil, ids(0, 1, 2))
		h.mustReject(catalog.ErrRebalanceFailure, catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 2)}}},
			"since the restore")
		h.must(h.restarted(1))
		h.report(ref, 1, 8)
		if h.partition("d.t", "p").Placement.Bucket(0).Leader != 1 {
			t.Errorf("%s: the replica with the longest log does not lead", name)
		}
	}
}

func TestRestore_FollowsLaterMoves(t *testing.T) {
	old, ref := replicated(t, 3, catalog.StorageSynced)
	h := elsewhere(t, old.last)
	h.must(h.restarted(0))
	moved := h.logOf(ref, 0, 0)
	moved.Logs[0].AssignmentEpoch = 4
	moved.Logs[0].Replicas = ids(3, 4, 5)
	h.must(moved)
	for _, id := range ids(3, 4) { // these servers joined the old cluster after the snapshot
		c := h.restarted(id)
		c.Storage = catalog.StorageSynced
		h.must(c)
		h.report(ref, id, 5)
	}

	h.wantWaiting(ref, nil, ids(3, 4, 5))
	h.must(h.restarted(5))
	h.report(ref, 5, 6)
	h.wantBucket(ref, 5, 10_002, ids(5), ids(3, 4, 5))
}

func TestRestore_TooManyLostDirectories(t *testing.T) {
	for name, before := range map[string]int{"both after the snapshot": 0, "one before the snapshot": 1} {
		t.Run(name, func(t *testing.T) {
			old, ref := replicated(t, 3, catalog.StorageSynced)
			old.expire(0, 1, 2)
			lost := ids(1, 2)
			for _, id := range lost[:before] {
				old.must(old.wiped(id))
			}

			h := elsewhere(t, old.last)
			for id := range catalog.ServerID(3) {
				if slices.Contains(lost[before:], id) {
					h.must(h.wiped(id))
				} else {
					h.must(h.restarted(id))
				}
				h.report(ref, id, 0)
			}

			if _, cause := h.last.BucketHealth(ref); !strings.Contains(cause, "only an operator") {
				t.Errorf("cause = %q, want it to call for an operator", cause)
			}
		})
	}
}

func TestSharedStorage_AnyLiveReplicaLeads(t *testing.T) {
	h, ref := replicated(t, 4, catalog.StorageShared)
	h.expire(3, 0, 1, 2)
	h.must(h.wiped(0))
	h.wantBucket(ref, 0, 4, ids(0), ids(0, 1, 2))
	h.create("d.t", "q") // one of three servers is enough
	h.wantHealth("with one server", UnhealthyBuckets{UnderReplicated: 2}, 3)
	h.must(h.crashed(3))
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(3, 0)}}})
	h.wantBucket(ref, 3, 5, ids(3, 0), ids(3, 0))

	h = elsewhere(t, h.last)
	h.must(h.crashed(0))
	h.wantLeader(ref, 0)
}

func TestRegisterServer_RejectsForeignStorage(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	for _, id := range ids(0, 7) {
		c := h.restarted(id)
		c.Storage = catalog.StorageShared
		h.mustReject(catalog.ErrInvalidArgument, c, "has shared storage", "have local storage")
	}
	for _, wall := range []uint64{500, 2_000} {
		newClusterAt(t, wall).mustReject(catalog.ErrInvalidArgument, h.restarted(0), "belongs to another cluster")
	}
}

func TestMinISR_Property(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.mustReject(catalog.ErrInvalidConfig,
		plainTable("d.a", 1, replication(3), catalog.Property{Key: catalog.PropMinISR, Value: "4"}), "4 exceeds", "factor 3")
	h.mustReject(catalog.ErrInvalidConfig,
		plainTable("d.a", 1, replication(3), catalog.Property{Key: catalog.PropMinISR, Value: "0"}), "1..128")
	h.must(plainTable("d.all", 1, replication(3), catalog.Property{Key: catalog.PropMinISR, Value: "3"}))
	h.expire(0)
	h.wantHealth("without one server", UnhealthyBuckets{UnderReplicated: 2, BelowMinISR: 1}, 1)
	h.expire(1)
	h.must(plainTable("d.one", 1, replication(3), catalog.Property{Key: catalog.PropMinISR, Value: "1"}))
}

func TestAbandon_UnblocksRecovery(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.expire(0, 1, 2)
	h.must(h.crashed(2))
	h.report(ref, 2, 5)
	h.must(catalog.UnregisterServer{ID: 0, Abandon: true})
	h.must(catalog.UnregisterServer{ID: 1, Abandon: true})
	h.finishFailover()
	if health, cause := h.last.BucketHealth(ref); health == catalog.BucketLeaderless {
		t.Errorf("the bucket has no leader: %s", cause)
	}
}

func TestAbandon_ServerThatJoinedAfterTheSnapshot(t *testing.T) {
	old, ref := replicated(t, 3, catalog.StorageSynced)
	h := elsewhere(t, old.last)
	for _, id := range ids(0, 1) {
		h.must(h.restarted(id))
		moved := h.logOf(ref, id, 5)
		moved.Logs[0].AssignmentEpoch = 4
		moved.Logs[0].Replicas = ids(0, 1, 3) // 3 joined after the snapshot
		h.must(moved)
	}
	if res, _ := h.try(catalog.UnregisterServer{ID: 3, Abandon: true}); res.Rejection.Code != catalog.Done {
		_, cause := h.last.BucketHealth(ref)
		t.Errorf("%s, but abandoning it returns %v", cause, res.Err())
	}
}

// One live replica is empty, and the other lacks only the last rows.
func TestAbandon_ComparesRemainingLogs(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.expire(0, 1, 2)
	h.must(h.wiped(1))
	h.must(h.restarted(0))
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(1, 0, 2)}}})
	h.must(catalog.UnregisterServer{ID: 2, Abandon: true})
	h.wantWaiting(ref, nil, ids(0, 1))
	h.report(ref, 1, 0)
	h.report(ref, 0, 5)
	h.wantLeader(ref, 0)
}

// The original replica is out of the ISR when the added ones have joined.
func TestMinISR_GrowsWithTheBucket(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(plainTable("d.one", 1, replication(1)))
	ref := catalog.BucketRef{Table: h.table("d.one").ID}
	_, from := h.bucket(ref)
	a := from[0]
	b := (from[0] + 1) % 3
	c := (from[0] + 2) % 3
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(a, b, c)}}})
	h.inSync(ref, a, b)
	h.must(h.restarted(a))
	h.inSync(ref, b, c)
	if id, due := h.last.RebalanceDue(0); due {
		h.must(StepRebalance{ID: id})
	}

	h.inSync(ref, a, b, c)
	if s, replicas := h.bucket(ref); s.MinISR != 2 {
		t.Errorf("MinISR = %d with replicas %v and rebalance status %d, want 2", s.MinISR, replicas, h.last.rebalance.Status)
	}
}

func TestMinISR_IsNotRaisedByRollback(t *testing.T) {
	h, ref := replicated(t, 5, catalog.StorageSynced)
	h.expire(1, 2)
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 3, 4)}}})
	h.inSync(ref, 0, 3) // writes resume
	h.must(catalog.CancelRebalance{})
	if s, replicas := h.bucket(ref); len(s.ISR) < int(s.MinISR) {
		t.Errorf("ISR %v of replicas %v is below the new minimum of %d", s.ISR, replicas, s.MinISR)
	}
}

func TestRestore_DoesNotReviveAbandonedServer(t *testing.T) {
	for _, restore := range []bool{false, true} {
		h, ref := replicated(t, 3, catalog.StorageLocal)
		backup := h.last
		h.expire(0)
		h.must(catalog.UnregisterServer{ID: 0, Abandon: true})
		h.expire(1, 2)
		if restore {
			h.restoreInto(backup)
		}

		for _, id := range ids(1, 2) {
			h.must(h.crashed(id))
			h.report(ref, id, 5)
		}

		if health, cause := h.last.BucketHealth(ref); health == catalog.BucketLeaderless {
			t.Errorf("restore %v: the bucket has no leader: %s", restore, cause)
		}
	}
}

// The wrong snapshot is restored, and then the right one. Both disks of the ISR are lost in between.
func TestRestore_NoticesDisksLostSinceTheSnapshot(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	early := h.last
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q"), Assignment: [][]catalog.ServerID{{0, 1, 2}}})
	ref := partitionRef(h, "q", 0)
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.inSync(ref, 0, 1) // rows are acknowledged without server 2
	late := h.last
	h.restoreInto(early)
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.must(h.wiped(0))
	h.must(h.wiped(1))
	h.restoreInto(late)
	for id, end := range []catalog.LogOffset{0, 0, 3} {
		h.must(h.restarted(catalog.ServerID(id)))
		h.report(ref, catalog.ServerID(id), end)
	}
	h.wantLeader(ref, catalog.NoServer)
}

// The restored placements are computed when the restore starts, so they must not change until it
// is committed.
func TestRestore_PausesPlacementChanges(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	backup := h.last
	h.must(h.restarted(2))
	lease := catalog.Lease{ID: 2, Incarnation: h.incarnation(2)}
	client := catalog.ClientID(h.firstID(syscmd.RegisterClient{}))
	commit := h.sendRestore(CommitRestore{Incarnation: catalog.Incarnation{Number: h.last.Incarnation().Number + 1}},
		backup)
	table, _ := h.last.TableByID(ref.Table)
	for _, cmd := range []catalog.Command{
		h.wiped(1), h.logOf(ref, 1, 5),
		catalog.DropTable{Table: table.Path},
		catalog.AllocateIDs{Counter: "c", Count: 1},
		catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: []catalog.ServerID{1}}}},
	} {
		tx := h.last.Begin()
		res, event := tx.Apply(h.rev+1, Envelope{Client: client, Sequence: 1}, cmd)
		c, _ := tx.View().Client(client)
		if _, stored := c.Result(1); res.Rejection.Code != catalog.ErrBusy || event != nil || stored {
			t.Errorf("%s: %v, event %v, stored %v; want BUSY, which can be retried", cmd.Kind(), res.Err(), event, stored)
		}
	}

	h.must(catalog.PutKV{Key: "k"})
	renewed := h.must(RenewLeases{Leases: []catalog.Lease{lease}}).Revision
	h.commitRestore(commit)
	if v, _ := h.last.Server(2); v.RenewRevision != renewed {
		t.Errorf("renewal revision = %d, want %d: the server may have written data since then", v.RenewRevision, renewed)
	}
}

func TestAdjustISR_RejectsInvalidLists(t *testing.T) {
	h, ref := replicated(t, 4, catalog.StorageSynced)
	for _, c := range []struct {
		change syscmd.ISRChange
		want   catalog.Code
	}{
		{syscmd.ISRChange{ISR: ids(0, 1, 1)}, catalog.ErrIneligibleReplica},
		{syscmd.ISRChange{ISR: ids(0), Added: h.leases(0, 1)}, catalog.ErrIneligibleReplica},
	} {
		c.change.Bucket = ref
		res := h.mustNotChange(syscmd.AdjustISR{Incarnation: h.incarnation(0), Changes: []syscmd.ISRChange{c.change}})
		wantEqual(t, "response", res.Buckets[0], c.want)
	}
}

func TestReportLogs_AcceptsOnlyCurrentEpochOfLiveServer(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.expire(0, 1, 2)
	h.must(h.crashed(1))
	response := func(change func(*syscmd.LogReport)) catalog.Code {
		cmd := h.logOf(ref, 1, 5)
		change(&cmd.Logs[0])
		return h.outcomeOf(cmd).Buckets[0]
	}

	wantEqual(t, "later epoch", response(func(l *syscmd.LogReport) { l.LeaderEpoch++ }), catalog.ErrInvalidCoordinator)
	wantEqual(t, "current epoch", response(func(l *syscmd.LogReport) { l.LastEpoch = l.LeaderEpoch }), catalog.Done)
	h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](1)})
	wantEqual(t, "draining server", response(func(*syscmd.LogReport) {}), catalog.ErrIneligibleReplica)
}

// Server 2 has fallen behind, so it cannot show that the directory of server 1 is an old copy.
func TestRecovery_DegradedBucketNeedsOtherHoldersAsWitnesses(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.inSync(ref, 0, 1)
	h.expire(2, 0, 1)
	for id := range catalog.ServerID(3) {
		h.must(h.crashed(id))
	}

	h.report(ref, 1, 5)
	h.report(ref, 2, 1)
	h.wantLeader(ref, catalog.NoServer)
	h.report(ref, 0, 9)
	h.wantLeader(ref, 0)
}
