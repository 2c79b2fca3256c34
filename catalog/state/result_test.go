package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestResult_TruncationReleasesIDs(t *testing.T) {
	all := make([]catalog.IDRange, maxSpecs)
	r := catalog.Result{Partitions: all}
	trimResult(&r)
	if &r.Partitions[0] == &all[0] {
		t.Errorf("a result trimmed to %d ID ranges still keeps all %d in memory", len(r.Partitions), len(all))
	}
}
