package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// resharding is a history with three servers that can copy, and a source of two buckets. That is the table d.t, or its
// partition p.
type resharding struct {
	*history
	spec   catalog.PartitionSpec
	source catalog.ObjectRef
}

func newResharding(t *testing.T, isPartitioned bool, factor int) *resharding {
	h := &resharding{history: newHistory(t)}
	h.must(NewTerm{Term: 1})
	for id := range catalog.ServerID(3) {
		h.must(copying(h.restarted(id)))
	}

	table := ordersTable("d.t", 2)
	table.Properties = []catalog.Property{replication(factor), {Key: catalog.PropLakeFormat, Value: "paimon"}}
	if !isPartitioned {
		table.PartitionKeys = nil
	}
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(table)
	if isPartitioned {
		h.create("d.t", "p", "q")
		h.spec = dt("p")[0]
	}

	h.source = h.named().ref()
	return h
}

func copying(c syscmd.RegisterServer) syscmd.RegisterServer {
	c.Copies = true
	return c
}

func setLakeEnabled(value string) catalog.AlterTable {
	return setProperties(catalog.Property{Key: catalog.PropLakeEnabled, Value: value})
}

// forEachSource runs a test for a table and for a partition.
func forEachSource(t *testing.T, factor int, test func(t *testing.T, h *resharding)) {
	t.Run("table", func(t *testing.T) { test(t, newResharding(t, false, factor)) })
	t.Run("partition", func(t *testing.T) { test(t, newResharding(t, true, factor)) })
}

// forEachPhase runs a test in each phase of a reshard to 5 buckets.
func forEachPhase(t *testing.T, test func(t *testing.T, h *resharding)) {
	for phase := range catalog.ReshardSwitching + 1 {
		t.Run(phase.String(), func(t *testing.T) {
			forEachSource(t, 3, func(t *testing.T, h *resharding) {
				h.must(h.to(5))
				switch phase {
				case catalog.ReshardWaiting:
					h.failCopy()
				case catalog.ReshardSwitching:
					h.reportAll(catalog.CopyCaughtUp)
				case catalog.ReshardCopying:
				}

				wantEqual(t, "phase", h.reshard().Phase(), phase)
				test(t, h)
			})
		})
	}
}

// named returns the table or partition that has the source's name now.
func (h *resharding) named() bucketOwner {
	if h.spec == nil {
		return bucketOwner{table: h.table("d.t")}
	}
	return bucketOwner{table: h.table("d.t"), partition: h.partition("d.t", "p")}
}

func (h *resharding) reshard() *catalog.Reshard { return h.named().reshard() }

func (h *resharding) to(buckets int32) catalog.ReshardTable {
	return catalog.ReshardTable{Table: "d.t", Partition: h.spec, Buckets: buckets}
}

func (h *resharding) cancellation() catalog.ReshardTable {
	return catalog.ReshardTable{Table: "d.t", Partition: h.spec, Cancel: true}
}

func (h *resharding) copyReport(bucket int, stage catalog.CopyStage) syscmd.ReportCopies {
	ref := h.named().ref().Bucket(catalog.BucketID(bucket))
	b, _ := h.bucket(ref)
	r := h.reshard()
	return syscmd.ReportCopies{Server: b.Leader, Incarnation: h.incarnation(b.Leader), Buckets: []syscmd.CopyReport{{
		Bucket: ref, LeaderEpoch: b.LeaderEpoch, Successor: r.Successor.V, Seal: r.Seal, Stage: stage, Copied: 7, End: 7,
		Part: catalog.CopyLog,
	}}}
}

func (h *resharding) reportAll(stage catalog.CopyStage) {
	h.t.Helper()
	for bucket := range h.reshard().Copies {
		wantEqual(h.t, "report", h.must(h.copyReport(bucket, stage)).Buckets, []catalog.Code{catalog.Done})
	}
}

func (h *resharding) failCopy() {
	report := h.copyReport(0, catalog.CopyBehind)
	report.Buckets[0].Restart = catalog.RestartLogTrimmed
	h.must(report)
}

