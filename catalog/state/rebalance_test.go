package state

import (
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func (h *history) bucket(ref catalog.BucketRef) (catalog.BucketState, []catalog.ServerID) {
	h.t.Helper()
	s, replicas, ok := h.last.Bucket(ref)
	if !ok {
		h.t.Fatalf("%s is missing", ref)
	}
	return s, replicas
}

// inSync sends an AdjustISR on behalf of the bucket's leader.
func (h *history) inSync(ref catalog.BucketRef, isr ...catalog.ServerID) catalog.Result {
	h.t.Helper()
	s, _ := h.bucket(ref)
	v, ok := h.last.Server(s.Leader)
	if !ok {
		h.t.Fatalf("%s has no leader: %+v", ref, s)
	}

	res := h.must(syscmd.AdjustISR{Server: s.Leader, Incarnation: v.Incarnation, Changes: []syscmd.ISRChange{
		{Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: isr, Added: h.leases(isr...)},
	}})
	if res.Buckets[0] != catalog.Done {
		h.t.Fatalf("setting ISR %v for %s failed: %v", isr, ref, res.Buckets[0])
	}
	return res
}

// toDelete returns the servers that still have to delete their replica of the bucket.
func (h *history) toDelete(ref catalog.BucketRef) (out []catalog.ServerID) {
	for d := range h.last.DroppedBuckets() {
		if droppedBucket(d) == ref {
			for _, p := range d.Pending {
				out = append(out, p.Server)
			}
		}
	}
	return out
}

func (h *history) wantBucket(
	ref catalog.BucketRef,
	leader catalog.ServerID,
	epoch catalog.LeaderEpoch,
	isr, replicas []catalog.ServerID,
) {
	h.t.Helper()
	s, got := h.bucket(ref)
	if s.Leader != leader || s.LeaderEpoch != epoch || !slices.Equal(s.ISR, isr) || !slices.Equal(got, replicas) {
		h.t.Errorf("%s: leader %d at epoch %d, ISR %v, replicas %v; want %d at %d, %v, %v",
			ref, s.Leader, s.LeaderEpoch, s.ISR, got, leader, epoch, isr, replicas)
	}
}

// A bucket has both old and new replicas until the new ones are in sync. The old replicas are then
// removed, and the first new replica becomes the leader. The deletion of an old replica stays
// pending until its server acknowledges it.
func TestReassign_Steps(t *testing.T) {
	h, ref := oneBucket(t, 5, 0, 1, 2)
	res, ev := h.try(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(3, 4, 1)}}})
	if res.Rejection.Code != catalog.Done || res.Moves != 1 || ev == nil || len(ev.Changes) != 2 {
		t.Fatalf("Reassign returned %+v and event %+v, want 1 move and 2 changes", res, ev)
	}

	h.wantBucket(ref, 0, 0, ids(0, 1, 2), ids(3, 4, 1, 0, 2))
	h.inSync(ref, 0, 1, 2, 3)
	h.wantBucket(ref, 0, 0, ids(0, 1, 2, 3), ids(3, 4, 1, 0, 2))
	before, _ := h.bucket(ref)
	h.inSync(ref, 0, 1, 2, 3, 4)
	h.wantBucket(ref, 3, 1, ids(1, 3, 4), ids(3, 4, 1))
	if s, _ := h.bucket(ref); s.BucketEpoch != before.BucketEpoch+2 {
		t.Errorf("bucket epoch changed from %d to %d, want an increase of 2", before.BucketEpoch, s.BucketEpoch)
	}

	if got := h.toDelete(ref); !slices.Equal(got, ids(0, 2)) {
		t.Fatalf("servers with pending deletions = %v, want 0 and 2", got)
	}
	if n := h.last.hostedBy(0).replicas; n != 0 {
		t.Errorf("server 0 still has %d replicas, want 0", n)
	}

	ack := func(id catalog.ServerID, failed bool) {
		h.must(syscmd.AckDeletion{Server: id, Incarnation: h.incarnation(id), Objects: []syscmd.DeletionAck{
			{Table: ref.Table, Partition: ref.Partition, Bucket: catalog.Some(ref.Bucket), Failed: failed},
		}})
	}
	ack(0, false)
	for range maxDeletionTries {
		if got := h.toDelete(ref); !slices.Equal(got, ids(2)) {
			t.Fatalf("servers with pending deletions = %v, want 2", got)
		}
		ack(2, true)
	}

	if got := h.toDelete(ref); got != nil {
		t.Errorf("servers %v still have pending deletions after %d attempts", got, maxDeletionTries)
	}
	if r := h.last.Rebalance(); r.Status != catalog.RebalanceCompleted || !r.Moves[0].Done {
		t.Errorf("final plan = %+v, want a completed plan", r)
	}
	h.must(catalog.UnregisterServer{ID: 0})
}

