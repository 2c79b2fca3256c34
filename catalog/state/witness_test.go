package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/internal/syscmd"
)

// ack acknowledges the current revision for a server, and returns that revision.
func (h *history) ack(id catalog.ServerID) catalog.Revision {
	h.t.Helper()
	seen := h.rev
	res, event := h.try(syscmd.AckFeed{Server: id, Incarnation: h.incarnation(id), Seen: seen})
	if !res.Changed || event != nil {
		h.t.Fatalf("AckFeed: error = %v, event = %v, want a change without an event", res.Err(), event)
	}
	return seen
}

func (h *history) rollback(id catalog.ServerID, seen catalog.Revision) syscmd.ReportRollback {
	return syscmd.ReportRollback{Server: id, ClusterID: h.last.Cluster().ID, Seen: seen}
}

func (h *history) wantRolledBack(cmd catalog.Command, texts ...string) {
	h.t.Helper()
	res := h.mustReject(catalog.ErrInvalidCoordinator, cmd, append(texts, "stave recover")...)
	wantEqual(h.t, "reason", res.Rejection.Reason, catalog.ReasonRolledBack)
}

func TestWitness_StoredRevisionMustHaveBeenAcknowledged(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	seen := h.ack(0)
	h.ack(1) // neither other servers nor the cluster's progress count

	lease := h.incarnation(0)
	h.mustNotChange(syscmd.AckFeed{Incarnation: lease, Previous: seen, Seen: seen - 1})
	h.mustReject(catalog.ErrInvalidArgument, syscmd.AckFeed{Incarnation: lease, Seen: h.rev + 2}, "acknowledges revision")
	h.wantRolledBack(syscmd.AckFeed{Incarnation: lease, Previous: seen + 1, Seen: h.rev})
	h.wantRolledBack(syscmd.AckFeed{Incarnation: lease + 1000, Previous: seen + 1})
	h.wantRolledBack(syscmd.AckFeed{Server: 9, Previous: 1}, "tablet server 9 has seen revision 1,")

	restart := h.restarted(0)
	restart.ClusterID = "other"
	restart.Seen = seen + 1
	h.mustReject(catalog.ErrInvalidArgument, restart, "belongs to cluster")

	restart.ClusterID = h.last.Cluster().ID
	restart.Previous = lease + 1000
	h.wantRolledBack(restart)

	restart.Seen = seen
	h.must(restart)
	wantEqual(t, "seen after a restart", h.server(0).Seen, seen)

	h.expire(0)
	h.must(h.wiped(0))
	wantEqual(t, "seen with another directory", h.server(0).Seen, seen)
}

func TestWitness_FloorStandsInForDeletedRecord(t *testing.T) {
	h, _ := replicated(t, 5, catalog.StorageSynced)
	h.ack(4)
	seen := h.ack(3)
	h.must(catalog.UnregisterServer{ID: 3})
	h.must(catalog.UnregisterServer{ID: 4})
	wantEqual(t, "floor", h.last.Cluster().SeenFloor, seen)

	back := h.restarted(3)
	back.Seen = seen + 1
	h.wantRolledBack(back)
	back.Seen = seen
	h.must(back)
	wantEqual(t, "seen of the new record", h.server(3).Seen, seen)
}

func TestRollback_KeepsHighestEvidence(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	seen := h.ack(0)
	h.mustNotChange(h.rollback(0, seen))
	h.mustNotChange(syscmd.ReportRollback{ClusterID: "other", Seen: seen + 1})
	h.mustReject(catalog.ErrInvalidArgument, h.rollback(0, 1<<53), "want at most")
	h.mustReject(catalog.ErrInvalidArgument, h.rollback(-1, 1), "negative")

	_, event := h.try(h.rollback(0, seen+1))
	wantEqual(t, "changed row", event.Changes[0].Kind(), catalog.ObjectCluster)
	h.must(h.rollback(9, seen+5))
	h.mustNotChange(h.rollback(1, seen+4))
	wantEqual(t, "rollback", h.last.Cluster().Rollback, catalog.RollbackEvidence{Server: 9, Seen: seen + 5})
}

func TestRollback_StopsTablesButNotKeys(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(h.rollback(2, 77))
	for _, cmd := range []catalog.Command{
		catalog.CreateDatabase{Name: "e"},
		catalog.DropTable{Table: "d.t"},
		catalog.AllocateIDs{Count: 1},
		syscmd.AckFeed{Incarnation: h.incarnation(0)},
		h.restarted(0),
		ExpireServers{},
	} {
		h.wantRolledBack(cmd, "tablet server 2 has seen revision 77,")
	}

	h.must(h.lockFor(catalog.ClientTTL))
	h.mustNotChange(RenewLeases{Leases: h.leases(0)})
	wantEqual(t, "renewal", asError(h.last.RenewalError(h.leases(0)[0], h.rev)).Code, catalog.ErrSessionExpired)
	wantEqual(t, "servers to expire", len(h.last.ExpiredServers(syscmd.MaxServerTTL, 10)), 0)
}

