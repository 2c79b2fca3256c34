package state

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/syscmd"
)

func TestAutoPartition_KeyType(t *testing.T) {
	for _, tc := range []struct {
		typ    datatype.Type
		format string
		valid  bool
	}{
		{"STRING", "yyyy-MM-dd", true},
		{"CHAR(8)", "yyyyMMdd", true},
		{"INT", "yyyyMMdd", true},
		{"DATE", "yyyy-MM-dd", true},
		{"TIMESTAMP(3)", "yyyyMMdd", false},
		{"TIMESTAMP_LTZ(3)", "yyyy-MM-dd", false},
		{"TIME(0)", "yyyyMMdd", false},
		{"CHAR(8)", "yyyy-MM-dd", false},
		{"INT", "yyyy-MM-dd", false},
		{"SMALLINT", "yyyyMMdd", false},
		{"DOUBLE", "yyyyMMdd", false},
		{"DATE", "yyyyMMdd", false},
	} {
		t.Run(string(tc.typ)+" "+tc.format, func(t *testing.T) {
			h := newHistory(t)
			h.must(catalog.CreateDatabase{Name: "d"})
			create := catalog.CreateTable{
				Table: "d.t", Columns: []catalog.NewColumn{{Name: "dt", Type: tc.typ}}, PartitionKeys: []string{"dt"},
				Properties: []catalog.Property{
					{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropAutoFormat, Value: tc.format},
				},
			}
			if tc.valid {
				h.must(create)
			} else {
				h.mustReject(catalog.ErrInvalidTable, create, "auto partition key 'dt'")
				enable := catalog.AlterTable{Table: "d.t", Set: create.Properties}
				create.Properties = nil
				h.must(create)
				h.mustReject(catalog.ErrInvalidTable, enable, "auto partition key 'dt'")

				exported := *h.table("d.t")
				exported.Properties = enable.Set
				if _, err := newImportedTable(&exported, catalog.MaxLimits()); err != nil {
					t.Errorf("import: %v", err)
				}
			}
		})
	}
}

// sealedHistory returns a history in which partition p of the tiered table d.t is sealed. Server 1 leads its 4 buckets.
func sealedHistory(t *testing.T) *history {
	h := tieredHistory(t)
	h.servers(1)
	h.create("d.t", "p")
	h.must(h.expiry())
	return h
}

func (h *history) expiry() ExpirePartitions {
	t := h.table("d.t")
	return ExpirePartitions{Table: t.ID, Revision: t.Revision, Expired: []catalog.PartitionID{h.partition("d.t", "p").ID}}
}

func (h *history) endReport(bucket catalog.BucketID, end catalog.LogOffset) syscmd.SealedEnd {
	p := h.partition("d.t", "p")
	_, epoch := p.Placement.Leader(int(bucket))
	return syscmd.SealedEnd{
		Bucket:      catalog.BucketRef{Table: p.Table, Partition: catalog.Some(p.ID), Bucket: bucket},
		LeaderEpoch: epoch, Seal: p.Seal(), End: catalog.LogPosition{Offset: end, Epoch: epoch},
	}
}

func (h *history) reportEnds(reports ...syscmd.SealedEnd) []catalog.Code {
	return h.must(syscmd.ReportSealed{Server: 1, Incarnation: h.incarnation(1), Buckets: reports}).Buckets
}

func TestExpiry_RejectsStaleDecisions(t *testing.T) {
	h := sealedHistory(t)
	otherSeal := h.endReport(0, 5)
	otherSeal.Seal--
	otherEpoch := h.endReport(1, 5)
	otherEpoch.LeaderEpoch++

	codes := h.reportEnds(otherSeal, otherEpoch, h.endReport(2, 5))
	want := []catalog.Code{catalog.ErrInvalidUpdateVersion, catalog.ErrFencedLeaderEpoch, catalog.Done}
	if ends := h.partition("d.t", "p").Expiry.Ends; !slices.Equal(codes, want) || slices.Index(ends, atOffset(5)) != 2 {
		t.Errorf("got codes %v and ends %v, want %v and only the end of bucket 2", codes, ends, want)
	}

	planned := h.expiry()
	h.must(catalog.AlterTable{Table: "d.t", Set: []catalog.Property{{Key: catalog.PropAutoRetention, Value: "99"}}})
	h.mustReject(catalog.ErrVersionConflict, planned)
}

func TestExpiry_LaterEndRestartsGracePeriod(t *testing.T) {
	h := sealedHistory(t)
	h.reportEnds(h.endReport(0, 0), h.endReport(1, 0), h.endReport(2, 0))
	h.mustNotChange(h.expiry())

	for _, end := range []catalog.LogOffset{0, 1} {
		h.reportEnds(h.endReport(3, end))
		h.must(h.expiry())
		if inGrace := h.partition("d.t", "p").Expiry.GraceTime != 0; inGrace != (end == 0) {
			t.Errorf("with end %d and nothing in the lake, grace period = %t", end, inGrace)
		}
	}
}

func TestExpiry_RestoreUnseals(t *testing.T) {
	h := sealedHistory(t)
	restored := h.last.PrepareRestore(h.last, catalog.Incarnation{Number: h.last.Incarnation().Number + 1})
	if p, _ := restored.PartitionByID(h.partition("d.t", "p").ID); p.Expiry != nil {
		t.Errorf("expiry = %+v, want none", p.Expiry)
	}
}