// A move that copies no data completes immediately, and a move may change the number of replicas.
func TestReassign_Kinds(t *testing.T) {
	for _, c := range []struct {
		name            string
		to              []catalog.ServerID
		isrBefore       []catalog.ServerID
		leader          catalog.ServerID
		epoch           catalog.LeaderEpoch
		isr, replicas   []catalog.ServerID
		done            bool
		isrAfter        []catalog.ServerID
		leader2         catalog.ServerID
		epoch2          catalog.LeaderEpoch
		isr2, replicas2 []catalog.ServerID
	}{
		{"order", ids(2, 0, 1), ids(0, 1, 2), 2, 1, ids(0, 1, 2), ids(2, 0, 1), true, nil, 0, 0, nil, nil},
		{"order, first not in sync", ids(2, 0, 1), ids(0, 1), 0, 0, ids(0, 1), ids(2, 0, 1), true, nil, 0, 0, nil, nil},
		{"fewer", ids(1, 0), ids(0, 1, 2), 1, 1, ids(0, 1), ids(1, 0), true, nil, 0, 0, nil, nil},
		{"fewer, same leader", ids(0, 1), ids(0, 1, 2), 0, 0, ids(0, 1), ids(0, 1), true, nil, 0, 0, nil, nil},
		{
			"fewer, not in sync", ids(0, 1), ids(0, 2), 0, 0, ids(0, 2), ids(0, 1, 2), false,
			ids(0, 1, 2), 0, 0, ids(0, 1), ids(0, 1),
		},
		{
			"more", ids(3, 0, 1, 2), ids(0, 1, 2), 0, 0, ids(0, 1, 2), ids(3, 0, 1, 2), false,
			ids(0, 1, 2, 3), 3, 1, ids(0, 1, 2, 3), ids(3, 0, 1, 2),
		},
		{
			"all others", ids(3, 4), ids(0), 0, 0, ids(0), ids(3, 4, 0, 1, 2), false,
			ids(0, 3, 4), 3, 1, ids(3, 4), ids(3, 4),
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			h, ref := oneBucket(t, 5, 0, 1, 2)
			if len(c.isrBefore) < 3 {
				h.inSync(ref, c.isrBefore...)
			}

			h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: c.to}}})
			h.wantBucket(ref, c.leader, c.epoch, c.isr, c.replicas)
			if done := h.last.Rebalance().Status == catalog.RebalanceCompleted; done != c.done {
				t.Fatalf("plan has an unexpected status after the command: %+v", h.last.Rebalance())
			}
			if c.done {
				return
			}

			h.mustNotChange(StepRebalance{ID: h.last.Rebalance().ID})
			h.inSync(ref, c.isrAfter...)
			h.wantBucket(ref, c.leader2, c.epoch2, c.isr2, c.replicas2)
			if h.last.Rebalance().Status != catalog.RebalanceCompleted {
				t.Errorf("final plan = %+v, want a completed plan", h.last.Rebalance())
			}
		})
	}
}

