package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// A new incarnation must have a higher number than the current one.
func TestActivateIncarnation(t *testing.T) {
	h := newHistory(t)
	h.mustReject(catalog.ErrVersionConflict, ActivateIncarnation{ClusterID: "c"}, "incarnation number 0")
	first := ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 10, Random: 1}, Level: 1}
	h.must(first)
	h.mustNotChange(first)
	h.mustReject(catalog.ErrVersionConflict,
		ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 10, Random: 2}})
	h.mustReject(catalog.ErrInvalidArgument,
		ActivateIncarnation{ClusterID: "x", Incarnation: catalog.Incarnation{Number: 11, Random: 2}}, "cluster ID")
	h.must(ActivateIncarnation{Incarnation: catalog.Incarnation{Number: 11, Random: 2}})
	if c := h.last.Cluster(); c.ID != "c" || c.Level != 1 {
		t.Errorf("unexpected cluster row: %+v", c)
	}
}

// The feature level can be raised only after every member has announced support for it.
func TestMembersAndLevel(t *testing.T) {
	h := newHistory(t)
	n1 := AnnounceMember{NodeID: "n1", Level: 2, APIAddr: "a"}
	n2 := AnnounceMember{NodeID: "n2", Level: 1}
	h.must(n1)
	h.must(n2)
	h.mustNotChange(n1)
	h.must(SetFeatureLevel{Level: 1})
	h.mustReject(catalog.ErrUnsupportedCommandVersion, SetFeatureLevel{Level: 2}, "member n2", "level 1")
	n2.Level = 2
	h.must(n2)
	h.must(SetFeatureLevel{Level: 2})
	h.mustNotChange(SetFeatureLevel{Level: 1})
	h.mustReject(catalog.ErrUnsupportedCommandVersion, AnnounceMember{NodeID: "n3", Level: 1}, "n3")
	h.mustReject(catalog.ErrInvalidArgument, AnnounceMember{Level: 2}, "node ID")
	h.must(ForgetMember{NodeID: "n2"})
	h.mustNotChange(ForgetMember{NodeID: "n2"})
	h.mustNotChange(Checksum{})
	h.mustReject(catalog.ErrUnknownCommand, unknownCommand{}, "state.unknownCommand")
}

// unknownCommand is a command that no build supports.
type unknownCommand struct{}

func (unknownCommand) Kind() catalog.Kind { return 255 }

// The coordinator epoch is 0 for the first leader and increases by one with each new leader.
// Commands from a deposed leader are rejected, as is an ISR change with a future coordinator epoch.
func TestCoordinatorEpoch_FencesDeposedLeader(t *testing.T) {
	h := newHistory(t)
	for i, term := range []uint64{2, 3, 7} {
		if res := h.must(NewTerm{Term: term, Leader: "n"}); res.Coordinator != catalog.CoordinatorEpoch(i) {
			t.Fatalf("term %d has coordinator epoch %d, want %d", term, res.Coordinator, i)
		}
	}

	h.must(catalog.CreateDatabase{Name: "d"})
	h.servers(0, 1)
	c := plainTable("d.t", 1, replication(2))
	h.must(c)
	ref := catalog.BucketRef{Table: h.table("d.t").ID}
	for _, cmd := range []catalog.Command{
		catalog.StartRebalance{ID: "r", Moves: []catalog.Move{{Bucket: ref, From: ids(0, 1), To: ids(1, 0)}}},
		StepRebalance{ID: "r"},
		catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(1, 0)}}},
		catalog.CancelRebalance{},
		syscmd.AssignPending{},
		SweepDropped{Max: 1},
		ExpireServers{Servers: []Expiry{lease(h, 0)}},
	} {
		h.env.Fence = catalog.Some(Fence{Coordinator: 1})
		h.mustReject(catalog.ErrFenced, cmd, "coordinator epoch 1", "2")
		h.env.Fence = catalog.Opt[Fence]{}
	}

	s, _ := h.bucket(ref)
	change := syscmd.ISRChange{
		Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, Coordinator: 3, ISR: ids(s.Leader),
	}
	res := h.must(
		syscmd.AdjustISR{Server: s.Leader, Incarnation: h.incarnation(s.Leader), Changes: []syscmd.ISRChange{change}},
	)
	if res.Buckets[0] != catalog.ErrInvalidCoordinator {
		t.Errorf("ISR change with coordinator epoch 3 returned %v, want %v", res.Buckets[0], catalog.ErrInvalidCoordinator)
	}

	h.inSync(ref, s.Leader)
	if got, _ := h.bucket(ref); got.CoordinatorEpoch != 2 {
		t.Errorf("the bucket has unexpected coordinator epoch %d", got.CoordinatorEpoch)
	}
}

// The first coordinator epoch is 0, and each later term increments it. Announcing a term twice
// increments it only once.
func TestNewTerm_Idempotent(t *testing.T) {
	h := newHistory(t)
	if got := h.last.Cluster().Coordinator; got != noCoordinator {
		t.Errorf("coordinator epoch before the first term = %d, want noCoordinator", got)
	}

	for i, term := range []uint64{2, 3, 9, 10} {
		res := h.must(NewTerm{Term: term, Leader: "n" + utoa(term)})
		if res.Coordinator != catalog.CoordinatorEpoch(i) || !res.Changed {
			t.Errorf("NewTerm(%d) = %+v, want epoch %d", term, res, i)
		}
		for _, again := range []uint64{term, term - 1, 0} {
			if res := h.mustNotChange(NewTerm{Term: again, Leader: "x"}); res.Coordinator != catalog.CoordinatorEpoch(i) {
				t.Errorf("repeated NewTerm(%d) returned epoch %d, want %d", again, res.Coordinator, i)
			}
		}
	}

	if c := h.last.Cluster(); c.Leader != "n10" || c.Term != 10 {
		t.Errorf("unexpected cluster row: %+v", c)
	}
}
