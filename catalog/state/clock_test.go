package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

// The replicated wall clock follows the leader's clock, even when the leader's clock jumps to a
// wrong time and back. Every such jump delays age-based deletion.
func TestClocks_After(t *testing.T) {
	const hour, day = catalog.Millis(3_600_000), catalog.Millis(86_400_000)
	for _, c := range []struct {
		name        string
		lease, wall catalog.Millis // times in the envelope (the initial clocks are {hour, day, 0})
		want        catalog.Clocks
	}{
		{"normal progress", 2 * hour, day + hour, catalog.Clocks{Lease: 2 * hour, Wall: day + hour, HeldUntil: 0}},
		{"no wall time", 2 * hour, 0, catalog.Clocks{Lease: 2 * hour, Wall: day, HeldUntil: 0}},
		{"an older command", hour - 5, day - 5, catalog.Clocks{Lease: hour, Wall: day, HeldUntil: 0}},
		{"a little ahead", hour, day + MaxClockStep, catalog.Clocks{Lease: hour, Wall: day + MaxClockStep, HeldUntil: 0}},
		{"a little behind", hour, day - MaxClockStep, catalog.Clocks{Lease: hour, Wall: day, HeldUntil: 0}},
		{"ahead", hour + 1, day + MaxClockStep + 2, catalog.Clocks{Lease: hour + 1, Wall: day + MaxClockStep + 2, HeldUntil: hour + 1 + AgeHold}},
		{"behind", hour, day - MaxClockStep - 1, catalog.Clocks{Lease: hour, Wall: day - MaxClockStep - 1, HeldUntil: hour + AgeHold}},
		{"after an outage", hour, 4 * day, catalog.Clocks{Lease: hour, Wall: 4 * day, HeldUntil: hour + AgeHold}},
	} {
		got := ClocksAfter(catalog.Clocks{Lease: hour, Wall: day}, Envelope{Lease: c.lease, Wall: c.wall})
		if got != c.want {
			t.Errorf("%s: clocks = %+v, want %+v", c.name, got, c.want)
		}
	}

	if got := ClocksAfter((catalog.Clocks{}), Envelope{Wall: 9 * day}); got != (catalog.Clocks{Wall: 9 * day}) {
		t.Errorf("clocks of a new cluster = %+v, want only the wall clock set", got)
	}

	held := ClocksAfter(catalog.Clocks{Lease: hour, Wall: day}, Envelope{Lease: hour, Wall: 9 * day})
	if h := held.Held(); h != AgeHold {
		t.Errorf("Held() = %d, want %d", h, AgeHold)
	}
	if later := ClocksAfter(held, Envelope{Lease: hour + AgeHold, Wall: 9*day + AgeHold}); later.Held() != 0 {
		t.Errorf("Held() = %d after AgeHold elapsed, want 0", later.Held())
	}
}

// A drop record with a timestamp in the future is purged without waiting for that time.
func TestSweepDropped_FromWrongTime(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(plainTable("shop.t", 1))
	right := h.env.Wall
	h.env.Wall += 400 * 86_400_000
	h.must(catalog.DropTable{Table: "shop.t"})
	h.purge("shop.t")
	h.mustNotChange(SweepDropped{Max: 10, Before: h.env.Wall})
	h.env.Wall = right
	h.mustNotChange(SweepDropped{Max: 10}) // without a cutoff time, no record is forgotten
	h.must(SweepDropped{Max: 10, Before: 1})
	for d := range h.last.DroppedTables() {
		t.Errorf("the drop record of %s was not purged", d.Path)
	}
}
