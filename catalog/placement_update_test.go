package catalog

import "testing"

// Partitions with equal placements share one update, but each of them is counted.
func TestEachPlaced_EqualPlacements(t *testing.T) {
	h := placed(t, 1, "1", 2)
	h.create("d.t", "a", "b", "c")
	if r := h.must(ElectLeaders{Reason: ElectControlledShutdown, Server: Some[ServerID](0)}); r.Count != 6 {
		t.Errorf("the server still leads %d buckets, want 6", r.Count)
	}
	tx := h.last.Begin()
	calls := 0
	tally := tx.eachPlaced(serverSet(ids(0)), func(_ bool, s BucketState, _ []ServerID) (BucketState, bool) {
		calls++
		s.BucketEpoch++
		return s, true
	})
	if want := (bucketTally{changed: 6}); tally != want || calls != 2 {
		t.Errorf("eachPlaced() = %+v after %d calls, want %+v after 2", tally, calls, want)
	}
}

// The update of a placement also depends on whether its table has standby replicas.
func TestPlacementUpdater_Standby(t *testing.T) {
	u := placementUpdater{
		tx: NewState().Begin(), on: serverSet(ids(0)), known: map[placementInput]placementUpdate{},
		change: func(standby bool, s BucketState, _ []ServerID) (BucketState, bool) { return s, standby },
	}
	p := NewPlacement([]Bucket{{Replicas: ids(0)}})
	if with, without := u.update(true, p), u.update(false, p); with == nil || without != nil {
		t.Errorf("changed with standby: %t, without: %t; want true and false", with != nil, without != nil)
	}
}
