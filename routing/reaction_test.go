package routing

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func (w *testCatalog) route(a int32, dt string) Route {
	w.t.Helper()
	r, err := w.layout().Route(row(a, dt), &Scratch{})
	if err != nil {
		w.t.Fatal(err)
	}
	return r
}

// React retries every retriable code, except for those that indicate a stale route.
func TestReact_Vectors(t *testing.T) {
	type row struct {
		Code      catalog.Code `json:"code"`
		Retriable bool         `json:"retriable"`
		Invalid   bool         `json:"invalid_metadata"`
	}
	for _, r := range readVectors[row](t, "errors.json", 75).Rows {
		got := React(r.Code)
		if got.Retry != r.Retriable || got.Refresh != r.Invalid || got.Fail == (r.Retriable || r.Code == catalog.Done) {
			t.Errorf("React(%v) = %+v, want Retry = %v and Refresh = %v", r.Code, got, r.Retriable, r.Invalid)
		}
	}
}

// A stale lookup fails immediately and evicts the partition. A leader change is retried
// transparently.
func TestReact_StaleRouteAndLeaderChange(t *testing.T) {
	for code, want := range map[catalog.Code]Reaction{
		catalog.ErrStaleMetadata:       {Fail: true, DropPartition: true},
		catalog.ErrPartitionNotExists:  {Fail: true, DropPartition: true},
		catalog.ErrTableNotExist:       {Fail: true, DropTable: true},
		catalog.ErrNotLeaderOrFollower: {Refresh: true, Retry: true},
		catalog.Done:                   {},
		catalog.Code(31_000):           {Fail: true},
	} {
		if got := React(code); got != want {
			t.Errorf("React(%v) = %+v, want %+v", code, got, want)
		}
	}
}

// A route computed with too large a count refers to a nonexistent bucket. The refresh returns the
// actual count, and the request fails as stale.
func TestAfterRefresh_CountTooLarge(t *testing.T) {
	w := newTestCatalog(t)
	w.create("p1")
	pinned := w.route(2, "p1")
	pinned.Count, pinned.Bucket = 4, 2
	g := guardOf(w.layout())
	code := g.Check(pinned.Request())
	if code != catalog.ErrUnknownTableOrBucket || !React(code).Refresh {
		t.Fatalf("%v: %+v", code, React(code))
	}
	var stale *StaleError
	if err := AfterRefresh(pinned, w.layout(), 1, 10); !errors.As(err, &stale) || stale.Sent != 4 || stale.Count != 2 ||
		stale.Partition != "p1" || stale.Table != "d.t" {
		t.Errorf("AfterRefresh() = %v, want a StaleError for partition p1", err)
	}
	if err := CheckReroute(pinned, w.route(2, "p1")); err != nil {
		t.Errorf("CheckReroute() with the corrected route = %v, want nil", err)
	}
	if err := CheckReroute(pinned, pinned); !errors.Is(err, ErrSameRoute) {
		t.Errorf("CheckReroute() with the same route = %v, want ErrSameRoute", err)
	}
}

// A request with the correct count is retried until the attempt limit, unless its partition was
// replaced.
func TestAfterRefresh(t *testing.T) {
	w := newTestCatalog(t)
	w.create("p1")
	pinned := w.route(2, "p1")
	if err := AfterRefresh(pinned, w.layout(), 2, 3); err != nil {
		t.Error(err)
	}
	if err := AfterRefresh(pinned, w.layout(), 3, 3); !errors.Is(err, ErrAttempts) {
		t.Errorf("AfterRefresh() at the attempt limit = %v, want ErrAttempts", err)
	}
	w.drop("p1")
	w.create("p1")
	if err := AfterRefresh(pinned, w.layout(), 1, 3); !errors.Is(err, catalog.ErrPartitionNotExists) {
		t.Errorf("AfterRefresh() for a recreated partition = %v, want PARTITION_NOT_EXISTS", err)
	}
	w.create("p2")
	pinned = w.route(2, "p2")
	table, history := pinned, pinned
	table.Table++
	history.Incarnation.Number++
	for what, other := range map[string]Route{"table": table, "history": history} {
		if err := AfterRefresh(other, w.layout(), 1, 3); !errors.Is(err, catalog.ErrTableNotExist) {
			t.Errorf("AfterRefresh() with a different %s = %v, want TABLE_NOT_EXIST", what, err)
		}
		if err := CheckReroute(pinned, other); err != nil {
			t.Errorf("CheckReroute() with the same IDs but a different %s = %v, want nil", what, err)
		}
		if pinned.BatchKey() == other.BatchKey() {
			t.Errorf("routes with a different %s have the same BatchKey, want different keys", what)
		}
	}
	unknown := *w.layout().table
	unknown.Epoch, unknown.LegacyCount = 1, catalog.Opt[int32]{}
	l, err := NewLayout(pinned.Incarnation, w.rev, &unknown, []*catalog.Partition{
		{ID: pinned.Partition, Table: pinned.Table, Name: "p2", Legacy: true},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
	var stale *StaleError
	if err := AfterRefresh(pinned, l, 1, 3); !errors.Is(err, catalog.ErrStaleMetadata) || errors.As(err, &stale) {
		t.Errorf("AfterRefresh() with an unknown count = %v, want STALE_METADATA without a StaleError", err)
	}
}

// The count is pinned when a row is routed, and rows of different counts never share a batch.
func TestRoute_PinsCount(t *testing.T) {
	w := newTestCatalog(t)
	w.create("p1")
	first := w.route(3, "p1")
	other := first
	other.Count = 4
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
	if r := first.Request(); r.Count != 2 || r.Bucket.Bucket != first.Bucket {
		t.Errorf("Request() = %+v, want the route's bucket and count 2", r)
	}
	if again := w.route(3, "p1"); first.BatchKey() != again.BatchKey() {
		t.Error("routes with the same bucket count have different batch keys, want the same key")
	}
	if first.BatchKey() == other.BatchKey() {
		t.Error("routes with different bucket counts have the same batch key, want different keys")
	}
}
