package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

func setTarget(size, lowest, highest string) catalog.AlterTable {
	return catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{
		{Key: catalog.PropTargetSize, Value: size},
		{Key: catalog.PropMinBuckets, Value: lowest},
		{Key: catalog.PropMaxBuckets, Value: highest},
	}}
}

func TestSizeTarget_RejectsInvalidProperties(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.mustReject(catalog.ErrInvalidConfig, setTarget("1.5GiB", "1", "8"), catalog.PropTargetSize, "1.5GiB", "whole number")
	h.mustReject(catalog.ErrInvalidConfig, setTarget("1GiB", "0", "8"), catalog.PropMinBuckets)
	h.mustReject(catalog.ErrInvalidConfig, setTarget("1GiB", "9", "8"), "is 9, want at most", "which is 8")

	h.must(setTarget("1GiB", "2", "8"))
	h.mustReject(catalog.ErrInvalidConfig,
		catalog.AlterTable{Table: "shop.orders", Reset: []string{catalog.PropTargetSize}}, "reset them together")
}

func TestSizeTarget_LimitsManualRescale(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.must(setTarget("1GiB", "2", "8"))
	h.mustReject(
		catalog.ErrInvalidAlterTable,
		catalog.RescaleTable{Table: "shop.orders", Buckets: 1},
		"below",
		"which is 2",
	)
	h.mustReject(
		catalog.ErrInvalidAlterTable,
		catalog.RescaleTable{Table: "shop.orders", Buckets: 9},
		"above",
		"which is 8",
	)
	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 8})
}

// An operator can change the table between the leader's decision and its command.
func TestSizeTarget_RejectsOvertakenEstimate(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	estimate := catalog.SizeEstimate{TargetBytes: 1 << 30, PartitionBytes: 8 << 30, Partitions: 7}
	rescale := catalog.RescaleTable{Table: "shop.orders", Buckets: 8, Estimate: estimate}

	h.must(setTarget("1GiB", "1", "8"))
	h.mustReject(catalog.ErrVersionConflict, rescale)

	h.must(catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{
		{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropAutoRetention, Value: "-1"},
	}})
	h.must(setTarget("2GiB", "1", "8"))
	h.mustReject(catalog.ErrVersionConflict, rescale)

	h.must(setTarget("1GiB", "1", "8"))
	h.must(rescale)
	if got := h.table("shop.orders").History[1].Estimate; got != estimate {
		t.Errorf("the history has the estimate %+v, want %+v", got, estimate)
	}
}

func TestSizeTarget_LowestCountIsTheDefault(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.must(catalog.CreateTable{
		Table: "shop.users", Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}},
		Properties: setTarget("1GiB", "3", "8").Set,
	})
	if got := h.table("shop.users").Buckets; got != 3 {
		t.Errorf("the table has %d buckets, want 3", got)
	}
}
