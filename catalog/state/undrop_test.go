package state

import (
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// dropCase is one way to drop partition p of table d.t.
type dropCase struct {
	drop   catalog.Command
	undrop catalog.Undrop
}

func forEachDrop(t *testing.T, test func(t *testing.T, c dropCase)) {
	for name, c := range map[string]dropCase{
		"partition": {catalog.DropPartitions{Table: "d.t", Specs: dt("p")}, catalog.Undrop{Table: "d.t", Partition: "p"}},
		"table":     {catalog.DropTable{Table: "d.t"}, catalog.Undrop{Table: "d.t"}},
		"database":  {catalog.DropDatabase{Name: "d", Cascade: true}, catalog.Undrop{Database: "d"}},
	} {
		t.Run(name, func(t *testing.T) { test(t, c) })
	}
}

// waiting returns the names of all objects that wait for their deletion.
func (h *history) waiting() (names []string) {
	for w := range h.last.WaitingObjects(Selection{}) {
		names = append(names, strings.TrimSpace(w.Path+" "+w.Partition))
	}
	return names
}

func (h *history) wantOperator(ref catalog.BucketRef) {
	h.t.Helper()
	h.wantLeader(ref, catalog.NoServer)
	if _, cause := h.last.BucketHealth(ref); !strings.Contains(cause, "only an operator") {
		h.t.Errorf("cause = %q, want it to call for an operator", cause)
	}
}

func TestUndrop_ElectsFromLogReports(t *testing.T) {
	forEachDrop(t, func(t *testing.T, c dropCase) {
		h, ref := replicated(t, 3, catalog.StorageSynced)
		before, _ := h.bucket(ref)
		created := h.partition("d.t", "p").CreateRevision
		usage := h.last.Usage().Data

		deadline := h.must(c.drop).KeepUntil
		wantEqual(t, "deadline", deadline, h.env.Wall+millis(defaultGracePeriod))
		wantEqual(t, "the rows are kept", h.last.hasObject(ref), true)
		if h.last.Usage().Data < usage {
			t.Errorf("usage fell from %d to %d, so an undrop could lack quota", usage, h.last.Usage().Data)
		}
		reload(t, h.last)

		wantEqual(t, "the undrop reports a change", h.must(c.undrop).Changed, true)
		wantEqual(t, "creation", h.partition("d.t", "p").CreateRevision, created)
		wantEqual(t, "waiting", h.waiting(), nil)
		h.wantWaiting(ref, nil, ids(0, 1, 2))

		// The old leader has a lease, and may not have learned of the drop.
		h.report(ref, 1, 5)
		h.report(ref, 2, 7)
		h.wantLeader(ref, catalog.NoServer)
		h.report(ref, 0, 6)
		h.wantLeader(ref, 2)

		after, _ := h.bucket(ref)
		if after.LeaderEpoch <= before.LeaderEpoch+1 || after.BucketEpoch <= before.BucketEpoch {
			t.Errorf("the epochs went from %+v to %+v, want one without a leader in between", before, after)
		}
	})
}

func TestUndrop_NeedsOnlyAQuorumOfReplicas(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(catalog.Undrop{Table: "d.t"})
	h.report(ref, 1, 5)
	h.report(ref, 2, 7)

	h.expire(0)
	h.wantLeader(ref, 2)
}

// dropDuringMove drops a table whose bucket is moving from server 0 to server 3.
func dropDuringMove(t *testing.T) (*history, catalog.BucketRef) {
	h, ref := replicated(t, 4, catalog.StorageSynced)
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(3, 1, 2)}}})
	h.must(catalog.DropTable{Table: "d.t"})
	return h, ref
}

// undropMoved brings back the table of dropDuringMove, and lets the new replica catch up.
func (h *history) undropMoved(ref catalog.BucketRef) {
	h.t.Helper()
	h.must(catalog.Undrop{Table: "d.t"})
	h.report(ref, 3, 0)
	h.wantLeader(ref, catalog.NoServer)

	h.report(ref, 0, 6)
	h.report(ref, 1, 7)
	h.report(ref, 2, 6)
	h.wantLeader(ref, 1)
	h.inSync(ref, 0, 1, 2, 3)
}