// step checks that a step is due, and performs it.
func (h *resharding) step() {
	h.t.Helper()
	cmd, isDue := h.last.DueReshard(ClocksAfter(h.last.Cluster().Clocks, h.env))
	if !isDue || !h.must(cmd).Changed {
		h.t.Fatalf("due = %v, want a step that changes the state", isDue)
	}
}

func (h *resharding) wantNoStep() {
	h.t.Helper()
	if cmd, isDue := h.last.DueReshard(ClocksAfter(h.last.Cluster().Clocks, h.env)); isDue {
		h.t.Fatalf("%+v is due, want no step", cmd)
	}
	wantEqual(h.t, "changed", h.must(StepReshard{Source: h.source}).Changed, false)
}

// finish takes the reshard from any phase to its commit.
func (h *resharding) finish() {
	h.t.Helper()
	buckets := h.reshard().Buckets
	if h.reshard().Phase() == catalog.ReshardWaiting {
		h.sleep(restartDelay)
		h.step()
	}
	if h.reshard().Phase() == catalog.ReshardCopying {
		h.reportAll(catalog.CopyCaughtUp)
	}
	h.reportAll(catalog.CopyFinished)
	wantEqual(h.t, "count after the commit", h.named().count(), buckets)
}

// wantNoReshard checks that no source or successor is left.
func (h *resharding) wantNoReshard() {
	h.t.Helper()
	wantEqual(h.t, "sources", tree.Len(&h.last.reshards), 0)
	wantEqual(h.t, "successors", len(slices.Collect(h.last.pendingSuccessors())), 0)
	h.wantNoStep()
}

func (h *resharding) dropRecord(ref catalog.ObjectRef) *catalog.DroppedObject {
	for row := range h.last.Rows() {
		if d, ok := row.(*catalog.DroppedObject); ok && !d.Bucket.Set && droppedBucket(d).Object() == ref {
			return d
		}
	}
	return nil
}

func TestReshard_Rejections(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.mustReject(catalog.ErrTableNotExist, catalog.ReshardTable{Table: "d.none", Buckets: 5})
		otherID := h.to(5)
		otherID.TableID = catalog.Some[catalog.TableID](99)
		h.mustReject(catalog.ErrTableNotExist, otherID)
		h.mustReject(catalog.ErrInvalidAlterTable, h.to(0), "at least 1")
		h.mustReject(catalog.ErrBucketMaxNum, h.to(4097), "4096")
		withCount := h.cancellation()
		withCount.Buckets = 5
		h.mustReject(catalog.ErrInvalidArgument, withCount)
		h.mustNotChange(h.to(2))
		h.mustNotChange(h.cancellation())

		h.must(catalog.SetLimits{Limits: catalog.Limits{Replicas: 14}})
		h.mustReject(catalog.ErrTooLarge, h.to(5))

		h.servers(7)
		h.mustReject(catalog.ErrInvalidAlterTable, h.to(3), "tablet server 7 cannot copy")
		h.must(catalog.UnregisterServer{ID: 7})

		h.must(setLakeEnabled("true"))
		h.mustReject(catalog.ErrInvalidAlterTable, h.to(3), "tiered to a lake")
		h.must(catalog.CommitLakeSnapshot{Table: "d.t", ID: 1})
		h.must(setLakeEnabled("false"))
		h.mustReject(catalog.ErrInvalidAlterTable, h.to(3), "tiered to a lake")
	})

	h := newResharding(t, true, 1)
	h.must(plainTable("d.plain", 1))
	h.mustReject(catalog.ErrTableNotPartitioned, catalog.ReshardTable{Table: "d.plain", Partition: h.spec, Buckets: 5})
	h.mustReject(catalog.ErrPartitionSpecInvalid, catalog.ReshardTable{Table: "d.t", Buckets: 5}, "name the partition")
	h.mustReject(catalog.ErrPartitionNotExists, catalog.ReshardTable{Table: "d.t", Partition: dt("x")[0], Buckets: 5})

	unplaced := newHistory(t)
	unplaced.must(catalog.CreateDatabase{Name: "d"})
	unplaced.must(plainTable("d.t", 1))
	unplaced.mustReject(catalog.ErrInvalidAlterTable, catalog.ReshardTable{Table: "d.t", Buckets: 5}, "no replicas")
	unplaced.register(catalog.StorageShared, 1)
	unplaced.finishJobs()
	unplaced.mustReject(catalog.ErrInvalidAlterTable, catalog.ReshardTable{Table: "d.t", Buckets: 5}, "shared storage")
}

