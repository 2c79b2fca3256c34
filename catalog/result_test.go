package catalog

import "testing"

func TestResult_TruncationReleasesIDs(t *testing.T) {
	all := make([]IDRange, maxSpecs)
	r := Result{IDs: all}
	if r.trim(); &r.IDs[0] == &all[0] {
		t.Errorf("a result trimmed to %d ID ranges still keeps all %d in memory", len(r.IDs), len(all))
	}
}
