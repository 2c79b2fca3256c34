package zkmigrate

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/stavetest"
)

// loaded returns a command that has read Stave's record, and done nothing else yet.
func loaded(t *testing.T, to *Stave) *migration {
	t.Helper()
	m, _, err := loadMigration(t.Context(), to, MigrateOptions{
		ImportOptions: ImportOptions{Log: t.Logf}, From: []string{"zk:2181"},
	})
	return must(m, err)(t)
}

func TestClaim_KeepsTheRecordOfANewerFence(t *testing.T) {
	inCluster(t, func(t *testing.T, _ *stavetest.Cluster, to *Stave) {
		first, second := loaded(t, to), loaded(t, to) // the second one reads a snapshot, or waits at its prompt
		first.source = sourceRecord{From: first.o.From, Fenced: true}
		must(0, sequence(t.Context(), first.claim, first.flushAll))(t)
		err := sequence(t.Context(), second.claim, second.flushAll)
		if !loaded(t, to).source.Fenced {
			t.Fatal("Stave has forgotten the fence, so no command can finish or remove it")
		}
		wantError(t, err, catalog.ErrVersionConflict, "cut-over")
		must(0, first.flushAndStop(t.Context()))(t)
	})
}

func TestFinish_IsNotConfusedWithAnotherCommandsStep(t *testing.T) {
	inCluster(t, func(t *testing.T, _ *stavetest.Cluster, to *Stave) {
		first, second := loaded(t, to), loaded(t, to)
		must(0, sequence(t.Context(), first.claim, first.flushAndStop))(t)
		second.token = first.token // a command that only has to finish does not claim the import
		must(0, first.flushAndStop(t.Context()))(t)
		if s, err := second.serve(t.Context()); !errors.Is(err, errTakenOver) {
			t.Errorf("serve() = %+v, %v; want an error, because Stave does not serve", s, err)
		}
	})
}