func TestReportCopies_Rejections(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.must(h.to(5))
		edited := func(edit func(*syscmd.CopyReport)) syscmd.ReportCopies {
			c := h.copyReport(0, catalog.CopyCaughtUp)
			edit(&c.Buckets[0])
			return c
		}

		for text, edit := range map[string]func(*syscmd.CopyReport){
			"has stage 0":         func(r *syscmd.CopyReport) { r.Stage = catalog.CopyPending },
			"has stage 4":         func(r *syscmd.CopyReport) { r.Stage = catalog.CopyFinished + 1 },
			"at offset -1":        func(r *syscmd.CopyReport) { r.Copied = -1 },
			"at offset 8":         func(r *syscmd.CopyReport) { r.Copied = 8 },
			"has part 4":          func(r *syscmd.CopyReport) { r.Part = catalog.CopyLog + 1 },
			"restart cause 4":     func(r *syscmd.CopyReport) { r.Restart = catalog.RestartLogTrimmed + 1 },
			"has -1 rows":         func(r *syscmd.CopyReport) { r.StateRows = -1 },
			"cursor of 257 bytes": func(r *syscmd.CopyReport) { r.Cursor = make([]byte, syscmd.MaxCursorBytes+1) },
			"with seal 0":         func(r *syscmd.CopyReport) { r.Stage = catalog.CopyFinished },
			"want the end 8": func(r *syscmd.CopyReport) {
				r.Stage = catalog.CopyFinished
				r.Seal = 1
				r.End = 8
			},
		} {
			h.mustReject(catalog.ErrInvalidArgument, edited(edit), text)
		}

		tooLong := strings.Repeat("x", syscmd.MaxObstacleBytes+1)
		h.mustReject(catalog.ErrTooLarge, edited(func(r *syscmd.CopyReport) { r.Obstacle = tooLong }), "obstacle")
		fenced := h.copyReport(0, catalog.CopyCaughtUp)
		fenced.Incarnation++
		h.mustReject(catalog.ErrFenced, fenced)

		follower := h.copyReport(0, catalog.CopyCaughtUp)
		follower.Server = (follower.Server + 1) % 3
		follower.Incarnation = h.incarnation(follower.Server)
		for want, commands := range map[catalog.Code][]syscmd.ReportCopies{
			catalog.ErrFencedLeaderEpoch:    {follower, edited(func(r *syscmd.CopyReport) { r.LeaderEpoch++ })},
			catalog.ErrUnknownTableOrBucket: {edited(func(r *syscmd.CopyReport) { r.Bucket.Bucket = 2 })},
			catalog.ErrInvalidUpdateVersion: {
				edited(func(r *syscmd.CopyReport) { r.Seal++ }), edited(func(r *syscmd.CopyReport) { r.Successor.Table++ }),
			},
		} {
			for _, c := range commands {
				wantEqual(t, "code", h.mustNotChange(c).Buckets, []catalog.Code{want})
			}
		}
	})
}

