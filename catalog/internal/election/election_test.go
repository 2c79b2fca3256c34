package election

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/internal/testing/testvectors"
)

func ids(list ...catalog.ServerID) []catalog.ServerID { return list }

// liveServers is a cluster in which exactly these servers are registered, and all are healthy.
type liveServers []catalog.ServerID

func (l liveServers) Server(id catalog.ServerID) (*catalog.Server, bool) {
	if !slices.Contains(l, id) {
		return nil, false
	}
	return &catalog.Server{ID: id, Live: true}, true
}

func (liveServers) IsBackingOff(*catalog.Server) bool { return false }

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
	type row struct {
		Strategy     string             `json:"strategy"`
		Assignment   []catalog.ServerID `json:"assignment"`
		NewReplicas  []catalog.ServerID `json:"new_replicas"`
		Live         []catalog.ServerID `json:"live"`
		ShuttingDown []catalog.ServerID `json:"shutting_down"`
		Current      electionState      `json:"current"`
		Result       *struct {
			State electionState `json:"state"`
		} `json:"result"`
	}

	for i, r := range testvectors.Rows[row](t, "leader_election") {
		alive := func(id catalog.ServerID) bool { return slices.Contains(r.Live, id) }
		leaving := func(id catalog.ServerID) bool { return slices.Contains(r.ShuttingDown, id) }
		got := r.Current.bucket()
		replicas := r.Assignment
		switch r.Strategy {
		case "default":
		case "controlled_shutdown":
			got.ISR = serverlist.Filter(got.ISR, func(id catalog.ServerID) bool { return !leaving(id) })
		case "reassignment":
			replicas = r.NewReplicas
		default:
			t.Fatalf("row %d has unknown strategy %q", i, r.Strategy)
		}

		var ok bool
		got.Leader, ok = ChooseFromISR(replicas, got.ISR, alive)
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
		leader, ok := ChooseFromISR(c.replicas, c.isr, isLive)
		if leader != c.leader || ok != (c.leader != catalog.NoServer) {
			t.Errorf("%s: got leader %d and ok = %v, want leader %d", c.name, leader, ok, c.leader)
		}
	}
}

func TestSameMembers_ComparesEveryList(t *testing.T) {
	for i, other := range []catalog.BucketState{
		{ISR: ids(1)},
		{Eligible: ids(1)},
		{Suspect: ids(1)},
		{Logs: make([]catalog.LogEnd, 1)},
		{Recovery: catalog.RecoverAll},
		{Yield: true},
		{MinISR: 1},
		{LossEpoch: 1},
		{Degraded: true},
	} {
		if sameMembers(&catalog.BucketState{}, &other) {
			t.Errorf("case %d: %+v has the same members as an empty state", i, other)
		}
	}
}

// The first live replica of a new bucket becomes its leader, and all live replicas form its ISR.
// A bucket without a live replica stays uninitialized.
func TestRestartEmpty(t *testing.T) {
	for _, c := range []struct {
		name string
		live []catalog.ServerID
		want catalog.BucketState
		ok   bool
	}{
		{"two live replicas", ids(1, 2), catalog.BucketState{Ready: true, Leader: 1, ISR: ids(1, 2)}, true},
		{"nobody", nil, catalog.BucketState{Leader: catalog.NoServer}, false},
	} {
		e := Elector{Servers: liveServers(c.live), Table: new(catalog.Table)}
		got, ok := e.RestartEmpty(
			catalog.Bucket{BucketState: catalog.BucketState{Leader: catalog.NoServer}, Replicas: ids(0, 1, 2)},
		)
		if ok != c.ok || got.Ready != c.want.Ready || got.Leader != c.want.Leader || got.LeaderEpoch != 0 ||
			got.BucketEpoch != 0 ||
			!slices.Equal(got.ISR, c.want.ISR) {
			t.Errorf("%s: got state %+v and ok = %v, want %+v and %v", c.name, got, ok, c.want, c.ok)
		}
	}
}

func TestIsDependable_ExcludesServersThatBackOff(t *testing.T) {
	e := Elector{Servers: stalledServers{liveServers: ids(0, 1), stalled: 0}}
	got := []bool{e.isDependable(0), e.isDependable(1), e.isDependable(9)}
	if want := []bool{false, true, false}; !slices.Equal(got, want) {
		t.Errorf("servers 0, 1 and 9 are dependable: %v, want %v", got, want)
	}
}

// stalledServers is like liveServers, but one server is backing off.
type stalledServers struct {
	liveServers
	stalled catalog.ServerID
}

func (s stalledServers) IsBackingOff(v *catalog.Server) bool { return v.ID == s.stalled }
