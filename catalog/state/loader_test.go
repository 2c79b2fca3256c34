package state

import (
	"fmt"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// A Loader counts a placement once for all partitions that share it, and must arrive at the loads of a scan.
func TestLoader_CountsLoads(t *testing.T) {
	h := newHistory(t)
	h.servers(0, 1, 2)
	h.orders(4)
	create := catalog.CreatePartitions{Table: "shop.orders"}
	for i := range 5000 { // more than it defers
		create.Specs = append(create.Specs, dt(fmt.Sprint(i))...)
	}
	h.must(create)
	original := h.tx.Publish()

	for _, sharesPlacements := range []bool{false, true} {
		shared := map[catalog.Placement]*catalog.Placement{}
		loader := NewLoader()
		for row := range original.Rows() {
			if p, ok := row.(*catalog.Partition); ok {
				if shared[*p.Placement] == nil || !sharesPlacements {
					shared[*p.Placement] = new(*p.Placement)
				}
				copied := *p
				copied.Placement = shared[*p.Placement]
				row = &copied
			}
			loader.Add(row)
		}

		if err := loader.FinishUnverified(original.Revision()).Check(); err != nil {
			t.Errorf("shared placements = %t: %v", sharesPlacements, err)
		}
	}
}