// An abandoned bucket has no data to copy.
func TestReassign_AbandonedBucket(t *testing.T) {
	h, ref := oneBucket(t, 3, 0)
	h.expire(0)
	h.must(catalog.UnregisterServer{ID: 0, Abandon: true})
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(1, 2)}}})
	h.wantBucket(ref, 1, 3, ids(1, 2), ids(1, 2))
	if s, _ := h.bucket(ref); s.MinISR != 2 {
		t.Errorf("minimum ISR = %d, want 2 for the new replicas", s.MinISR)
	}
}

// One step completes a move that is copying and a waiting move of an earlier bucket of the same
// partition. A server must never be told to delete a replica that is still assigned to it.
func TestRebalance_StepCompletesCopyingAndWaitingMoves(t *testing.T) {
	h := newPlacedHistory(t, 4, "3", 2)
	h.must(catalog.DropTable{Table: "d.t"})
	c := ordersTable("d.t", 2)
	c.Properties = []catalog.Property{replication(3), {Key: catalog.PropMinISR, Value: "1"}}
	h.must(c)
	from := ids(0, 1, 2)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{from, from}})
	waiting := partitionRef(h, "p", 0)
	copying := partitionRef(h, "p", 1)
	h.inSync(waiting, 0, 2) // both moves wait for server 1 as long as it is live
	h.inSync(copying, 0, 2)
	h.must(catalog.StartRebalance{ID: "r", Moves: []catalog.Move{
		{Bucket: waiting, From: from, To: ids(0, 1)}, {Bucket: copying, From: from, To: ids(0, 1, 3)},
	}})

	h.inSync(copying, 0, 2, 3)
	h.editServer(1, func(v *catalog.Server) { v.Live = false })
	h.must(StepRebalance{ID: "r"})
	h.wantBucket(waiting, 0, 0, ids(0), ids(0, 1))
	h.wantBucket(copying, 0, 0, ids(0, 3), ids(0, 1, 3))
	if got := h.toDelete(waiting); !slices.Equal(got, ids(2)) {
		t.Errorf("servers with pending deletions = %v, want 2", got)
	}
}