func TestUndrop_ContinuesMoveOfRunningRebalance(t *testing.T) {
	h, ref := dropDuringMove(t)
	h.undropMoved(ref)

	_, replicas := h.bucket(ref)
	wantEqual(t, "replicas", replicas, ids(3, 1, 2))
	wantEqual(t, "servers with a moved replica", h.toDelete(ref), ids(0))
}

func TestUndrop_NextRebalanceRemovesSurplusOfUnfinishedMove(t *testing.T) {
	h, ref := dropDuringMove(t)
	h.must(StepRebalance{ID: h.last.Rebalance().ID})
	h.undropMoved(ref)
	h.wantViolations("after the undrop", "replica-count 1 [d.t]")

	h.rebalance()
	b, replicas := h.bucket(ref)
	wantEqual(t, "replicas", len(replicas), 3)
	wantEqual(t, "in-sync replicas", len(b.ISR), 3)
	wantEqual(t, "servers with a moved replica", len(h.toDelete(ref)), 1)
}

// A replica that was out of sync cannot have been the leader. Its disk may hang, so that it never reports.
func TestUndrop_DoesNotAwaitReplicaThatWasOutOfSync(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.reportDamage(ref, 2, 0)
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(catalog.Undrop{Table: "d.t"})

	h.report(ref, 1, 7)
	h.wantLeader(ref, catalog.NoServer)
	h.report(ref, 0, 5)
	h.wantLeader(ref, 1)
}

func TestUndrop_DamageReportShowsThatReplicaHasStopped(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(catalog.Undrop{Table: "d.t"})
	reportDamage := func(id catalog.ServerID) {
		b, _ := h.bucket(ref)
		wantEqual(t, "response", h.reportDamage(ref, id, b.AssignmentEpoch), catalog.Done)
	}

	// The old leader may still be serving, whatever the others report.
	h.report(ref, 1, 7)
	reportDamage(2)
	h.report(ref, 2, 5)
	h.wantLeader(ref, catalog.NoServer)

	reportDamage(0)
	h.wantLeader(ref, 1)
}

// A draining server keeps its lease, and may still lead the bucket. It must report, but cannot win.
func TestUndrop_WhileServerIsDraining(t *testing.T) {
	drain := catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](0)}
	drop := catalog.DropTable{Table: "d.t"}
	undrop := catalog.Undrop{Table: "d.t"}
	for name, commands := range map[string][]catalog.Command{
		"before the drop":  {drain, drop, undrop},
		"while dropped":    {drop, drain, undrop},
		"after the undrop": {drop, undrop, drain},
	} {
		for _, order := range [][]catalog.ServerID{{0, 1, 2}, {1, 2, 0}} {
			t.Run(name+" "+idList(order), func(t *testing.T) {
				h, ref := replicated(t, 3, catalog.StorageSynced)
				h.editServer(0, func(v *catalog.Server) { v.Resigns = true }) // so a drain leaves it the leader
				for _, cmd := range commands {
					h.must(cmd)
				}

				ends := []catalog.LogOffset{9, 5, 7}
				for _, id := range order {
					h.wantLeader(ref, catalog.NoServer)
					h.report(ref, id, ends[id])
				}
				h.wantLeader(ref, 2)
			})
		}
	}
}

// The log of a draining server cannot win, so it must not vouch for another one either.
func TestUndrop_DrainingServerIsNoWitness(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](0)})
	h.expire(2)
	h.must(catalog.Undrop{Table: "d.t"})

	h.report(ref, 0, 9)
	h.report(ref, 1, 5)
	h.wantLeader(ref, catalog.NoServer)
}

