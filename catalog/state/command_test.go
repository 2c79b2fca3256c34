package state

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func TestCommands_AreClassified(t *testing.T) {
	cases := []struct {
		cmd                 catalog.Command
		isPublic, isControl bool
	}{
		{catalog.PutKV{}, true, false},
		{catalog.SetLimits{}, true, true},
		{syscmd.AdjustISR{}, true, true},
		{syscmd.ReportUnassigned{}, true, true},
		{catalog.Revoke{}, true, true},
		{ExpireClients{}, false, false},
		{NewTerm{}, false, true},
		{&catalog.Revoke{}, false, false},
	}
	for _, c := range cases {
		wantEqual(t, c.cmd.Kind().String(), []bool{IsPublic(c.cmd), IsControl(c.cmd)}, []bool{c.isPublic, c.isControl})
	}

	wantEqual(t, "number of kinds", len(Kinds()), len(commandsByType))
	if _, err := NewCommand(0, nil); !errors.Is(err, catalog.ErrUnknownCommand) {
		t.Errorf("NewCommand(0) = %v, want UNKNOWN_COMMAND", err)
	}
}