func TestRollback_RestoreSkipsLostStateAndRecoversFromLogs(t *testing.T) {
	cases := map[string]func(h *history, earlier *State){
		"own snapshot":     func(h *history, _ *State) { h.restoreInto(reload(h.t, h.last)) },
		"earlier snapshot": func(h *history, earlier *State) { h.restoreInto(earlier) },
		"own snapshot again": func(h *history, _ *State) {
			saved := h.last
			h.restoreInto(saved)
			h.restoreInto(saved)
		},
	}
	for name, restore := range cases {
		for _, seen := range []catalog.Revision{5_000_000_999, maxLostRevisions} {
			t.Run(name, func(t *testing.T) {
				h, ref := replicated(t, 3, catalog.StorageSynced)
				earlier := h.last
				h.register(catalog.StorageSynced, 3)
				h.must(h.rollback(0, seen))
				restore(h, earlier)

				cl := h.last.Cluster()
				wantEqual(t, "rollback", cl.Rollback, catalog.RollbackEvidence{})
				wantEqual(t, "revision skips the lost state", h.rev >= seen+RestoreGap, true)
				wantEqual(t, "table IDs skip the lost state", uint64(cl.NextTable) > uint64(seen), true)
				wantEqual(t, "floor skips the lost state", cl.SeenFloor >= seen+RestoreGap, true)
				wantEqual(t, "seen", h.server(3).Seen, cl.SeenFloor)

				s, _ := h.bucket(ref)
				wantEqual(t, "recovery", s.Recovery, catalog.RecoverRestored)
				wantEqual(t, "epochs skip the lost state", s.LeaderEpoch >= epochGap+5_000, true)

				back := h.restarted(0)
				back.Seen = seen
				h.must(back)
			})
		}
	}
}

func TestRollback_NewerBackupKeepsItsServers(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	later, _ := replicated(t, 4, catalog.StorageSynced)
	h.must(h.rollback(0, later.ack(0)))
	h.restoreInto(later.last)
	wantEqual(t, "directory", h.server(3).DirectoryID, later.server(3).DirectoryID)
}

// The nodes are reverted, and the newest backup is restored before any tablet server has started.
func TestRollback_NewerBackupIsWitness(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	later, _ := replicated(t, 3, catalog.StorageSynced)
	later.expire(0)
	later.register(catalog.StorageSynced, 3)
	seen := later.ack(1)
	h.restoreInto(later.last)

	s, _ := h.bucket(ref)
	wantEqual(t, "server 0, which left the ISR, is complete", election.IsComplete(&s, 0), false)
	wantEqual(t, "directory", h.server(3).DirectoryID, later.server(3).DirectoryID)
	wantEqual(t, "server 1 proves a rollback", h.last.checkSeen(1, seen) != nil, false)
}

func TestRollback_RestoreSkipsLostRestores(t *testing.T) {
	cases := map[string]func(lost *history, backup *State){
		"of the latest state": func(lost *history, _ *State) { lost.restoreInto(lost.last) },
		"of one backup":       func(lost *history, backup *State) { lost.restoreInto(backup) },
	}
	for name, restore := range cases {
		t.Run(name, func(t *testing.T) {
			h, _ := replicated(t, 3, catalog.StorageSynced)
			lost, _ := replicated(t, 3, catalog.StorageSynced)
			backup := lost.last
			for range 5 {
				restore(lost, backup)
			}

			h.must(h.rollback(0, lost.rev))
			h.restoreInto(h.last)

			was := lost.last.Cluster()
			now := h.last.Cluster()
			wantEqual(t, "epochs skip the lost state", now.EpochFloor >= was.EpochFloor+epochGap, true)
			wantEqual(t, "counters skip the lost state", now.CounterFloor >= was.CounterFloor+counterGap, true)
		})
	}
}

func TestRollback_WrongReportLeavesRoomForOthers(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	result, _ := h.try(h.rollback(999, 1<<53))
	wantEqual(t, "code", asError(result.Err()).Code, catalog.ErrInvalidArgument)

	h.must(h.rollback(999, maxLostRevisions))
	h.restoreInto(h.last)
	h.must(h.rollback(0, h.rev+5))
	wantEqual(t, "rolled back", h.last.IsRolledBack(), true)
}

// The earlier restores have raised the epochs beyond the allowance of the backup.
func TestRestore_SkipsEpochsOfDroppedTable(t *testing.T) {
	const hour = 3_600_000
	h, ref := replicated(t, 3, catalog.StorageSynced)
	backup := h.last
	h.restoreAt(hour, backup)
	h.restoreAt(2*hour, h.last)
	before, _ := h.bucket(ref)

	h.must(catalog.DropTable{Table: "d.t"})
	h.restoreAt(3*hour, backup)

	after, _ := h.bucket(ref)
	wantEqual(t, "epochs skip those of the dropped log", after.LeaderEpoch >= before.LeaderEpoch+epochGap, true)
}

func TestWitness_RestoreKeepsEvidenceOnlyOfSuccessor(t *testing.T) {
	h, _ := replicated(t, 4, catalog.StorageSynced)
	backup := h.last
	floor := h.ack(3)
	h.must(catalog.UnregisterServer{ID: 3})
	seen := h.ack(0)

	h.restoreAt(2_000, backup)
	wantEqual(t, "seen", h.server(0).Seen, seen)
	wantEqual(t, "floor", h.last.Cluster().SeenFloor, floor)

	back := h.restarted(0)
	back.Seen = seen + 1
	h.wantRolledBack(back) // even in the grace period

	other := elsewhere(t, backup)
	wantEqual(t, "seen in another group", other.server(0).Seen, other.rev)
	wantEqual(t, "floor in another group", other.last.Cluster().SeenFloor, other.rev)
}