// No failover visits a dropped bucket, so the undrop must find out what has happened to its servers.
func TestUndrop_DistrustsLostDirectories(t *testing.T) {
	lose := map[string]func(*history, catalog.ServerID){
		"wiped": func(h *history, id catalog.ServerID) { h.must(h.wiped(id)) },
		"unregistered and replaced": func(h *history, id catalog.ServerID) {
			replacement := h.restarted(id)
			replacement.Previous = 0
			h.must(catalog.UnregisterServer{ID: id})
			h.must(replacement)
		},
	}
	for name, loseDisk := range lose {
		t.Run(name, func(t *testing.T) {
			h, ref := replicated(t, 4, catalog.StorageSynced)
			h.must(catalog.DropTable{Table: "d.t"})
			h.expire(0, 1, 2)
			loseDisk(h, 0)
			loseDisk(h, 1)

			h.must(catalog.Undrop{Table: "d.t"})
			h.report(ref, 0, 0)
			h.report(ref, 1, 0)
			h.wantWaiting(ref, nil, ids(2))

			h.must(catalog.DropTable{Table: "d.t"})
			loseDisk(h, 2)
			h.must(catalog.Undrop{Table: "d.t"})
			for id := range catalog.ServerID(3) {
				h.report(ref, id, 0)
			}
			h.wantOperator(ref)
		})
	}
}

func TestUndrop_AfterAllServersWereUnregistered(t *testing.T) {
	h, ref := replicated(t, 4, catalog.StorageSynced)
	h.must(catalog.DropTable{Table: "d.t"})
	for id := range catalog.ServerID(3) {
		h.must(catalog.UnregisterServer{ID: id})
	}

	h.must(catalog.Undrop{Table: "d.t"})
	h.wantOperator(ref)

	for id := range catalog.ServerID(3) {
		h.must(catalog.UnregisterServer{ID: id, Abandon: true})
	}
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(3)}}})
	h.wantLeader(ref, 3)
}

func TestUndrop_WaitsForAllReplicasAfterUnsyncedCrash(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageLocal)
	h.must(catalog.DropTable{Table: "d.t"})
	h.expire(0, 1, 2)
	h.must(h.crashed(0))
	h.must(h.crashed(1))

	h.must(catalog.Undrop{Table: "d.t"})
	h.report(ref, 0, 1)
	h.report(ref, 1, 1)
	h.wantLeader(ref, catalog.NoServer)
}

func TestUndrop_SharedStorageKeepsLiveLeader(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageShared)
	before, _ := h.bucket(ref)
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(catalog.Undrop{Table: "d.t"})
	after, _ := h.bucket(ref)
	wantEqual(t, "leader", after.Leader, before.Leader)
	wantEqual(t, "leader epoch", after.LeaderEpoch, before.LeaderEpoch+1)

	h.must(catalog.DropTable{Table: "d.t"})
	h.expire(before.Leader)
	h.must(catalog.Undrop{Table: "d.t"})
	if after, _ := h.bucket(ref); after.Leader == before.Leader || after.Leader == catalog.NoServer {
		t.Errorf("leader = %d, want another live server", after.Leader)
	}
}

// Without them, a tiering service would silently start again.
func TestUndrop_KeepsLakeOffsets(t *testing.T) {
	forEachDrop(t, func(t *testing.T, c dropCase) {
		h, ref := replicated(t, 3, catalog.StorageSynced)
		offsets := catalog.LakeOffsets{Partition: ref.Partition, Buckets: []catalog.BucketOffset{{Position: atOffset(9)}}}
		h.must(catalog.CommitLakeSnapshot{Table: "d.t", ID: 4, Offsets: []catalog.LakeOffsets{offsets}})
		want, _ := h.last.RemoteStorage(ref.Table, ref.Partition)

		h.must(c.drop)
		_, isVisible := h.last.RemoteStorage(ref.Table, ref.Partition)
		wantEqual(t, "offsets are visible while dropped", isVisible, false)
		h.last = reload(t, h.last)
		h.tx = h.last.Begin()

		h.must(c.undrop)
		got, _ := h.last.RemoteStorage(ref.Table, ref.Partition)
		wantEqual(t, "offsets", got, want)
		wantEqual(t, "lake snapshot", h.last.LakeSnapshot(ref.Table).ID, 4)
	})
}

