package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func paimonProperties(enabled string) []catalog.Property {
	return []catalog.Property{
		{Key: catalog.PropLakeFormat, Value: "paimon"},
		{Key: catalog.PropLakeEnabled, Value: enabled},
	}
}

// successors has the ways in which another table with 4 buckets takes over the lake table of d.t, given a state from
// before d.t was created.
var successors = map[string]func(h *history, before *State){
	"table is created again": func(h *history, _ *State) {
		h.must(catalog.DropTable{Table: "d.t"})
		h.must(historicalTable("d.t", 4, "false"))
	},
	"database is created again": func(h *history, _ *State) {
		h.must(catalog.DropDatabase{Name: "d", Cascade: true})
		h.must(catalog.CreateDatabase{Name: "d"})
		h.must(historicalTable("d.t", 4, "false"))
	},
	"successor is not partitioned": func(h *history, _ *State) {
		h.must(catalog.DropTable{Table: "d.t"})
		h.must(plainTable("d.t", 4, paimonProperties("true")...))
	},
	"successor is tiered later": func(h *history, _ *State) {
		h.must(catalog.DropTable{Table: "d.t"})
		h.must(plainTable("d.t", 4, paimonProperties("false")...))
		h.must(catalog.AlterTable{Table: "d.t", Set: paimonProperties("true")})
	},
	"successor is imported": func(h *history, _ *State) {
		exported := *h.table("d.t")
		exported.ID += 100
		exported.PendingRescale = catalog.PendingRescale{}
		exported.LastRescaleToken = 0
		h.must(catalog.DropTable{Table: "d.t"})
		h.must(syscmd.ImportBatch{Import: importID, Last: true, Tables: []syscmd.ImportTable{{Table: exported}}})
	},
	"restore removes the table": func(h *history, before *State) {
		h.restoreInto(before)
		h.must(historicalTable("d.t", 4, "false"))
	},
}

// wantRepair checks that d.t has a pending rescale to 4 buckets with a token above the given one, and confirms it.
func (h *history) wantRepair(above catalog.Revision) catalog.Revision {
	h.t.Helper()
	pending := h.table("d.t").PendingRescale
	if pending.Buckets != 4 || pending.Token <= above {
		h.t.Fatalf("pending rescale = %+v, want 4 buckets and a token above %d", pending, above)
	}
	confirmed := h.must(confirmation("d.t", pending))
	wantEqual(h.t, "pending after the repair", confirmed.PendingRescale, catalog.PendingRescale{})
	return pending.Token
}

func TestRescale_TokenBelongsToPath(t *testing.T) {
	for name, replace := range successors {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.must(catalog.CreateDatabase{Name: "d"})
			h.servers(1)
			before := h.last
			h.must(historicalTable("d.t", 4, "false"))
			late := confirmation("d.t", h.prepare("d.t", 8))
			late.TableID = catalog.Some(h.table("d.t").ID)

			// The writer may have died, so the successor repairs the lake table without a report.
			replace(h, before)
			token := h.wantRepair(late.Token)

			for _, late.Step = range []catalog.RescaleStep{catalog.RescaleConfirm, catalog.RescaleFail} {
				wantEqual(t, "table of the report", h.must(late).Table.V, h.table("d.t").ID)
				token = h.wantRepair(token)
			}

			late.Buckets = 4
			h.mustNotChange(late)
		})
	}
}

func TestRescale_RestoredPredecessorRepairsLake(t *testing.T) {
	h := tieredHistory(t)
	before := h.last
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(historicalTable("d.t", 4, "false"))
	wantEqual(t, "pending without an earlier token", h.table("d.t").PendingRescale, catalog.PendingRescale{})

	pending := h.prepare("d.t", 8)
	h.restoreInto(before)
	h.wantRepair(pending.Token)
}

func TestRescale_OutdatedReportConfirmsNothing(t *testing.T) {
	h := tieredHistory(t)
	dropped := catalog.Some(h.table("d.t").ID)
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(historicalTable("d.t", 4, "false"))
	h.mustReject(catalog.ErrTableNotExist,
		catalog.RescaleTable{Table: "d.t", TableID: dropped, Buckets: 8, Step: catalog.RescalePrepare})

	report := catalog.RescaleTable{Table: "d.t", TableID: dropped, Buckets: 4, Step: catalog.RescaleConfirm}
	result := h.outcomeOf(report)
	if err := checkCommitsRescale(report, &result); err == nil || err.Code != catalog.ErrTableNotExist {
		t.Errorf("a transaction with the report returns %v, want ErrTableNotExist", err)
	}

	report = confirmation("d.t", h.prepare("d.t", 8))
	report.TableID = dropped
	h.mustNotChange(report)
}
