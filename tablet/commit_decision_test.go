package tablet

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestDecideCommit(t *testing.T) {
	type ends = []catalog.LogOffset
	cases := map[string]struct {
		change func(*commitFacts)
		want   commitDecision
	}{
		"all have the records": {func(*commitFacts) {}, commitDecision{committed: 9}},
		"no follower":          {func(f *commitFacts) { f.awaited = nil }, commitDecision{committed: 9}},
		"leader is behind":     {func(f *commitFacts) { f.stored = 7 }, commitDecision{committed: 7}},
		"follower is behind":   {func(f *commitFacts) { f.awaited = ends{9, 6} }, commitDecision{committed: 6}},
		"follower is unknown": {
			func(f *commitFacts) { f.awaited = ends{unknownOffset, 9} }, commitDecision{committed: 3},
		},
		"ISR is too small":       {func(f *commitFacts) { f.hasMinISR = false }, commitDecision{committed: 3}},
		"only inherited records": {func(f *commitFacts) { f.stored = 5 }, commitDecision{committed: 3}},
		"joining follower is behind the high watermark": {
			func(f *commitFacts) {
				f.committed = 8
				f.awaited = ends{6}
			},
			commitDecision{committed: 8},
		},
		"cluster does not know of a lagging replica": {
			func(f *commitFacts) { f.mustDeclareDegraded = true }, commitDecision{committed: 3, awaitsDegraded: true},
		},
		"no record waits for that": {
			func(f *commitFacts) {
				f.mustDeclareDegraded = true
				f.committed = 9
			},
			commitDecision{committed: 9},
		},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			facts := commitFacts{committed: 3, epochStart: 5, stored: 9, awaited: ends{9, 9}, hasMinISR: true}
			c.change(&facts)
			if got := decideCommit(facts); got != c.want {
				t.Errorf("decideCommit(%+v) = %+v, want %+v", facts, got, c.want)
			}
		})
	}
}