func TestUndrop_Rejections(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.mustReject(catalog.ErrInvalidArgument, catalog.Undrop{}, "exactly one")
	h.mustReject(catalog.ErrInvalidArgument, catalog.Undrop{Database: "d", Table: "d.t"}, "exactly one")
	h.mustReject(catalog.ErrInvalidArgument, catalog.Purge{Database: "d", Partition: "p"}, "no table")
	h.mustReject(catalog.ErrTableNotExist, catalog.Undrop{Table: "d.t"}, "no dropped table d.t")
	h.mustReject(catalog.ErrDatabaseNotExist, catalog.Undrop{Database: "d"}, "no dropped database d")
	h.mustReject(
		catalog.ErrPartitionNotExists,
		catalog.Undrop{Table: "d.t", Partition: "p"},
		"no dropped partition 'dt=p'",
	)

	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.create("d.t", "q")
	h.must(catalog.SetLimits{Limits: catalog.Limits{Partitions: 1}})
	h.mustReject(catalog.ErrPartitionMaxNum, catalog.Undrop{Table: "d.t", Partition: "p"})

	h.must(catalog.DropDatabase{Name: "d", Cascade: true})
	h.mustReject(catalog.ErrTableNotExist, catalog.Undrop{Table: "d.t", Partition: "p"}, "undrop it before")
	h.mustReject(catalog.ErrDatabaseNotExist, catalog.Undrop{Table: "d.t"}, "undrop or create the database")
	h.must(catalog.CreateDatabase{Name: "d"})
	h.mustReject(catalog.ErrDatabaseAlreadyExist, catalog.Undrop{Database: "d"}, "drop it first")
	h.mustReject(catalog.ErrInvalidArgument, catalog.Undrop{Database: "d", Replace: true}, "only a table or a partition")

	// The partition belongs to the earlier table with this path.
	h.must(ordersTable("d.t", 1))
	h.mustReject(catalog.ErrPartitionNotExists, catalog.Undrop{Table: "d.t", Partition: "p"})
}

func TestUndrop_NameIsTaken(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	first := h.partition("d.t", "p").ID
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.create("d.t", "p")
	second := h.partition("d.t", "p").ID

	undrop := catalog.Undrop{Table: "d.t", Partition: "p"}
	h.mustReject(catalog.ErrPartitionAlreadyExists, undrop, "cannot be merged")
	undrop.Replace = true
	h.must(undrop)
	wantEqual(t, "owner of the name", h.partition("d.t", "p").ID, first)

	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.mustReject(catalog.ErrInvalidArgument, undrop, "IDs "+utoa(uint64(first))+", "+utoa(uint64(second)))
	undrop.ID = catalog.Some(uint64(second))
	h.must(undrop)
	wantEqual(t, "owner of the name", h.partition("d.t", "p").ID, second)

	table := h.table("d.t").ID
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(ordersTable("d.t", 1))
	h.mustReject(catalog.ErrTableAlreadyExist, catalog.Undrop{Table: "d.t"}, "cannot be merged")
	h.setGracePeriod("d.t", "0s")
	h.mustReject(catalog.ErrInvalidArgument, catalog.Undrop{Table: "d.t", Replace: true}, "its rows would be deleted")
	h.setGracePeriod("d.t", "1h")
	h.must(catalog.Undrop{Table: "d.t", Replace: true})
	wantEqual(t, "owner of the path", h.table("d.t").ID, table)
	wantEqual(t, "waiting", h.waiting(), []string{"d.t", "d.t p"})
}

func TestUndrop_BringsBackOnlyWhatWasDroppedTogether(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.create("d.t", "q")
	h.must(plainTable("d.earlier", 1))
	h.must(plainTable("d.first", 1))
	h.must(catalog.DropTable{Table: "d.earlier"})
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("q")})
	h.must(catalog.DropTable{Table: "d.first", WithDatabase: true})
	h.must(catalog.DropDatabase{Name: "d", Cascade: true})

	h.must(catalog.Undrop{Database: "d"})
	wantEqual(t, "partitions", h.counts("d.t"), map[string]int32{"p": 1})
	wantEqual(t, "waiting", h.waiting(), []string{"d.earlier", "d.t q"})
}

// An attempt to empty the database was interrupted, and the table was created again before the next one.
func TestUndrop_DatabaseReturnsWithItsLatestTable(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.DropTable{Table: "d.t", WithDatabase: true})
	h.must(ordersTable("d.t", 1))
	latest := h.table("d.t").ID
	h.must(catalog.DropDatabase{Name: "d", Cascade: true})

	h.must(catalog.Undrop{Database: "d"})
	wantEqual(t, "owner of the path", h.table("d.t").ID, latest)
	wantEqual(t, "waiting", h.waiting(), []string{"d.t"})
}

