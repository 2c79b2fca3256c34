package sizing

import (
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/timepattern"
)

func TestDecide(t *testing.T) {
	const u = Unknown
	for _, tt := range []struct {
		name     string
		buckets  int32
		min, max int32
		recent   []int64 // the target is 10
		manual   catalog.Opt[int]
		want     int32
		reason   Reason
	}{
		{name: "on target", buckets: 8, recent: []int64{80, 80, 80}, want: 8, reason: NearTarget},
		{name: "at the edge", buckets: 8, recent: []int64{120, 120, 120}, want: 8, reason: NearTarget},
		{name: "growth", buckets: 8, recent: []int64{145, 121, 90, 138}, want: 13, reason: OffTarget},
		{name: "decline", buckets: 8, recent: []int64{30, 40, 80, 25}, want: 4, reason: OffTarget},
		{name: "spike", buckets: 8, recent: []int64{8000, 8000, 80, 80}, want: 8, reason: NearTarget},
		{name: "cycle", buckets: 8, recent: []int64{800, 8, 8, 800, 8, 8, 800, 8, 8}, want: 80, reason: OffTarget},
		{name: "two busy days", buckets: 8, recent: []int64{80, 80, 8, 8, 8, 8}, want: 8, reason: MayBeBusier},
		{name: "no partitions", buckets: 8, want: 8, reason: LittleEvidence},
		{name: "two partitions", buckets: 8, recent: []int64{800, 800, u}, want: 8, reason: LittleEvidence},
		{name: "a long weekend", buckets: 8, recent: []int64{1, 1, 1}, want: 8, reason: MayBeBusier},
		{name: "two unknown", buckets: 8, recent: []int64{1, 1, 1, 1, 1, u, u}, want: 8, reason: MayBeBusier},
		{name: "one unknown", buckets: 8, recent: []int64{1, 1, 1, 1, 1, 1, u}, want: 1, reason: OffTarget},
		{name: "a low count does not alternate", buckets: 2, recent: []int64{13, 13, 13, 13}, want: 2, reason: NoBetterCount},
		{name: "highest count", buckets: 8, max: 12, recent: []int64{800, 800, 800}, want: 12, reason: OffTarget},
		{name: "lowest count", buckets: 4, min: 4, recent: []int64{1, 1, 1, 1}, want: 4, reason: NoBetterCount},
		{name: "below the range", buckets: 1, min: 4, manual: catalog.Some(0), want: 4, reason: OutOfRange},
		{name: "above the range", buckets: 9, max: 4, want: 4, reason: OutOfRange},
		{name: "default maximum", buckets: 8, recent: []int64{1e9, 1e9, math.MaxInt64}, want: 1024, reason: OffTarget},
		{name: "above the default maximum", buckets: 1500, recent: []int64{1e9, 1e9, 1e9}, want: 1500, reason: NoBetterCount},
		{name: "database limit", buckets: 8, max: 9000, recent: []int64{1e9, 1e9, 1e9}, want: 2000, reason: OffTarget},
		{name: "range above the limit", buckets: 8, min: 3000, want: 8, reason: NoAllowedCount},
		{name: "manual", buckets: 64, manual: catalog.Some(2), recent: []int64{8, 8, 8, 8}, want: 64, reason: ManualCount},
		{name: "after manual", buckets: 64, manual: catalog.Some(3), recent: []int64{8, 8, 8, 8}, want: 1, reason: OffTarget},
	} {
		f := Facts{
			Target:  catalog.SizeTarget{Bytes: 10, MinBuckets: tt.min, MaxBuckets: tt.max},
			Buckets: tt.buckets, Limit: 2000, Window: windowOf(timepattern.Day), SinceManual: tt.manual,
		}
		for _, bytes := range tt.recent {
			f.Recent = append(f.Recent, Period{Bytes: max(bytes, 0), IsUnreported: bytes == Unknown})
		}

		if d := Decide(f); d.Buckets != tt.want || d.Reason != tt.reason {
			t.Errorf("%s: got %+v (%s), want %d buckets for reason %d", tt.name, d, d.Explain(f), tt.want, tt.reason)
		}
	}
}

func drawFacts(t *rapid.T) Facts {
	period := rapid.Custom(func(t *rapid.T) Period {
		return Period{Bytes: rapid.Int64Range(1, 400).Draw(t, "bytes"), IsLate: rapid.Bool().Draw(t, "is late")}
	})
	window := windowOf(rapid.SampledFrom([]timepattern.Unit{timepattern.Hour, timepattern.Day, timepattern.Month}).
		Draw(t, "unit"))
	periods := rapid.IntRange(0, min(window.Periods, 200)).Draw(t, "periods")

	return Facts{
		Target:  catalog.SizeTarget{Bytes: 10},
		Buckets: rapid.Int32Range(1, 20).Draw(t, "buckets"),
		Limit:   100,
		Window:  window,
		Recent:  rapid.SliceOfN(period, periods, periods).Draw(t, "recent"),
	}
}

// The leader decides every few seconds, so the same sizes must not cause a second rescale.
func TestDecide_IsStable(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := drawFacts(t)
		f.Buckets = Decide(f).Buckets
		if again := Decide(f); again.Buckets != f.Buckets {
			t.Fatalf("the count went on from %d to %d", f.Buckets, again.Buckets)
		}
	})
}

// While the reports reach a new leader one by one, it must not change a count that its predecessor had kept.
func TestDecide_MissingReportsCauseNoRescale(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		complete := drawFacts(t)
		complete.Buckets = Decide(complete).Buckets

		partial := complete
		partial.Recent = slices.Clone(complete.Recent)
		for i := range partial.Recent {
			if rapid.Bool().Draw(t, "is unknown") {
				partial.Recent[i].IsUnreported = true
				partial.Recent[i].Bytes = rapid.Int64Range(0, complete.Recent[i].Bytes).Draw(t, "recorded")
			}
		}
		if d := Decide(partial); d.Buckets != complete.Buckets {
			t.Fatalf("with the sizes %v, the count went from %d to %d", partial.Recent, complete.Buckets, d.Buckets)
		}
	})
}
