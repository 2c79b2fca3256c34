package tables

import (
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

func TestProgressBar_Remaining(t *testing.T) {
	var bar progressBar
	start := time.Now()
	for _, step := range []struct {
		second      time.Duration
		copied, end catalog.LogOffset
		want        time.Duration
	}{
		{second: 0, copied: 0, end: 1000},
		{second: 1, copied: 10, end: 1000},
		{second: 10, copied: 100, end: 1000, want: 90 * time.Second},
		{second: 20, copied: 200, end: 1100, want: 180 * time.Second}, // the writes take half of the speed
		{second: 80, copied: 200, end: 1100},                          // nothing was gained within a minute
		{second: 90, copied: 650, end: 1100, want: 10 * time.Second},
	} {
		r := &catalog.Reshard{Copies: []catalog.BucketCopy{
			{Stage: catalog.CopyBehind, Part: catalog.CopyLog, Copied: step.copied, End: step.end},
		}}
		if got := bar.remaining(r, start.Add(step.second*time.Second)); got != step.want {
			t.Errorf("after %d s, %s remain, want %s", step.second, got, step.want)
		}
	}
}