func TestReshard_Commit(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		snapshot := func(ref catalog.ObjectRef) catalog.Code {
			b, _ := h.bucket(ref.Bucket(0))
			return h.must(catalog.CommitSnapshots{
				Server: b.Leader, Incarnation: h.incarnation(b.Leader),
				Snapshots: []catalog.SnapshotCommit{
					{Bucket: ref.Bucket(0), LeaderEpoch: b.LeaderEpoch, Snapshot: catalog.BucketSnapshot{ID: 1}},
				},
			}).Buckets[0]
		}

		h.must(h.to(5))
		successor := h.reshard().Successor.V
		wantEqual(t, "snapshot of the source", snapshot(h.source), catalog.Done)
		wantEqual(t, "snapshot of the pending successor", snapshot(successor), catalog.ErrLeaderNotAvailable)
		h.must(catalog.AlterTable{Table: "d.t", AddColumns: []catalog.NewColumn{columnNamed("added")}})
		h.must(catalog.AlterTable{Table: "d.t", Comment: catalog.Some("altered"), Set: []catalog.Property{minISRProperty(3)}})

		handover := catalog.Handover{
			Source: h.source, Ends: []catalog.LogPosition{{Offset: 7}, {Offset: 7}}, Starts: make([]catalog.LogOffset, 5),
		}
		for _, b := range bucketsOf(h.named().placement()) {
			handover.Servers = append(handover.Servers, b.ISR)
		}

		h.reportAll(catalog.CopyCaughtUp)
		h.must(h.copyReport(0, catalog.CopyFinished))
		wantEqual(t, "owner of the name before the last report", h.named().ref(), h.source)
		wantEqual(t, "epoch before the last report", h.table("d.t").Epoch, 0)
		h.must(h.copyReport(1, catalog.CopyFinished))

		table := h.table("d.t")
		wantEqual(t, "owner of the name", h.named().ref(), successor)
		wantEqual(t, "count", h.named().count(), 5)
		wantEqual(t, "origin", h.named().origin(), &catalog.Origin{
			Source:        h.source,
			Buckets:       2,
			Revision:      h.rev,
			FirstRevision: h.dropRecord(h.source).Replacement.SourceCreation.Revision,
			Handovers:     []catalog.Handover{handover},
		})
		wantEqual(t, "epoch", table.Epoch, 1)
		wantEqual(t, "legacy count", table.LegacyCount, catalog.Some[int32](2))
		wantEqual(t, "comment and columns", fmt.Sprint(table.Comment, len(table.Schema().Columns)), "altered3")
		if h.spec != nil {
			wantEqual(t, "counts", h.counts("d.t"), map[string]int32{"p": 5, "q": 2})
			wantEqual(t, "count of the table", table.Buckets, 2)
		}

		h.finishFailover()
		for _, b := range bucketsOf(h.named().placement()) {
			wantEqual(t, "minimum ISR", b.MinISR, 3)
		}
		for _, ref := range []catalog.ObjectRef{h.source, successor} {
			_, hasSnapshots := h.last.RemoteStorage(ref.Table, ref.Partition)
			wantEqual(t, "snapshots of "+ref.String(), hasSnapshots, false)
		}
		wantEqual(t, "snapshot of the successor", snapshot(successor), catalog.Done)
		h.wantNoReshard()

		h.must(h.to(1))
		h.finish()
		wantEqual(t, "second source", h.named().origin().Source, successor)
		wantEqual(t, "second epoch", h.table("d.t").Epoch, 2)
	})
}

// A follower that has missed the commit must not acknowledge rows. Otherwise, only the leader's disk would record that
// the source is outdated.
// Each row names who asked for the change, not who sent the command that completed it.
func TestReshard_RecordsActors(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.env.Actor = "ann"
		h.must(h.to(5))
		h.env.Actor = ""
		h.finish()

		history := h.table("d.t").History
		wantEqual(t, "actor of the new layout", history[len(history)-1].Actor, "ann")
		wantEqual(t, "actor of the source's removal", h.dropRecord(h.source).Actor, "ann")

		h.env.Account = "10.0.0.7" // a client without a certificate
		h.must(catalog.DropTable{Table: "d.t"})
		h.env.Account = ""
		for w := range h.last.WaitingObjects(Selection{Table: "d.t"}) {
			if w.Cause == WaitingDropped {
				wantEqual(t, "actor of the drop", w.Actor, "10.0.0.7")
				return
			}
		}
		t.Error("the dropped table is not listed")
	})
}

func TestReshard_CommitFencesFollowers(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.must(h.to(5))
		before := bucketsOf(h.last.Placement(h.reshard().Successor.V))
		h.finish()

		for i, b := range bucketsOf(h.named().placement()) {
			wantEqual(t, "leader", b.Leader, before[i].Leader)
			wantEqual(t, "ISR", b.ISR, before[i].ISR)
			wantEqual(t, "leader epoch", b.LeaderEpoch, before[i].LeaderEpoch+1)
		}
	})
}

