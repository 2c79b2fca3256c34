package tablet

import (
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

func TestConduct_VerdictOnIncarnation(t *testing.T) {
	now := time.Unix(1000, 0)
	before := now.Add(-time.Second)
	evicted := conduct{evicted: 5, evictionTime: before, probation: time.Second + 1}
	cases := map[string]struct {
		conduct conduct
		record  *catalog.Server
		want    verdict
	}{
		"no record":           {conduct{}, nil, reliable},
		"alive":               {conduct{}, &catalog.Server{Incarnation: 5, Live: true}, reliable},
		"outdated record":     {conduct{}, &catalog.Server{Incarnation: 4}, reliable},
		"expired":             {conduct{}, &catalog.Server{Incarnation: 5}, departed},
		"draining":            {conduct{}, &catalog.Server{Incarnation: 5, Live: true, ShuttingDown: true}, departed},
		"replaced":            {conduct{}, &catalog.Server{Incarnation: 6, Live: true}, departed},
		"stalled and expired": {conduct{isStalled: true}, &catalog.Server{Incarnation: 5}, stalled},
		"evicted":             {evicted, nil, onProbation},
		"evicted and expired": {evicted, &catalog.Server{Incarnation: 5}, departed},
		"probation is over":   {conduct{evicted: 5, evictionTime: before, probation: time.Second}, nil, reliable},
		"restarted since":     {conduct{evicted: 4, evictionTime: now, probation: time.Hour}, nil, reliable},
	}
	for name, c := range cases {
		wantEqual(t, name, c.conduct.verdictOn(5, c.record, now), c.want)
	}
}

func TestConduct_StallNeedsOverdueBucketAndNoProgress(t *testing.T) {
	const maxLag = time.Second
	start := time.Unix(1000, 0)
	cases := map[string]struct {
		isOverdue bool
		silence   time.Duration
		want      bool
	}{
		"idle":            {false, time.Hour, false},
		"recent progress": {true, maxLag, false},
		"no progress":     {true, maxLag + 1, true},
	}
	for name, c := range cases {
		before := conduct{progressTime: start, isStalled: !c.want}
		after := before.afterRound(c.isOverdue, maxLag, start.Add(c.silence))
		wantEqual(t, name, after.isStalled, c.want)
		wantEqual(t, name+", then progress", after.afterProgress(start).isStalled, false)
	}
}
