package router

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// react retries every retriable code, except for those that indicate a stale route.
func TestReact_Vectors(t *testing.T) {
	type row struct {
		Code      catalog.Code `json:"code"`
		Retriable bool         `json:"retriable"`
		Invalid   bool         `json:"invalid_metadata"`
	}
	for _, r := range testlayout.Vectors[row](t, "../../../testdata/vectors/errors.json", 75) {
		got := React(r.Code)
		if got.Retry != r.Retriable || got.Refresh != r.Invalid || got.Fail == (r.Retriable || r.Code == catalog.Done) {
			t.Errorf("react(%v) = %+v, want Retry = %v and Refresh = %v", r.Code, got, r.Retriable, r.Invalid)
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
			t.Errorf("react(%v) = %+v, want %+v", code, got, want)
		}
	}
}

// A route computed with too large a count refers to a nonexistent bucket. The refresh returns the
// actual count, and the request fails as stale.
func TestAfterRefresh_CountTooLarge(t *testing.T) {
	w := testlayout.New(t)
	w.Create("p1")
	pinned := w.Route(2, "p1")
	pinned.Count = 4
	pinned.Bucket = 2
	g := guard.New()
	if err := g.Apply(guard.Update{Activations: []guard.Activation{
		{Bucket: routing.TableBucket{Table: pinned.Table, Partition: pinned.Partition}, Count: 2, Leading: true},
	}}); err != nil {
		t.Fatal(err)
	}

	code := g.Check(pinned.Request())
	if code != catalog.ErrUnknownTableOrBucket || !React(code).Refresh {
		t.Fatalf("%v: %+v", code, React(code))
	}

	var stale *routing.StaleError
	if err := checkRefreshed(pinned, w.Layout(), 1, 10); !errors.As(err, &stale) || stale.Sent != 4 || stale.Count != 2 ||
		stale.Partition != "p1" || stale.Table != "d.t" {
		t.Errorf("checkRefreshed() = %v, want a StaleError for partition p1", err)
	}
	if err := checkReroute(pinned, w.Route(2, "p1")); err != nil {
		t.Errorf("checkReroute() with the corrected route = %v, want nil", err)
	}

	if err := checkReroute(pinned, pinned); !errors.Is(err, routing.ErrSameRoute) {
		t.Errorf("checkReroute() with the same route = %v, want ErrSameRoute", err)
	}
}

// A request with the correct count is retried until the attempt limit, unless its partition was
// replaced.
func TestAfterRefresh(t *testing.T) {
	w := testlayout.New(t)
	w.Create("p1")
	pinned := w.Route(2, "p1")
	if err := checkRefreshed(pinned, w.Layout(), 2, 3); err != nil {
		t.Error(err)
	}
	if err := checkRefreshed(pinned, w.Layout(), 3, 3); !errors.Is(err, routing.ErrAttempts) {
		t.Errorf("checkRefreshed() at the attempt limit = %v, want ErrAttempts", err)
	}

	w.Drop("p1")
	w.Create("p1")
	if err := checkRefreshed(pinned, w.Layout(), 1, 3); !errors.Is(err, catalog.ErrPartitionNotExists) {
		t.Errorf("checkRefreshed() for a recreated partition = %v, want PARTITION_NOT_EXISTS", err)
	}

	w.Create("p2")
	pinned = w.Route(2, "p2")
	table, history := pinned, pinned
	table.Table++
	history.Incarnation.Number++
	for what, other := range map[string]routing.Route{"table": table, "history": history} {
		if err := checkRefreshed(other, w.Layout(), 1, 3); !errors.Is(err, catalog.ErrTableNotExist) {
			t.Errorf("checkRefreshed() with a different %s = %v, want TABLE_NOT_EXIST", what, err)
		}
		if err := checkReroute(pinned, other); err != nil {
			t.Errorf("checkReroute() with the same IDs but a different %s = %v, want nil", what, err)
		}
		if pinned.BatchKey() == other.BatchKey() {
			t.Errorf("routes with a different %s have the same BatchKey, want different keys", what)
		}
	}

	unknown := *w.Layout().Table()
	unknown.Epoch = 1
	unknown.LegacyCount = catalog.Opt[int32]{}
	l, err := routing.NewLayout(pinned.Incarnation, w.State().Revision(), &unknown, []*catalog.Partition{
		{ID: pinned.Partition, Table: pinned.Table, Name: "p2", Legacy: true},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}

	var stale *routing.StaleError
	if err := checkRefreshed(pinned, l, 1, 3); !errors.Is(err, catalog.ErrStaleMetadata) || errors.As(err, &stale) {
		t.Errorf("checkRefreshed() with an unknown count = %v, want STALE_METADATA without a StaleError", err)
	}
}