// Every rejection reports the bucket or server, the value and the limit, and changes nothing.
func TestReassign_Rejections(t *testing.T) {
	h, ref := oneBucket(t, 6, 0, 1)
	h.must(catalog.TagServer{IDs: ids(4), Tag: catalog.PermanentOffline})
	h.must(catalog.TagServer{IDs: ids(5), Tag: catalog.TemporaryOffline})
	h.editServer(3, func(v *catalog.Server) { v.Live = false })
	far, wrong := ref, ref
	far.Bucket = 1
	wrong.Table = 77
	move := func(to ...catalog.ServerID) []catalog.Move {
		return []catalog.Move{{Bucket: ref, From: ids(0, 1), To: to}}
	}

	for _, c := range []struct {
		name  string
		moves []catalog.Move
		code  catalog.Code
		text  string
	}{
		{"none", nil, catalog.ErrInvalidArgument, "0 moves, want 1..4096"},
		{"too many", make([]catalog.Move, catalog.MaxMoves+1), catalog.ErrInvalidArgument, "4097 moves"},
		{"bucket", []catalog.Move{{Bucket: far, To: ids(2)}}, catalog.ErrUnknownTableOrBucket, "bucket 1 of partition 0"},
		{"table", []catalog.Move{{Bucket: wrong, To: ids(2)}}, catalog.ErrUnknownTableOrBucket, "table 77"},
		{"negative", []catalog.Move{
			{Bucket: catalog.BucketRef{Table: ref.Table, Partition: ref.Partition, Bucket: -1}, To: ids(2)},
		}, catalog.ErrUnknownTableOrBucket, "bucket -1"},
		{"from", []catalog.Move{{Bucket: ref, From: ids(1, 0), To: ids(2)}}, catalog.ErrVersionConflict, "has replicas [0 1], not [1 0]"},
		{"no replicas", move(), catalog.ErrInvalidReplicationFactor, "would have 0 replicas, want 1..128"},
		{"many replicas", move(make([]catalog.ServerID, 129)...), catalog.ErrInvalidReplicationFactor, "129"},
		{"unknown", move(0, 9), catalog.ErrServerNotExist, "tablet server 9"},
		{"twice", move(2, 2), catalog.ErrInvalidArgument, "server 2 is listed twice"},
		{"dead", move(0, 3), catalog.ErrIneligibleReplica, "tablet server 3"},
		{"permanent", move(0, 4), catalog.ErrIneligibleReplica, "tablet server 4"},
		{"temporary", move(0, 5), catalog.ErrIneligibleReplica, "tablet server 5"},
		{"same bucket", append(move(2), move(0)...), catalog.ErrInvalidArgument, "duplicate move"},
	} {
		t.Run(c.name, func(t *testing.T) {
			h.t = t
			h.mustReject(c.code, catalog.Reassign{Moves: c.moves}, c.text)
			h.mustReject(c.code, catalog.StartRebalance{ID: "r", Moves: c.moves}, c.text)
		})
	}

	h.t = t
	h.mustNotChange(catalog.Reassign{Moves: move(0, 1)})
	h.mustReject(catalog.ErrInvalidArgument, catalog.StartRebalance{ID: "r", Moves: move(0, 1)}, "changes nothing")
	h.mustReject(catalog.ErrVersionConflict,
		catalog.StartRebalance{ID: "r", Moves: []catalog.Move{{Bucket: ref, To: ids(2)}}}, "not []")
	h.mustReject(catalog.ErrInvalidArgument, catalog.StartRebalance{Moves: move(2)}, "ID is empty")
	h.mustReject(catalog.ErrInvalidArgument, catalog.StartRebalance{ID: "r", Moves: move(2), InFlight: 1025},
		"1025 moves in flight exceed the limit of 1024")
	h.mustReject(catalog.ErrNoRebalanceInProgress, StepRebalance{ID: "r"}, `"r"`)
	h.mustReject(catalog.ErrNoRebalanceInProgress, catalog.CancelRebalance{})
	h.must(catalog.StartRebalance{ID: "r", Moves: move(2)})
	h.mustReject(catalog.ErrRebalanceFailure, catalog.StartRebalance{ID: "s", Moves: move(2)}, "rebalance r is running")
	h.mustReject(catalog.ErrRebalanceFailure, catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 2)}}},
		"is being moved to [2] by rebalance r")
	h.mustReject(catalog.ErrNoRebalanceInProgress, StepRebalance{ID: "s"})
	h.mustReject(catalog.ErrNoRebalanceInProgress, catalog.CancelRebalance{ID: "s"})
	h.must(catalog.CancelRebalance{ID: "r"})
	h.mustReject(catalog.ErrRebalanceFailure, catalog.StartRebalance{ID: "r", Moves: move(2)}, "already run")
}

