package state

import (
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func (h *history) reportDisks(level catalog.DiskLevel, servers ...catalog.ServerID) {
	h.t.Helper()
	for _, id := range servers {
		disk := catalog.Disk{Level: level, Dir: "/data"}
		h.must(syscmd.ReportServer{Server: id, Incarnation: h.incarnation(id), Disk: disk})
	}
}

func TestDisk_OnlyNewLevelCausesEvent(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	report := func(level catalog.DiskLevel, free int64) (hasEvent bool) {
		disk := catalog.Disk{Level: level, Dir: "/data", Size: 100, Free: free, Reserve: 10}
		_, event := h.try(syscmd.ReportServer{Incarnation: h.incarnation(0), Disk: disk})
		wantEqual(t, "disk", h.server(0).Disk, disk)
		return event != nil
	}

	wantEqual(t, "event for less space", report(catalog.DiskOK, 50), false)
	wantEqual(t, "event for a level", report(catalog.DiskFull, 9), true)
	wantEqual(t, "event within a level", report(catalog.DiskFull, 8), false)
}

func TestDisk_InvalidReports(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	for disk, code := range map[catalog.Disk]catalog.Code{
		{Level: catalog.DiskExhausted + 1}: catalog.ErrInvalidArgument,
		{Free: -1}:                         catalog.ErrInvalidArgument,
		{Dir: strings.Repeat("d", syscmd.MaxDirBytes+1)}: catalog.ErrTooLarge,
	} {
		h.mustReject(code, syscmd.ReportServer{Incarnation: h.incarnation(0), Disk: disk})

		registration := h.restarted(0)
		registration.Disk = disk
		h.mustReject(code, registration)
	}
}

// A new bucket takes as few full servers as it can, but is never rejected because of them.
func TestDisk_NewBucketsAvoidFullServers(t *testing.T) {
	const servers, replicas = 5, 3
	for full := range servers + 1 {
		h := newPlacedHistory(t, servers, "3", 10)
		h.reportDisks(catalog.DiskFull, ids(0, 1, 2, 3, 4)[:full]...)
		h.create("d.t", "p")

		for _, b := range h.partition("d.t", "p").Placement.Buckets() {
			onFull := 0
			for _, id := range b.Replicas {
				if int(id) < full {
					onFull++
				}
			}

			wantEqual(t, "replicas on full servers", onFull, max(0, replicas-(servers-full)))
			wantEqual(t, "size of the ISR", len(b.ISR), replicas)
			wantEqual(t, "has a full leader", int(b.Leader) < full, full == servers)
		}
	}
}

func TestDisk_NewBucketsPreferFullToOfflineServers(t *testing.T) {
	h := newPlacedHistory(t, 4, "3", 4)
	h.must(catalog.TagServer{IDs: ids(3), Tag: catalog.TemporaryOffline})
	h.reportDisks(catalog.DiskFull, 1, 2)
	h.create("d.t", "p")

	for _, b := range h.partition("d.t", "p").Placement.Buckets() {
		wantEqual(t, "ISR", slices.Sorted(slices.Values(b.ISR)), ids(0, 1, 2))
	}
}

func TestDisk_MovesAvoidFullServers(t *testing.T) {
	h := newPlacedHistory(t, 3, "3", 12)
	h.create("d.t", "p")
	h.servers(3)
	wantEqual(t, "has violations with an empty server", len(h.last.Violations()) > 0, true)

	h.reportDisks(catalog.DiskFull, 3)
	wantEqual(t, "violations with a full server", len(h.last.Violations()), 0)
	move := catalog.Move{Bucket: partitionRef(h, "p", 0), To: ids(0, 1, 3)}
	h.mustReject(catalog.ErrIneligibleReplica, catalog.Reassign{Moves: []catalog.Move{move}}, "has a full disk")

	h.reportDisks(catalog.DiskLow, 3)
	h.must(catalog.Reassign{Moves: []catalog.Move{move}})
	h.reportDisks(catalog.DiskExhausted, 3)
	if problem := h.last.MoveProblem(h.last.Rebalance().Moves[0]); !strings.Contains(problem, "out of disk space") {
		t.Errorf("MoveProblem() = %q, want the disk", problem)
	}
}

func TestDisk_PlanWithOnlyFullServers(t *testing.T) {
	h := newPlacedHistory(t, 4, "3", 12)
	h.create("d.t", "p")
	h.reportDisks(catalog.DiskFull, 0, 1, 2, 3)
	if plan, err := h.last.PlanRebalance(0); err != nil || len(plan.Moves) > 0 {
		t.Errorf("PlanRebalance() = %+v, %v; want no moves", plan, err)
	}
}

func TestDisk_SuccessorHasSpace(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.reportDisks(catalog.DiskFull, 0, 1)
	wantEqual(t, "response", h.stall(ref, syscmd.StallStorage), catalog.Done)

	b, _ := h.bucket(ref)
	wantEqual(t, "leader", b.Leader, 2)
}