func TestUndrop_SourceOfReshardCannotReturn(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.must(h.to(5))
		h.finish()

		undrop := catalog.Undrop{Table: "d.t", Replace: true}
		code := catalog.ErrTableNotExist
		if h.spec != nil {
			undrop.Partition = "p"
			code = catalog.ErrPartitionNotExists
		}
		h.mustReject(code, undrop, "was resharded")
	})
}

func TestUndrop_EndsReshardOfDroppedTable(t *testing.T) {
	forEachPhase(t, func(t *testing.T, h *resharding) {
		successor := h.reshard().Successor
		h.must(catalog.DropTable{Table: "d.t"})
		h.must(catalog.Undrop{Table: "d.t"})
		h.wantNoReshard()
		wantEqual(t, "owner of the name", h.named().ref(), h.source)
		if successor.Set && len(h.dropRecord(successor.V).Pending) == 0 {
			t.Errorf("no server deletes %s", successor.V)
		}
	})
}

// Otherwise, a partition whose grace period had nearly ended would be deleted again at once.
func TestUndrop_UnsealsExpiredPartition(t *testing.T) {
	h := sealedHistory(t)
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(catalog.Undrop{Table: "d.t"})
	wantEqual(t, "seal", h.partition("d.t", "p").Seal(), 0)
}

func TestUndrop_PartitionWhoseEpochWasPruned(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.quickly(
		maxHistory+1,
		func(i int) catalog.Command { return catalog.RescaleTable{Table: "d.t", Buckets: int32(2 + i%2)} },
	)

	h.must(catalog.Undrop{Table: "d.t", Partition: "p"})
	wantEqual(t, "partitions", h.counts("d.t"), map[string]int32{"p": 1})
}

func TestUndrop_LargeTableReturnsInSteps(t *testing.T) {
	testkit.Slow(t)
	s := wideTable(t)
	h := &history{t: t, tx: s.Begin(), rev: s.Revision(), last: s, env: Envelope{Wall: 1}}
	id := h.table("shop.orders").ID
	undrop := catalog.Undrop{Table: "shop.orders"}

	h.must(catalog.DropTable{Table: "shop.orders"})
	h.mustReject(catalog.ErrBusy, undrop, "still being dropped")
	h.finishJobs()

	h.must(undrop)
	wantEqual(t, "returning", h.table("shop.orders").Returning, true)
	h.mustReject(catalog.ErrBusy, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("10999")}, "being undropped")
	wantEqual(t, "a loaded snapshot continues", reload(t, h.last).Sweeping(), true)

	// A drop can interrupt the return.
	h.must(catalog.DropTable{Table: "shop.orders"})
	h.finishJobs()
	h.must(undrop)
	h.finishJobs()
	wantEqual(t, "returning", h.table("shop.orders").Returning, false)
	wantEqual(t, "partitions", h.last.PartitionCount(id), 1000)
	wantEqual(t, "records of partitions", tree.Len(&h.last.droppedMembers), 0)
}

// The second drop is small enough for one command, because most partitions have yet to return.
func TestUndrop_DropOfPartlyReturnedTableKeepsAllPartitions(t *testing.T) {
	const partitions = 3_000
	h := newPlacedHistory(t, 1, "1", 1)
	h.quickly(partitions/100, func(i int) catalog.Command {
		specs := numbered(100, func(name string) catalog.PartitionSpec { return dt(name + itoa(int64(i)))[0] })
		return catalog.CreatePartitions{Table: "d.t", Specs: specs}
	})
	sweep := SweepDropped{Max: partitions}
	drop := catalog.DropTable{Table: "d.t"}
	undrop := catalog.Undrop{Table: "d.t"}
	run := func(commands ...catalog.Command) {
		h.quickly(len(commands), func(i int) catalog.Command { return commands[i] })
	}

	run(drop, sweep, sweep, sweep, undrop)
	wantEqual(t, "returning", h.table("d.t").Returning, true)

	run(drop, sweep, undrop, sweep, sweep, sweep)
	wantEqual(t, "partitions", h.last.PartitionCount(h.table("d.t").ID), partitions)
	testkit.NoError(t, h.last.Check())
}

