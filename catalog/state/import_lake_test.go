package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// importInto imports d.t and its partitions from another cluster.
func importInto(t *testing.T, source *history) *history {
	t.Helper()
	table := source.table("d.t")
	batch := syscmd.ImportBatch{
		Import:    importID,
		Last:      true,
		Counters:  catalog.Some(syscmd.ImportCounters{NextLeaderEpoch: source.last.NextLeaderEpoch()}),
		Databases: []catalog.Database{{Name: "d"}},
		Tables:    []syscmd.ImportTable{{Table: *table}},
	}
	for p := range source.last.Partitions(table.ID, "") {
		batch.Partitions = append(batch.Partitions,
			syscmd.ImportPartition{Table: p.Table, ID: p.ID, Name: p.Name, Buckets: p.Buckets, Epoch: p.Epoch})
	}

	h := newHistory(t)
	h.must(batch)
	return h
}

// A lake table skips a write with a lower token, and the rescale would commit without it.
func TestImport_RescaleTokensKeepIncreasing(t *testing.T) {
	h := tieredHistory(t)
	h.rev += 10 * RestoreGap
	h.rescaleWithLake("d.t", 8)
	inLake := h.table("d.t").Revision - 1

	wantHigher := func(when string, pending catalog.PendingRescale) {
		t.Helper()
		if pending.Token <= inLake {
			t.Errorf("%s: token = %d, but the lake table has %d", when, pending.Token, inLake)
		}
		inLake = max(inLake, pending.Token)
	}

	h = importInto(t, h)
	replaced := h.prepare("d.t", 6)
	wantHigher("after an import", replaced)
	wantHigher("when replacing a rescale", h.prepare("d.t", 12))
	wantHigher("after a late write", h.must(confirmation("d.t", replaced)).PendingRescale)

	h = importInto(t, h)
	h.must(confirmation("d.t", h.table("d.t").PendingRescale))
	snapshot := h.last
	wantHigher("after a second import", h.prepare("d.t", 2))

	restored, _ := New().PrepareRestore(snapshot, catalog.Incarnation{Number: 1}).Table("d.t")
	wantHigher("after a restore", restored.PendingRescale)
}
