package state

import (
	"encoding/json"
	"os"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
)

type electionState struct {
	Leader           catalog.ServerID         `json:"leader"`
	LeaderEpoch      catalog.LeaderEpoch      `json:"leader_epoch"`
	ISR              []catalog.ServerID       `json:"isr"`
	CoordinatorEpoch catalog.CoordinatorEpoch `json:"coordinator_epoch"`
	BucketEpoch      catalog.BucketEpoch      `json:"bucket_epoch"`
}

func (e electionState) bucket() catalog.BucketState {
	return catalog.BucketState{
		Ready: true, Leader: e.Leader, LeaderEpoch: e.LeaderEpoch, BucketEpoch: e.BucketEpoch,
		CoordinatorEpoch: e.CoordinatorEpoch,
		ISR:              e.ISR,
	}
}

// TestElection_Vectors compares election results with the results that were recorded from Fluss's
// election code.
func TestElection_Vectors(t *testing.T) {
	data, err := os.ReadFile("../../testdata/vectors/leader_election.json")
	if err != nil {
		t.Fatal(err)
	}

	var file struct {
		Count int `json:"count"`
		Rows  []struct {
			Strategy     string             `json:"strategy"`
			Assignment   []catalog.ServerID `json:"assignment"`
			NewReplicas  []catalog.ServerID `json:"new_replicas"`
			Live         []catalog.ServerID `json:"live"`
			ShuttingDown []catalog.ServerID `json:"shutting_down"`
			Current      electionState      `json:"current"`
			Result       *struct {
				State electionState `json:"state"`
			} `json:"result"`
		} `json:"rows"`
	}

	if err := json.Unmarshal(data, &file); err != nil {
		t.Fatal(err)
	}
	if len(file.Rows) != file.Count || file.Count == 0 {
		t.Fatalf("the vector file has %d rows, but declares %d", len(file.Rows), file.Count)
	}

	for i, r := range file.Rows {
		alive := func(id catalog.ServerID) bool { return slices.Contains(r.Live, id) }
		leaving := func(id catalog.ServerID) bool { return slices.Contains(r.ShuttingDown, id) }
		got := r.Current.bucket()
		replicas := r.Assignment
		switch r.Strategy {
		case "default":
		case "controlled_shutdown":
			got.ISR = filter(got.ISR, func(id catalog.ServerID) bool { return !leaving(id) })
		case "reassignment":
			replicas = r.NewReplicas
		default:
			t.Fatalf("row %d has unknown strategy %q", i, r.Strategy)
		}

		var ok bool
		got.Leader, ok = chooseFromISR(replicas, got.ISR, alive)
		got.LeaderEpoch++
		got.BucketEpoch++
		if ok != (r.Result != nil) {
			t.Errorf("row %d: leader elected = %v, want %v", i, ok, r.Result != nil)
			continue
		}
		if !ok {
			continue
		}

		want := r.Result.State.bucket()
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("row %d %s: (-want +got)\n%s", i, r.Strategy, diff)
		}
	}
}

// The first live replica of a new bucket becomes its leader, and all live replicas form its ISR.
// A bucket without a live replica stays uninitialized.
func TestElection_NewBucket(t *testing.T) {
	for _, c := range []struct {
		name string
		live []catalog.ServerID
		want catalog.BucketState
		ok   bool
	}{
		{"two live replicas", ids(1, 2), catalog.BucketState{Ready: true, Leader: 1, ISR: ids(1, 2)}, true},
		{"nobody", nil, catalog.BucketState{Leader: catalog.NoServer}, false},
	} {
		h := newHistory(t)
		h.servers(c.live...)
		e := elector{State: h.last, table: new(catalog.Table)}
		got, ok := e.restartEmpty(
			catalog.Bucket{BucketState: catalog.BucketState{Leader: catalog.NoServer}, Replicas: ids(0, 1, 2)},
		)
		if ok != c.ok || got.Ready != c.want.Ready || got.Leader != c.want.Leader || got.LeaderEpoch != 0 ||
			got.BucketEpoch != 0 ||
			!slices.Equal(got.ISR, c.want.ISR) {
			t.Errorf("%s: got state %+v and ok = %v, want %+v and %v", c.name, got, ok, c.want, c.ok)
		}
	}

	// Check the same rules through commands, both before and after a server returns.
	h, ref := oneBucket(t, 3, 0, 1)
	h.wantBucket(ref, 0, 0, ids(0, 1), ids(0, 1))
	h.env.Lease = 20_000
	h.must(RenewLeases{Leases: []catalog.Lease{{ID: 2, Incarnation: 1}}})
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1)}})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q"), Assignment: [][]catalog.ServerID{{2}}})
	h.tx.moveBuckets(
		[]catalog.Move{{Bucket: partitionRef(h, "q", 0)}},
		func(*elector, *catalog.Move, catalog.Bucket) catalog.Bucket {
			return catalog.Bucket{BucketState: catalog.BucketState{Leader: catalog.NoServer, MinISR: 2}, Replicas: ids(0, 1)}
		},
		h.tx.startStep(moveStepBytes.Get()),
	)
	h.last = h.tx.Publish()
	h.must(catalog.RegisterServer{ID: 1, DirectoryID: dirOf(1), Listeners: []string{"h:1"}, TTL: 10_000})
	h.wantBucket(partitionRef(h, "q", 0), 1, 1, ids(1), ids(0, 1))
}

func TestElection_ChoosesFirstLiveMemberOfISR(t *testing.T) {
	for _, c := range []struct {
		name                string
		replicas, live, isr []catalog.ServerID
		leader              catalog.ServerID
	}{
		{"re-election", ids(2, 4), ids(2, 4), ids(4, 2), 2},
		{"first replica is down", ids(2, 3, 4), ids(3, 4), ids(2, 3, 4), 3},
		{"no live replica", ids(2, 4), nil, ids(2, 4), catalog.NoServer},
		{"outside of the ISR", ids(2, 4), ids(2), ids(4), catalog.NoServer},
	} {
		isLive := func(id catalog.ServerID) bool { return slices.Contains(c.live, id) }
		leader, ok := chooseFromISR(c.replicas, c.isr, isLive)
		wantEqual(t, c.name+": leader", leader, c.leader)
		wantEqual(t, c.name+": elected", ok, c.leader != catalog.NoServer)
	}
}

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
		catalog.AssignPending{},
		PurgeDropped{Max: 1},
		ExpireServers{Servers: []Expiry{lease(h, 0)}},
	} {
		h.env.Fence = catalog.Some(Fence{Coordinator: 1})
		h.mustReject(catalog.ErrFenced, cmd, "coordinator epoch 1", "2")
		h.env.Fence = catalog.Opt[Fence]{}
	}

	s, _ := h.bucket(ref)
	change := catalog.ISRChange{
		Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, Coordinator: 3, ISR: ids(s.Leader),
	}
	res := h.must(
		catalog.AdjustISR{Server: s.Leader, Incarnation: h.incarnation(s.Leader), Changes: []catalog.ISRChange{change}},
	)
	if res.Buckets[0] != catalog.ErrInvalidCoordinator {
		t.Errorf("ISR change with coordinator epoch 3 returned %v, want %v", res.Buckets[0], catalog.ErrInvalidCoordinator)
	}

	h.inSync(ref, s.Leader)
	if got, _ := h.bucket(ref); got.CoordinatorEpoch != 2 {
		t.Errorf("the bucket has unexpected coordinator epoch %d", got.CoordinatorEpoch)
	}
}
