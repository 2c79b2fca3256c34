package chaos

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// A long run under heavy load is divided, and each part can be repeated by itself.
func TestRandomJobs(t *testing.T) {
	for _, tt := range []struct {
		heavy       bool
		total, each time.Duration
	}{
		{true, 30 * time.Minute, 30 * time.Minute},
		{true, 40 * time.Minute, 20 * time.Minute},
		{true, 2 * time.Hour, 30 * time.Minute},
		{false, 2 * time.Hour, 2 * time.Hour},
	} {
		a := &app{}
		cmd := a.randomCommand()
		if err := cmd.ParseFlags([]string{"--seed=7", "--duration=" + tt.total.String()}); err != nil {
			t.Fatal(err)
		}

		jobs, err := a.randomJobs(cmd, randomOptions{seeds: 1, heavy: tt.heavy, duration: tt.total})
		if err != nil {
			t.Fatal(err)
		}

		reports := map[string]bool{}
		for i, j := range jobs {
			reports[j.ReportDir] = true
			want := fmt.Sprintf("--duration=%s --seed=%d", tt.each, 7+i)
			if j.Random.Schedule.Duration != tt.each || j.Seed != uint64(7+i) || !strings.HasSuffix(j.Repeat, want) {
				t.Errorf("run %d of %s = %+v, want %s", i, tt.total, j, want)
			}
		}

		if want := int(tt.total / tt.each); len(reports) != want {
			t.Errorf("a duration of %s has %d reports, want %d", tt.total, len(reports), want)
		}
	}
}

// The first kind in the help's table that the flags select applies.
func TestKindOf(t *testing.T) {
	for _, tt := range []struct {
		net     string
		options randomOptions
		want    runKind
	}{
		{cluster.Sim, randomOptions{}, simulationRun},
		{cluster.Sim, randomOptions{archive: true}, archiveRun},
		{cluster.Proxy, randomOptions{}, archiveRun},
		{cluster.Sim, randomOptions{archive: true, heavy: true}, heavyRun},
		{cluster.Sim, randomOptions{archive: true, heavy: true, tablets: []int{3}}, rowsRun},
	} {
		a := &app{net: tt.net}
		if got := a.kindOf(tt.options); got != tt.want {
			t.Errorf("kindOf(%+v) with --net %s = %d, want %d", tt.options, tt.net, got, tt.want)
		}
	}
}