// The number of moves that copy data concurrently never exceeds the plan's limit. When a move
// finishes, the next one starts. Moves to an offline server do not delay other moves.
func TestRebalance_Throttle(t *testing.T) {
	h := newPlacedHistory(t, 4, "1", 8)
	h.must(catalog.CreatePartitions{
		Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0}, {0}, {0}, {0}, {0}, {0}, {0}, {0}},
	})

	var moves []catalog.Move
	for i := range 8 {
		to := ids(1)
		if i < 2 {
			to = ids(2)
		}
		moves = append(moves, catalog.Move{Bucket: partitionRef(h, "p", i), From: ids(0), To: to})
	}

	slices.Reverse(moves)
	h.must(catalog.StartRebalance{ID: "r", Moves: moves, InFlight: 2})
	copying := func() (out []catalog.BucketID) {
		for _, m := range h.last.Rebalance().Moves {
			if h.last.Phase(m) == catalog.MoveCopying {
				out = append(out, m.Bucket.Bucket)
			}
		}
		return out
	}

	want := func(list ...catalog.BucketID) {
		t.Helper()
		if got := copying(); !slices.Equal(got, list) {
			t.Fatalf("buckets %v are being copied, want %v", got, list)
		}
	}

	want(0, 1)
	h.mustNotChange(StepRebalance{ID: "r"})
	h.env.Lease += 20_000
	h.must(RenewLeases{Leases: []catalog.Lease{{ID: 0, Incarnation: 1}, {ID: 1, Incarnation: 1}, {ID: 3, Incarnation: 1}}})
	h.must(ExpireServers{Servers: []Expiry{lease(h, 2)}})
	if _, due := h.last.RebalanceDue(0); !due {
		t.Error("RebalanceDue() = false after the target server of all moves was lost, want true")
	}

	h.must(StepRebalance{ID: "r"})
	want(0, 1, 2, 3)
	h.mustNotChange(StepRebalance{ID: "r"})
	h.inSync(partitionRef(h, "p", 3), 0, 1)
	want(0, 1, 2, 4) // the same command started the next move
	for len(copying()) > 2 {
		h.inSync(partitionRef(h, "p", int(copying()[2])), 0, 1)
	}

	want(0, 1)
	h.mustNotChange(StepRebalance{ID: "r"})
	h.must(syscmd.RegisterServer{ID: 2, DirectoryID: dirOf(2), Listeners: []string{"h:1"}, TTL: 10_000})
	h.inSync(partitionRef(h, "p", 0), 0, 2)
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.must(StepRebalance{ID: "r"})
	r := h.last.Rebalance()
	if r.Status != catalog.RebalanceCompleted {
		t.Errorf("unexpected plan after its last bucket was dropped: %+v", r)
	}
}

// Moves to a server that has been unregistered or is being decommissioned are abandoned.
func TestRebalance_TargetGone(t *testing.T) {
	h := newPlacedHistory(t, 4, "1", 3)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0}, {0}, {0}}})
	to := []catalog.ServerID{1, 2, 3}
	var moves []catalog.Move
	for i := range 3 {
		moves = append(moves, catalog.Move{Bucket: partitionRef(h, "p", i), From: ids(0), To: to[i : i+1]})
	}

	h.must(catalog.StartRebalance{ID: "r", Moves: moves, InFlight: 1})
	h.must(catalog.UnregisterServer{ID: 2})
	h.must(catalog.TagServer{IDs: ids(3), Tag: catalog.TemporaryOffline})
	h.inSync(partitionRef(h, "p", 0), 0, 1)
	h.mustNotChange(StepRebalance{ID: "r"}) // server 3 may come back
	h.must(catalog.TagServer{IDs: ids(3), Tag: catalog.TemporaryOffline, Remove: true})
	h.must(catalog.TagServer{IDs: ids(3), Tag: catalog.PermanentOffline})
	h.must(StepRebalance{ID: "r"})
	r := h.last.Rebalance()
	if r.Status != catalog.RebalanceFailed || !r.Moves[0].Done || r.Moves[1].Done || r.Moves[2].Done {
		t.Errorf("plan has an unexpected status or moves: %+v", r)
	}
}

