package state

import (
	"fmt"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// sizedOrders creates shop.orders with a schedule and a target, and returns a command that records the sizes.
func (h *history) sizedOrders(sizes ...catalog.PeriodSize) RecordPeriodSizes {
	id := h.orders(4).ID
	h.must(setTarget("1GiB", "1", "8"))
	h.must(catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{
		{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropAutoRetention, Value: "-1"},
	}})
	return RecordPeriodSizes{Table: id, First: "1", End: "9", Sizes: sizes}
}

func TestRecordPeriodSizes_MergesWithinTheWindow(t *testing.T) {
	h := newHistory(t)
	c := h.sizedOrders([]catalog.PeriodSize{{Period: "1"}, {Period: "2", Bytes: 5}, {Period: "3"}, {Period: "8"}}...)
	h.must(c)
	h.mustNotChange(c)

	h.must(RecordPeriodSizes{Table: c.Table, First: "2", End: "8", Sizes: []catalog.PeriodSize{
		{Period: "2", Bytes: 1, Epoch: 1}, {Period: "3", Bytes: 7, IsLate: true}, {Period: "4", IsLate: true},
	}})
	wantEqual(t, "sizes", h.table("shop.orders").PeriodSizes, []catalog.PeriodSize{
		{Period: "2", Bytes: 5, Epoch: 1}, {Period: "3", Bytes: 7}, {Period: "4", IsLate: true},
	})
}

func TestRecordPeriodSizes_IsNoChangeOfTheTable(t *testing.T) {
	h := newHistory(t)
	c := h.sizedOrders(catalog.PeriodSize{Period: "1"})
	before := h.last
	revision := h.table("shop.orders").Revision

	_, event := h.try(c)
	wantEqual(t, "has an event", event != nil, false)
	wantEqual(t, "revision", h.table("shop.orders").Revision, revision)
	wantEqual(t, "same hash", h.last.Hash() == before.Hash(), false)
	wantEqual(t, "quota", h.last.QuotaUsed()-before.QuotaUsed(), int64(periodSizesSize(c.Sizes)))
}

func TestRecordPeriodSizes_KeepsTheNewest(t *testing.T) {
	h := newHistory(t)
	c := h.sizedOrders(catalog.PeriodSize{Period: "1"})
	h.must(c)

	c.Sizes = nil
	for i := range maxPeriodSizes {
		c.Sizes = append(c.Sizes, catalog.PeriodSize{Period: fmt.Sprintf("2%04d", i)})
	}
	h.must(c)
	wantEqual(t, "sizes", h.table("shop.orders").PeriodSizes, c.Sizes)

	c.Sizes = append(c.Sizes, catalog.PeriodSize{Period: "3"})
	h.mustReject(catalog.ErrInvalidArgument, c, "want at most 1024")
}

func TestRecordPeriodSizes_Rejections(t *testing.T) {
	h := newHistory(t)
	c := h.sizedOrders(catalog.PeriodSize{Period: "2"}, catalog.PeriodSize{Period: "1"})
	h.mustReject(catalog.ErrInvalidArgument, c, "ascending")

	c.Sizes = []catalog.PeriodSize{{Period: "1", Bytes: -1}}
	h.mustReject(catalog.ErrInvalidArgument, c, "is -1")

	c.Sizes = []catalog.PeriodSize{{Period: "1"}}
	h.must(catalog.SetLimits{Database: "shop", Limits: catalog.Limits{Bytes: 1}})
	h.mustReject(catalog.ErrNoSpace, c)

	h.must(catalog.DropTable{Table: "shop.orders"})
	h.mustReject(catalog.ErrTableNotExist, c)
}

// Without its schedule, a table can get another time unit, for which the sizes would be wrong.
func TestRecordPeriodSizes_EndWithTheTargetOrTheSchedule(t *testing.T) {
	for _, reset := range [][]string{
		{catalog.PropAutoEnabled}, {catalog.PropTargetSize, catalog.PropMinBuckets, catalog.PropMaxBuckets},
	} {
		h := newHistory(t)
		c := h.sizedOrders(catalog.PeriodSize{Period: "1"})
		h.must(c)
		h.must(setTarget("2GiB", "1", "8"))
		h.must(catalog.DropTable{Table: "shop.orders"})
		h.must(catalog.Undrop{Table: "shop.orders"})
		wantEqual(t, "sizes", h.table("shop.orders").PeriodSizes, c.Sizes)

		h.must(catalog.AlterTable{Table: "shop.orders", Reset: reset})
		wantEqual(t, "sizes", len(h.table("shop.orders").PeriodSizes), 0)
		h.mustReject(catalog.ErrVersionConflict, c)
	}
}
