package server

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/healthcode"
)

// The metrics and the alert only know the codes of the conditions.
func TestReshardConditions_LimitHidesNoCode(t *testing.T) {
	table := &catalog.Table{Path: "shop.t"}
	stalled := state.StalledReshard{Table: table, Reshard: &catalog.Reshard{}}
	failed := state.StalledReshard{Table: table, Reshard: &catalog.Reshard{HasFailed: true}}
	reshards := append(slices.Repeat([]state.StalledReshard{failed}, maxNamedTables+1), stalled)

	var got []string
	for _, c := range reshardConditions(t.Context(), reshards) {
		got = append(got, c.GetCode())
	}

	want := append(slices.Repeat([]string{healthcode.ReshardFailed}, maxNamedTables), healthcode.ReshardStalled)
	if !slices.Equal(got, want) {
		t.Errorf("the codes are %v, want %v", got, want)
	}
}