// Canceling a plan keeps finished moves and reverts moves in flight. A new replica is kept if it
// has the only copy of the data.
func TestRebalance_Cancel(t *testing.T) {
	h := newPlacedHistory(t, 4, "1", 3)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0}, {0}, {0, 1}}})
	ref := func(i int) catalog.BucketRef { return partitionRef(h, "p", i) }
	h.must(catalog.StartRebalance{ID: "r", InFlight: 2, Moves: []catalog.Move{
		{Bucket: ref(0), From: ids(0), To: ids(1)}, {Bucket: ref(1), From: ids(0), To: ids(1)}, {
			Bucket: ref(2), From: ids(0, 1), To: ids(2, 3),
		},
	}})

	h.inSync(ref(0), 0, 1)
	h.inSync(ref(2), 0, 1, 2)
	h.env.Lease += 20_000
	h.must(RenewLeases{Leases: []catalog.Lease{{ID: 2, Incarnation: 1}, {ID: 3, Incarnation: 1}}})
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1)}})
	h.wantBucket(ref(2), 2, 1, ids(2), ids(2, 3, 0, 1))
	if res := h.must(catalog.CancelRebalance{}); res.Moves != 2 {
		t.Errorf("%d moves were reverted, want 2", res.Moves)
	}

	h.wantBucket(ref(0), catalog.NoServer, 2, nil, ids(1))
	h.wantBucket(ref(1), catalog.NoServer, 1, nil, ids(0))
	h.wantBucket(ref(2), 2, 1, ids(2), ids(0, 1, 2))
	if got := h.toDelete(ref(1)); !slices.Equal(got, ids(1)) {
		t.Errorf("servers with a pending deletion of bucket 1 = %v, want 1", got)
	}

	r := h.last.Rebalance()
	if r.Status != catalog.RebalanceCanceled || !r.Moves[0].Done || r.Moves[1].Done || r.Moves[2].Done {
		t.Errorf("plan has an unexpected status or moves: %+v", r)
	}

	// Server 1 is assigned the replica again before it has deleted its old copy. The new assignment
	// cancels the deletion.
	h.must(syscmd.RegisterServer{ID: 1, DirectoryID: dirOf(1), Listeners: []string{"h:1"}, TTL: 10_000})
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref(1), To: ids(1, 0)}}})
	if got := h.toDelete(ref(1)); got != nil {
		t.Errorf("servers %v have a pending deletion for a replica that was reassigned to them", got)
	}
}

// A leader that is shutting down remains the leader if no other replica can take over, even if
// canceling a move would remove its replica.
func TestRebalance_CancelUnderShutdown(t *testing.T) {
	h, ref := oneBucket(t, 4, 0, 2)
	h.inSync(ref, 0)
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(1, 3)}}})
	h.inSync(ref, 0, 1)
	h.must(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref}})
	h.wantBucket(ref, 1, 1, ids(0, 1), ids(1, 3, 0, 2))
	h.editServer(0, func(v *catalog.Server) { v.ShuttingDown = true })
	h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(catalog.ServerID(1))})
	h.wantBucket(ref, 1, 1, ids(1), ids(1, 3, 0, 2))
	h.must(catalog.CancelRebalance{})
	h.wantBucket(ref, 1, 1, ids(1), ids(0, 2, 1))
}

// A Reassign adds its moves to the running plan.
func TestReassign_Joins(t *testing.T) {
	h := newPlacedHistory(t, 4, "1", 4)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0}, {0}, {0}, {0}}})
	ref := func(i int) catalog.BucketRef { return partitionRef(h, "p", i) }
	h.must(catalog.StartRebalance{ID: "r", InFlight: 1, Moves: []catalog.Move{
		{Bucket: ref(0), From: ids(0), To: ids(1)}, {Bucket: ref(2), From: ids(0), To: ids(1)},
	}})

	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref(3), To: ids(2)}, {Bucket: ref(1), To: ids(2)}}})
	h.wantBucket(ref(1), 0, 0, ids(0), ids(2, 0))
	h.wantBucket(ref(2), 0, 0, ids(0), ids(0)) // queued behind the three moves in flight
	h.inSync(ref(1), 0, 2)
	h.wantBucket(ref(1), 2, 1, ids(2), ids(2))
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref(1), To: ids(3)}}})
	r := h.last.Rebalance()
	if r.ID != "r" || len(r.Moves) != 4 {
		t.Errorf("plan has an unexpected status or moves: %+v", r)
	}

	for _, i := range []int{0, 1, 3} {
		s, replicas := h.bucket(ref(i))
		h.inSync(ref(i), s.Leader, replicas[0])
	}

	h.inSync(ref(2), 0, 1)
	if r := h.last.Rebalance(); r.Status != catalog.RebalanceCompleted {
		t.Errorf("plan has an unexpected status or moves: %+v", r)
	}
}