func TestReshard_KeepsFilesForGracePeriod(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.must(h.to(5))
		h.finish()
		end := h.env.Wall + catalog.Millis(defaultGracePeriod.Milliseconds())
		wantEqual(t, "end of the grace period", h.last.KeepUntil(h.dropRecord(h.source)), end)
		h.mustNotChange(syscmd.ReportUnassigned{
			Server: 0, Incarnation: h.incarnation(0), Replicas: []catalog.BucketRef{h.source.Bucket(0)},
		})

		h.sleep(end - h.env.Wall - 1)
		wantEqual(t, "released too early", h.releaseDue(), 0)
		h.finishJobs()
		h.sleep(1)
		due := reload(t, h.last).DueReleases(ClocksAfter(h.last.Cluster().Clocks, h.env))
		wantEqual(t, "due in a loaded snapshot", len(due), 1)

		wantEqual(t, "released", h.releaseDue(), 1)
		wantEqual(t, "kept after the release", h.dropRecord(h.source).IsKept(), false)
		wantEqual(t, "servers that must delete", len(h.dropRecord(h.source).Pending), 3)
		wantEqual(t, "released again", h.releaseDue(), 0)
	})
}

func TestReshard_SealTimesOut(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.must(h.to(5))
		for _, timeout := range []catalog.Millis{2000, 4000, 8000, 16_000, 16_000} {
			wantEqual(t, "stalled reshards", len(h.last.StalledReshards(h.env.Wall)), 0)
			h.reportAll(catalog.CopyCaughtUp)
			h.must(h.copyReport(0, catalog.CopyFinished))
			late := h.copyReport(1, catalog.CopyFinished)
			h.sleep(timeout - 1)
			h.wantNoStep()
			h.sleep(1)
			h.step()

			wantEqual(t, "phase", h.reshard().Phase(), catalog.ReshardCopying)
			wantEqual(t, "late report", h.must(late).Buckets, []catalog.Code{catalog.ErrInvalidUpdateVersion})
			h.wantNoStep()
		}

		wantEqual(t, "stalled reshards", len(h.last.StalledReshards(h.env.Wall)), 1)
		h.reportAll(catalog.CopyCaughtUp)
		h.must(h.copyReport(1, catalog.CopyFinished))
		wantEqual(t, "owner of the name without a new report for bucket 0", h.named().ref(), h.source)
		h.must(h.copyReport(0, catalog.CopyFinished))
		wantEqual(t, "count", h.named().count(), 5)
	})
}

// leaderEvent is something that happens to the leader of a bucket.
type leaderEvent func(*resharding, catalog.BucketRef, catalog.ServerID)

// A leader keeps the positions of a copy in memory, so whatever makes it forget them must prevent the commit.
func TestReshard_NewLeaderDuringSwitch(t *testing.T) {
	restart := func(storage catalog.Storage, isClean, resigns bool) leaderEvent {
		return func(h *resharding, _ catalog.BucketRef, leader catalog.ServerID) {
			h.editServer(leader, func(v *catalog.Server) {
				v.Storage = storage
				v.Resigns = resigns
			})
			c := copying(h.restarted(leader))
			c.Clean = isClean
			h.must(c)
		}
	}
	events := map[string]leaderEvent{
		"clean restart":           restart(0, true, false),
		"clean restart, resigns":  restart(0, true, true),
		"crash":                   restart(0, false, false),
		"crash with synced files": restart(catalog.StorageSynced, false, true),
		"expiry":                  func(h *resharding, _ catalog.BucketRef, leader catalog.ServerID) { h.lose(leader) },
		"damage": func(h *resharding, ref catalog.BucketRef, leader catalog.ServerID) {
			h.must(syscmd.ReportDamage{
				Server: leader, Incarnation: h.incarnation(leader), Replicas: []syscmd.DamagedReplica{{Bucket: ref}},
			})
		},
	}

	for name, event := range events {
		for _, factor := range []int{1, 3} {
			if losesRows := name == "crash" && factor == 1; losesRows {
				continue // see TestReshard_RestartsAfterLossOfOnlyReplica
			}

			for _, victim := range []string{"source", "successor"} {
				for _, isLagging := range []bool{false, true} {
					t.Run(fmt.Sprintf("%s/factor %d/%s/lagging %v", name, factor, victim, isLagging), func(t *testing.T) {
						forEachSource(t, factor, func(_ *testing.T, h *resharding) {
							h.interruptSwitch(victim == "successor", isLagging, event)
						})
					})
				}
			}
		}
	}
}

