package state

import (
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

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

// Unregistering an offline server that still has replicas requires Abandon. Buckets whose only copy
// was on that server restart with higher epochs, and a rebalance plan assigns them new replicas.
func TestUnregisterServer_Abandon(t *testing.T) {
	h := newPlacedHistory(t, 3, "1", 1)
	h.must(catalog.DropTable{Table: "d.t"})
	c := ordersTable("d.t", 1)
	c.Properties = []catalog.Property{{Key: catalog.PropMinISR, Value: "1"}}
	h.must(c)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("only"), Assignment: [][]catalog.ServerID{{0}}})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("both"), Assignment: [][]catalog.ServerID{{0, 1}}})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("late"), Assignment: [][]catalog.ServerID{{0, 1}}})
	only := partitionRef(h, "only", 0)
	both := partitionRef(h, "both", 0)
	late := partitionRef(h, "late", 0)
	h.inSync(late, 0)
	h.mustReject(catalog.ErrInvalidArgument, catalog.UnregisterServer{ID: 0, Abandon: true},
		"tag it permanent-offline and rebalance first")
	h.lose(0)
	h.mustReject(catalog.ErrInvalidArgument, catalog.UnregisterServer{ID: 0}, "3 bucket replicas", "the data of 2 of them",
		"recover")
	if res := h.must(catalog.UnregisterServer{ID: 0, Abandon: true}); res.LostBuckets != 2 {
		t.Errorf("abandoned the data of %d buckets, want 2", res.LostBuckets)
	}

	h.wantBucket(only, catalog.NoServer, 2, nil, ids(0))
	h.wantBucket(both, 1, 1, ids(1), ids(0, 1))
	h.wantBucket(late, 1, 2, ids(1), ids(0, 1))
	h.must(catalog.StartRebalance{ID: "r", Moves: mustPlan(t, h.last, 0).Moves})
	if s, replicas := h.bucket(only); s.Leader != replicas[0] || s.LeaderEpoch != 3 || slices.Contains(replicas, 0) {
		t.Errorf("bucket state = %+v with replicas %v, want another server as the leader at epoch 3", s, replicas)
	}
	if got := h.toDelete(only); got != nil {
		t.Errorf("pending deletions remain for unregistered servers %v, want none", got)
	}
}

// If an abandoned server returns before its buckets are reassigned, it becomes their leader again.
func TestUnregisterServer_AbandonedServerReturns(t *testing.T) {
	h, ref := oneBucket(t, 1, 0)
	h.lose(0)
	h.must(catalog.UnregisterServer{ID: 0, Abandon: true})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q")}) // no servers are registered, as in a new cluster
	h.must(syscmd.RegisterServer{ID: 0, DirectoryID: dirOf(0), Listeners: []string{"h:1"}, TTL: 10_000})
	h.wantBucket(ref, 0, 2, ids(0), ids(0))
}