// The old replica of a moved bucket is deleted without the grace period of a later drop, because it would not return.
func TestReassign_Dropped(t *testing.T) {
	for _, drop := range []catalog.Command{catalog.DropPartitions{Table: "d.t", Specs: dt("p")}, catalog.DropTable{Table: "d.t"}} {
		h, ref := oneBucket(t, 3, 0)
		h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(1)}}})
		h.inSync(ref, 0, 1)
		h.must(drop)
		wantEqual(t, "servers with a moved replica", h.toDelete(ref), ids(0))

		h.purge("d.t")
		wantEqual(t, "servers with the rows", h.last.removalOf(ref.Object()).Pending, []catalog.PendingDeletion{{Server: 1}})
		h.must(syscmd.AckDeletion{Server: 0, Incarnation: h.incarnation(0), Objects: []syscmd.DeletionAck{
			{Table: ref.Table, Partition: ref.Partition, Bucket: catalog.Some(ref.Bucket)},
		}})
		wantEqual(t, "servers with a moved replica", h.toDelete(ref), nil)
	}

	h, ref := oneBucket(t, 3, 0)
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(1)}}})
	h.inSync(ref, 0, 1)
	h.must(catalog.UnregisterServer{ID: 0})
	if got := h.toDelete(ref); got != nil {
		t.Errorf("pending deletions remain for unregistered servers %v, want none", got)
	}
}

// lose expires the lease of a server.
func (h *history) lose(id catalog.ServerID) {
	h.t.Helper()
	h.env.Lease += 10_000
	var others []catalog.Lease
	for v := range h.last.Servers() {
		if v.ID != id && v.Live {
			others = append(others, catalog.Lease{ID: v.ID, Incarnation: v.Incarnation})
		}
	}
	h.must(RenewLeases{Leases: others})
	h.must(ExpireServers{Servers: []Expiry{lease(h, int(id))}})
}

func (h *history) problem(i int) string {
	return h.last.MoveProblem(h.last.Rebalance().Moves[i])
}

// If a bucket in a rebalance plan has no surviving copy, the plan fails and reports the reason. The
// plan's other moves still complete, and later plans are not affected.
func TestRebalance_NoCopyLeft(t *testing.T) {
	h := newPlacedHistory(t, 4, "1", 2)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0}, {0}}})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q"), Assignment: [][]catalog.ServerID{{1}, {1}}})
	h.lose(0)
	h.must(catalog.TagServer{IDs: ids(0, 1), Tag: catalog.PermanentOffline})
	p := mustPlan(t, h.last, 0)
	if len(p.Moves) != 4 {
		t.Fatalf("plan = %+v, want moves for four buckets", p.Moves)
	}

	h.must(catalog.StartRebalance{ID: "r", Moves: p.Moves})
	for i := range 2 {
		ref := partitionRef(h, "q", i)
		_, replicas := h.bucket(ref)
		h.inSync(ref, replicas...)
	}

	r := h.last.Rebalance()
	if r.Status != catalog.RebalanceFailed || r.Moves[0].Done || r.Moves[1].Done || !r.Moves[2].Done || !r.Moves[3].Done {
		t.Fatalf("plan = %+v, want a failed plan that still moved the buckets of q", r)
	}

	for i := range 2 {
		if got := h.problem(i); !strings.Contains(got, "no copy is left") || !strings.Contains(got, "[0]") {
			t.Errorf("move %d: problem = %q, want it to report that no copy is left and list the lost replicas", i, got)
		}
	}

	h.must(catalog.UnregisterServer{ID: 1})
	// Buckets without a surviving copy do not count toward the plan's move limit while other
	// buckets still need to move.
	h.must(catalog.TagServer{IDs: ids(2), Tag: catalog.PermanentOffline})
	if p := mustPlan(t, h.last, 1); len(p.Moves) != 1 || slices.Contains(p.Moves[0].From, 0) {
		t.Errorf("plan limited to one move = %+v, want a move that can be executed", p.Moves)
	}
}