// interruptSwitch lets an event happen to a leader just before the last report, and checks that the work is kept.
// The commit needs a report from each current leader of the source, and a leader for each bucket of the successor.
func (h *resharding) interruptSwitch(ofSuccessor, isLagging bool, event leaderEvent) {
	h.must(h.to(5))
	h.reportAll(catalog.CopyCaughtUp)
	h.must(h.copyReport(0, catalog.CopyFinished))
	last := h.copyReport(1, catalog.CopyFinished)
	successor := h.reshard().Successor.V

	ref := h.source.Bucket(0)
	if ofSuccessor {
		ref = successor.Bucket(0)
	}
	before, _ := h.bucket(ref)
	for before.Leader == last.Server { // the last report must be accepted
		ref.Bucket++
		before, _ = h.bucket(ref)
	}

	if isLagging {
		h.tx.stepWork = 1 // a failover does not get beyond its first row
	}
	event(h, ref, before.Leader)

	wantEqual(h.t, "last report", h.must(last).Buckets, []catalog.Code{catalog.Done})
	if h.named().ref() == successor {
		hasLostSourceLeader := !ofSuccessor
		wantEqual(h.t, "committed without the source's new leader", hasLostSourceLeader, false)
		for _, b := range h.named().placement().Buckets() {
			wantEqual(h.t, "committed without a leader", b.Leader == catalog.NoServer, false)
		}
		return
	}

	wantEqual(h.t, "successor", h.reshard().Successor, catalog.Some(successor))
	wantEqual(h.t, "position", h.reshard().Copies[0].Copied, 7)
}

func TestReshard_Moves(t *testing.T) {
	forEachSource(t, 2, func(t *testing.T, h *resharding) {
		move := func(ref catalog.BucketRef, keep int) {
			_, replicas := h.bucket(ref)
			spare := 3 - replicas[0] - replicas[1]
			h.must(reassign(ref, replicas[keep], spare))
			h.inSync(ref, append(replicas, spare)...)
			h.finishJobs()
			_, moved := h.bucket(ref)
			wantEqual(t, "replicas", moved, ids(replicas[keep], spare))
		}

		h.must(h.to(5))
		move(h.source.Bucket(0), 0)
		h.wantNoStep()

		first := h.reshard().Successor.V
		move(h.source.Bucket(1), 1)
		move(first.Bucket(0), 1)
		h.wantNoStep()
		h.finish()
		wantEqual(t, "owner of the name", h.named().ref(), first)
	})
}

func TestReshard_Quota(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		setQuota := func(bytes uint64) { h.must(catalog.SetLimits{Limits: catalog.Limits{Bytes: bytes}}) }
		h.fill()
		h.mustReject(catalog.ErrNoSpace, h.to(5))

		setQuota(1 << 20)
		h.must(h.to(5))
		h.failCopy()
		wantEqual(t, "setback", h.reshard().Setback(), "restarts: 1, the last because "+catalog.RestartLogTrimmed.String())
		h.fill()
		h.sleep(restartDelay)
		h.step()
		wantEqual(t, "names the quota", strings.Contains(h.reshard().Setback(), "of its quota"), true)

		setQuota(1 << 20)
		h.sleep(2*restartDelay - 1)
		h.wantNoStep()
		h.sleep(1)
		h.step()
		h.fill()
		h.finish()
	})
}