// The historical partition can be the last one to return.
func TestUndrop_RepairKeepsPastPartitionsOfReturningTable(t *testing.T) {
	setStepBytes(t, 1)

	h := newPlacedHistory(t, 1, "1", 1)
	h.must(historicalTable("d.h", 1, "true"))
	h.create("d.h", "20200101")
	h.must(catalog.DropPartitions{Table: "d.h", Specs: dt("20200101")})
	h.must(catalog.DropTable{Table: "d.h"})
	h.finishJobs()
	h.must(catalog.Undrop{Table: "d.h"})

	_, changes, err := reload(t, h.last).Repair()
	testkit.NoError(t, err)
	wantEqual(t, "changes", changes, nil)
}

// A dropped object does not keep its servers from being unregistered, and its rows outlive them.
func TestGracePeriod_AnyServerDeletesSharedRows(t *testing.T) {
	forEachDrop(t, func(t *testing.T, c dropCase) {
		h, ref := replicated(t, 4, catalog.StorageShared)
		h.must(c.drop)
		h.expire(0, 1, 2)
		h.must(catalog.UnregisterServer{ID: 0})

		h.must(catalog.Purge{Database: "d"})
		pending := h.last.removalOf(ref.Object()).Pending
		if !slices.Contains(pending, catalog.PendingDeletion{Server: 3}) {
			t.Errorf("the servers that must delete are %v, want the live server 3 among them", pending)
		}
		if !slices.Contains(pending, catalog.PendingDeletion{Server: 1}) {
			t.Errorf("the servers that must delete are %v, want server 1, which may come back, among them", pending)
		}
	})
}

// The other kind of storage would serve the returning buckets without their rows.
func TestUndrop_KeptRowsFixTheStorage(t *testing.T) {
	h := newPlacedHistory(t, 1, "1", 1)
	h.create("d.t", "p")
	h.must(catalog.DropTable{Table: "d.t"})

	shared := h.restarted(0)
	shared.Storage = catalog.StorageShared
	h.mustReject(catalog.ErrInvalidArgument, shared, "purge")

	h.must(catalog.Purge{Table: "d.t"})
	h.must(shared)
}

func TestGracePeriod_ReleasesRowsAtItsEnd(t *testing.T) {
	forEachDrop(t, func(t *testing.T, c dropCase) {
		h, ref := replicated(t, 3, catalog.StorageSynced)
		deadline := h.must(c.drop).KeepUntil
		ack := syscmd.DeletionAck{Table: ref.Table, Partition: h.last.removalOf(ref.Object()).Partition}
		h.mustNotChange(syscmd.AckDeletion{Incarnation: h.incarnation(0), Objects: []syscmd.DeletionAck{ack}})

		h.sleep(deadline - h.env.Wall - 1)
		wantEqual(t, "released too early", h.releaseDue(), 0)
		h.mustNotChange(SweepDropped{Max: 10, Before: h.env.Wall})

		h.sleep(1)
		h.releaseDue()
		h.finishJobs()
		wantEqual(t, "waiting", h.waiting(), nil)
		wantEqual(t, "servers that must delete", len(h.last.removalOf(ref.Object()).Pending), 3)
		wantEqual(t, "records of partitions", tree.Len(&h.last.droppedMembers), 0)
		if res, _ := h.try(c.undrop); res.Err() == nil {
			t.Error("an undrop succeeded after the grace period")
		}
	})
}

// The files of a source used to stay for the period that applied at the commit.
func TestGracePeriod_ChangeAppliesToWaitingRows(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.must(h.to(5))
		h.finish()

		h.setGracePeriod("d.t", "2d")
		h.sleep(millis(defaultGracePeriod))
		due := h.last.DueReleases(catalog.Clocks{Wall: 3 * millis(defaultGracePeriod)})
		h.mustNotChange(SweepDropped{Max: 1, Due: due}) // the leader's list may be outdated

		h.setGracePeriod("d.t", "1h")
		wantEqual(t, "released", h.releaseDue(), 1)
		wantEqual(t, "kept", h.dropRecord(h.source).IsKept(), false)
	})
}

