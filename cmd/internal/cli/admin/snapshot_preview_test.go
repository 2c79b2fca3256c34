package admin

import (
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testlayout"
)

func TestRestorePreview_NamesCommittedReshard(t *testing.T) {
	for partition, name := range map[string]string{"": "d.t", "p": "d.t/p"} {
		w := testlayout.New(t)
		w.AddCopyingServer()
		if partition == "" {
			w.RemovePartitionKey()
		} else {
			w.Create(partition)
		}

		saved := w.State()
		source := w.StartReshard(partition, 5)
		w.EndReshardPhase(source)
		if losses := compareStates(w.State(), saved).Losses; len(losses) > 0 {
			t.Errorf("losses of %s before the commit = %v, want none", name, losses)
		}

		w.EndReshardPhase(source)
		preview := compareStates(w.State(), saved)
		want := `the restore undoes 1 reshard: "` + name + `"; rows that were written after the switch are no longer served`
		if !slices.ContainsFunc(preview.lines(), func(line string) bool { return strings.HasPrefix(line, want) }) {
			t.Errorf("preview = %q, want a line that starts with %q", preview.lines(), want)
		}
		if losses := compareStates(w.State(), w.State()).Losses; len(losses) > 0 {
			t.Errorf("losses of %s with a snapshot after the commit = %v, want none", name, losses)
		}
	}
}