func TestReshard_ConcurrentChanges(t *testing.T) {
	forEachPhase(t, func(t *testing.T, h *resharding) {
		h.mustNotChange(h.to(5))
		h.mustReject(catalog.ErrInvalidAlterTable, h.to(6), "is being resharded to 5")
		h.mustReject(catalog.ErrInvalidAlterTable, h.to(2), "is being resharded to 5")
		h.mustReject(catalog.ErrInvalidAlterTable, setLakeEnabled("true"), "is being resharded")
		reload(t, h.last)
		if h.spec == nil {
			h.finish()
			return
		}

		if successor := h.reshard().Successor; successor.Set {
			id := successor.V.Partition
			h.mustReject(catalog.ErrPartitionNotExists, catalog.DropPartitions{Table: "d.t", IDs: []catalog.PartitionID{id.V}})
			h.mustReject(catalog.ErrPartitionNotExists,
				catalog.CommitLakeSnapshot{Table: "d.t", ID: 1, Offsets: []catalog.LakeOffsets{{Partition: id}}})
		}
		wantEqual(t, "partitions", h.last.PartitionCount(h.source.Table), 2)

		h.must(catalog.RescaleTable{Table: "d.t", Buckets: 8})
		h.finish()
		h.create("d.t", "r")
		wantEqual(t, "counts", h.counts("d.t"), map[string]int32{"p": 5, "q": 2, "r": 8})
		wantEqual(t, "epoch", h.table("d.t").Epoch, 2)
	})
}

func TestReshard_EndsWithItsSource(t *testing.T) {
	for name, end := range map[string]func(h *resharding){
		"cancellation": func(h *resharding) {
			h.must(h.cancellation())
			wantEqual(h.t, "owner of the name", h.named().ref(), h.source)
			wantEqual(h.t, "epoch", h.table("d.t").Epoch, 0)
		},
		"drop": func(h *resharding) {
			if h.spec == nil {
				h.must(catalog.DropTable{Table: "d.t"})
			} else {
				h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
			}
			wantEqual(h.t, "replacement of the source", h.dropRecord(h.source).Replacement, nil)
		},
		"table drop":    func(h *resharding) { h.must(catalog.DropTable{Table: "d.t"}) },
		"database drop": func(h *resharding) { h.must(catalog.DropDatabase{Name: "d", Cascade: true}) },
	} {
		t.Run(name, func(t *testing.T) {
			forEachPhase(t, func(t *testing.T, h *resharding) {
				successor := h.reshard().Successor
				end(h)
				h.wantNoReshard()

				deletion := h.dropRecord(successor.V)
				if deletion == nil {
					deletion = h.dropRecord(catalog.ObjectRef{Table: successor.V.Table})
				}
				if successor.Set {
					wantEqual(t, "servers that must delete the successor", len(deletion.Pending), 3)
				}
			})
		})
	}
}

func TestReshard_EndsWithLargeTable(t *testing.T) {
	testkit.Slow(t)
	h := newResharding(t, true, 3)
	h.must(h.to(5))
	h.reportAll(catalog.CopyCaughtUp)
	h.must(h.copyReport(0, catalog.CopyFinished))
	last := h.copyReport(1, catalog.CopyFinished)
	h.create("d.t", numbered(10_000, func(name string) string { return name })...)

	h.must(catalog.DropTable{Table: "d.t"})
	wantEqual(t, "purging", h.last.Sweeping(), true)
	wantEqual(t, "last report", h.mustNotChange(last).Buckets, []catalog.Code{catalog.ErrUnknownTableOrBucket})
	h.sleep(switchTimeout)
	h.wantNoStep()
	h.must(SweepDropped{Max: 1}) // only the successor
	h.wantNoStep()
	h.finishJobs()
	h.wantNoReshard()
}

func TestReshard_EndsWithExpiry(t *testing.T) {
	h := newResharding(t, true, 3)
	h.must(setProperties(catalog.Property{Key: catalog.PropGracePeriod, Value: "1h"}))
	h.must(h.to(5))
	ofSuccessor := h.expiry()
	ofSuccessor.Expired[0] = h.reshard().Successor.V.Partition.V
	h.mustNotChange(ofSuccessor)

	h.must(h.expiry())
	h.wantNoReshard()
	h.mustReject(catalog.ErrInvalidAlterTable, h.to(5), "has expired")
}

// The successor may have been committed and written since the state was saved, so its files must stay.
func TestReshard_RestoreAndRepairCancel(t *testing.T) {
	forEachPhase(t, func(t *testing.T, h *resharding) {
		backup := h.last
		successor := h.reshard().Successor
		h.history = elsewhere(t, backup)
		wantEqual(t, "owner of the name", h.named().ref(), h.source)
		h.wantNoReshard()
		if successor.Set && h.dropRecord(successor.V) != nil {
			t.Errorf("the restore deletes the files of %s", successor.V)
		}

		damaged := backup.Begin()
		source, _ := backup.owner(h.source)
		r := *source.reshard()
		r.Copies = nil
		damaged.putReshard(h.source, &r)
		repaired, _, err := damaged.Publish().Repair()
		if err != nil {
			t.Fatal(err)
		}
		wantEqual(t, "sources after a repair", tree.Len(&repaired.reshards), 0)
		wantEqual(t, "successors after a repair", len(slices.Collect(repaired.pendingSuccessors())), 0)
	})
}