func TestGracePeriod_WaitsWhileClockMayBeWrong(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.env.Wall += 2 * millis(defaultGracePeriod)
	wantEqual(t, "released after a jump", h.releaseDue(), 0)

	h.setGracePeriod("d.t", "0s")
	wantEqual(t, "released without a period", h.releaseDue(), 1)
}

func TestGracePeriod_OfDatabaseCoversItsTables(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.setGracePeriod("d.t", "3d")
	h.must(plainTable("d.short", 1, catalog.Property{Key: catalog.PropGracePeriod, Value: "1ms"}))
	wantEqual(t, "deadline", h.must(catalog.DropDatabase{Name: "d", Cascade: true}).KeepUntil, h.env.Wall+1)

	h.sleep(2 * millis(defaultGracePeriod))
	h.releaseDue()
	wantEqual(t, "waiting", h.waiting(), []string{"d", "d.t"})
}

func TestGracePeriod_AcceptsFormerKey(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(plainTable("d.old", 1, catalog.Property{Key: "table.auto-partition.grace-period", Value: "1h"}))
	wantEqual(t, "property", h.table("d.old").Property(catalog.PropGracePeriod), "1h")

	loaded := *h.table("d.t")
	loaded.Properties = []catalog.Property{{Key: "table.auto-partition.grace-period", Value: "2s"}}
	wantEqual(t, "period of a row from an old snapshot", gracePeriod(&loaded), 2000)
}

func TestPurge_Selects(t *testing.T) {
	all := []string{"d.t p", "d.t q", "d.t q", "d.tt", "dd", "dd.t"}
	for name, c := range map[string]struct {
		purge  catalog.Purge
		purged []int
	}{
		"database":         {catalog.Purge{Database: "d"}, []int{0, 1, 2, 3}},
		"dropped database": {catalog.Purge{Database: "dd"}, []int{4, 5}},
		"table":            {catalog.Purge{Table: "d.t"}, []int{0, 1, 2}},
		"partition":        {catalog.Purge{Table: "d.t", Partition: "q"}, []int{1, 2}},
		"ID":               {catalog.Purge{Table: "d.t", Partition: "q", ID: catalog.Some[uint64](1)}, []int{1}},
		"ID of a table":    {catalog.Purge{Table: "d.t", ID: catalog.Some[uint64](1)}, nil},
		"nothing":          {catalog.Purge{Table: "d.other"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			h, _ := replicated(t, 3, catalog.StorageSynced)
			h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
			for range 2 {
				h.create("d.t", "q")
				h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("q")})
			}
			h.must(plainTable("d.tt", 1))
			h.must(catalog.DropTable{Table: "d.tt"})
			h.must(catalog.CreateDatabase{Name: "dd"})
			h.must(plainTable("dd.t", 1))
			h.must(catalog.DropDatabase{Name: "dd", Cascade: true})
			wantEqual(t, "waiting", h.waiting(), all)

			wantEqual(t, "purged", int(h.must(c.purge).Deleted), len(c.purged))
			var want []string
			for i, name := range all {
				if !slices.Contains(c.purged, i) {
					want = append(want, name)
				}
			}
			wantEqual(t, "waiting", h.waiting(), want)
		})
	}
}

func TestPurge_SparesWhatWasDroppedAfterTheList(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	listed := h.rev
	h.must(catalog.DropTable{Table: "d.t"})

	h.must(catalog.Purge{Table: "d.t", Through: listed})
	wantEqual(t, "waiting", h.waiting(), []string{"d.t"})
}

func TestPurge_ExpiredPartitionOnlyOnceTheLakeHasIt(t *testing.T) {
	h := sealedHistory(t)
	h.mustNotChange(catalog.Purge{Table: "d.t"})

	for b := range catalog.BucketID(4) {
		h.reportEnds(h.endReport(b, 5))
	}
	h.tier(5)
	h.must(h.expiry())
	wantEqual(t, "waiting", h.waiting(), []string{"d.t p"})

	h.reportEnds(h.endReport(0, 6)) // a new leader can have more rows
	h.mustNotChange(catalog.Purge{Table: "d.t"})

	h.reportEnds(h.endReport(0, 5))
	id := h.partition("d.t", "p").ID
	h.purge("d.t")
	record, _ := tree.Get(&h.last.droppedParts, id)
	wantEqual(t, "kept", record.IsKept(), false)
}
