package state

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// Rows must stop when the caller breaks out of the loop, at any row. Otherwise, the runtime panics.
func TestRows_StopsAtEveryRow(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.servers(0, 1)
	h.must(historicalTable("d.t", 2, "true"))
	h.create("d.t", "a", "b")
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("a")})
	h.must(catalog.PutKV{Key: "k"})
	h.must(catalog.RegisterClient{})
	for stop := range slices.Collect(h.last.Rows()) {
		n := 0
		for range h.last.Rows() {
			if n == stop {
				break
			}
			n++
		}
		if n != stop {
			t.Errorf("the iteration ended after %d rows, want %d", n, stop)
		}
	}
}
