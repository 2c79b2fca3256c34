package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestResult_TruncationReleasesIDs(t *testing.T) {
	all := make([]catalog.IDRange, maxSpecs)
	r := catalog.Result{IDs: all}
	if trimResult(&r); &r.IDs[0] == &all[0] {
		t.Errorf("a result trimmed to %d ID ranges still keeps all %d in memory", len(r.IDs), len(all))
	}
}