func TestCreatePartitions_OwnCount(t *testing.T) {
	h := newResharding(t, true, 3)
	create := func(buckets int32, names ...string) catalog.CreatePartitions {
		return catalog.CreatePartitions{Table: "d.t", Specs: dt(names...), Buckets: buckets, IfNotExists: true}
	}

	h.must(create(2, "same"))
	wantEqual(t, "epoch with the table's count", h.table("d.t").Epoch, 0)

	res := h.must(create(7, "a", "b"))
	wantEqual(t, "result", fmt.Sprint(res.BucketCount, res.LayoutEpoch), "7 1")
	wantEqual(t, "replicated buckets", h.partition("d.t", "a").Placement.Len(), 7)
	wantEqual(t, "legacy count", h.table("d.t").LegacyCount, catalog.Some[int32](2))
	h.create("d.t", "later")
	wantEqual(t, "counts", h.counts("d.t"), map[string]int32{"p": 2, "q": 2, "same": 2, "a": 7, "b": 7, "later": 2})

	h.mustNotChange(create(7, "a"))
	h.mustNotChange(create(0, "a"))
	h.mustReject(catalog.ErrPartitionAlreadyExists, create(2, "new", "a"), "with 7 buckets, not 2")
	h.mustReject(catalog.ErrInvalidAlterTable, create(-1, "new"), "at least 1")
	h.mustReject(catalog.ErrBucketMaxNum, create(4097, "new"))

	iceberg := ordersTable("d.iceberg", 2)
	iceberg.Properties = []catalog.Property{
		{Key: catalog.PropLakeFormat, Value: "iceberg"}, {Key: catalog.PropLakeEnabled, Value: "true"},
	}
	h.must(iceberg)
	h.mustReject(catalog.ErrInvalidAlterTable,
		catalog.CreatePartitions{Table: iceberg.Table, Specs: dt("a"), Buckets: 3}, "fixed bucket count")

	h.fill()
	h.mustReject(catalog.ErrNoSpace, create(3, "new"))
}

func TestReshard_RejectsRowsThatDoNotFit(t *testing.T) {
	forEachSource(t, 2, func(t *testing.T, h *resharding) {
		for id := range catalog.ServerID(3) {
			h.reportFreeBytes(id, 550)
		}

		// Each server gets two of the three buckets, and needs 150 bytes for its reserve.
		cmd := h.to(3)
		cmd.Bytes = 603
		h.mustReject(catalog.ErrDiskWriteLocked, cmd, "tablet server 0 needs 402")
		cmd.Bytes = -1
		h.mustReject(catalog.ErrInvalidArgument, cmd, "-1 bytes")
		cmd.Bytes = 600
		h.must(cmd)
	})
}

func TestReshard_OneBucketOnlySamplesWithoutConfirmation(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.must(h.to(1))
		h.finish()
		h.source = h.named().ref()

		h.must(h.to(5))
		h.reportAll(catalog.CopyCaughtUp)
		wantEqual(t, "phase after a server has copied anyway", h.reshard().Phase(), catalog.ReshardCopying)

		samples := h.copyReport(0, catalog.CopyBehind)
		samples.Buckets[0].SampleKeys = "a=Int(1)"
		h.must(samples)
		wantEqual(t, "phase", h.reshard().Phase(), catalog.ReshardUnconfirmed)
		h.wantNoStep()

		// A confirmation also applies to a request that is still sampling.
		h.must(h.to(5))
		late := h.copyReport(0, catalog.CopyBehind)
		late.Buckets[0].SampleKeys = "a=Int(1)"
		confirmed := h.to(5)
		confirmed.KeysConfirmed = true
		h.must(confirmed)
		h.must(late)
		h.finish()
	})
}