// A plan fails if a server dies while data is being copied. It fails immediately if the server is
// tagged. If the server is not tagged, the plan fails once the goneAfter period has elapsed.
func TestRebalance_LostWhileCopying(t *testing.T) {
	for _, tt := range []struct {
		name string
		dies catalog.ServerID
		want string
	}{
		{"target", 1, "tablet server 1, a new replica, is gone"},
		{"source", 0, "no copy is left"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for _, tagged := range []bool{true, false} {
				h, ref := oneBucket(t, 3, 0)
				h.must(catalog.StartRebalance{ID: "r", Moves: []catalog.Move{{Bucket: ref, From: ids(0), To: ids(1)}}})
				h.lose(tt.dies)
				if _, due := h.last.RebalanceDue(0); due {
					t.Fatal("RebalanceDue() = true before the grace period elapsed, want false")
				}
				if got := h.problem(0); !strings.Contains(got, "is down") {
					t.Errorf("problem = %q, want it to report that the server is down", got)
				}
				if tagged {
					h.must(catalog.TagServer{IDs: ids(tt.dies), Tag: catalog.PermanentOffline})
				} else {
					h.env.Lease += goneAfter
				}

				if _, due := h.last.RebalanceDue(h.env.Lease); !due {
					t.Fatal("RebalanceDue() = false after the server was lost, want true")
				}

				h.must(StepRebalance{ID: "r"})
				if r := h.last.Rebalance(); r.Status != catalog.RebalanceFailed {
					t.Errorf("plan = %+v, want a failed plan", r)
				}
				if got := h.problem(0); !strings.Contains(got, tt.want) {
					t.Errorf("problem = %q, want it to contain %q", got, tt.want)
				}
				if _, replicas := h.bucket(ref); !slices.Equal(replicas, ids(0)) {
					t.Errorf("replicas = %v after the plan failed, want the original replicas", replicas)
				}
			}
		})
	}
}

// An offline replica that is not being moved does not block the move of other replicas, as long as
// the minimum ISR remains.
func TestRebalance_OtherReplicaDown(t *testing.T) {
	for _, late := range []bool{false, true} {
		h, ref := oneBucket(t, 5, 0, 1, 3)
		h.inSync(ref, 0, 3)
		if !late {
			h.lose(1)
		}

		h.must(catalog.StartRebalance{ID: "r", Moves: []catalog.Move{{Bucket: ref, From: ids(0, 1, 3), To: ids(2, 1, 3)}}})
		h.inSync(ref, 0, 3, 2)
		if late {
			h.lose(1)
			h.must(StepRebalance{ID: "r"})
		}

		h.wantBucket(ref, 2, 1, ids(3, 2), ids(2, 1, 3))
		if r := h.last.Rebalance(); r.Status != catalog.RebalanceCompleted {
			t.Errorf("plan = %+v, want a completed plan", r)
		}
	}
}

// A move does not delete a complete replica if that would leave acknowledged rows on fewer disks
// than the minimum ISR.
func TestRebalance_KeepsMinISR(t *testing.T) {
	h, ref := oneBucket(t, 4, 0, 1)
	h.lose(1)
	move := catalog.Move{Bucket: ref, From: ids(0, 1), To: ids(2, 1)}
	h.must(catalog.StartRebalance{ID: "r", Moves: []catalog.Move{move}})
	h.inSync(ref, 0, 2)
	h.wantBucket(ref, 0, 0, ids(0, 2), ids(2, 1, 0))
	const want = "server 1, which is needed for the minimum ISR, is down"
	if got := h.last.MoveProblem(move); !strings.Contains(got, want) {
		t.Errorf("problem = %q, want it to contain %q", got, want)
	}

	h.must(h.restarted(1))
	h.inSync(ref, 0, 2, 1)
	h.wantBucket(ref, 2, 1, ids(2, 1), ids(2, 1))
}

// A Reassign that cannot complete is rejected with the reason.
func TestReassign_NoCopyLeft(t *testing.T) {
	h, ref := oneBucket(t, 2, 0)
	h.lose(0)
	h.must(catalog.TagServer{IDs: ids(0), Tag: catalog.PermanentOffline})
	h.mustReject(catalog.ErrRebalanceFailure, catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(1)}}},
		"no copy is left")
}
