package peers

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/bench/report"
)

func TestParse_PublishesOnlyDefaultSettings(t *testing.T) {
	for args, want := range map[string]bool{
		"": true, "-dir /mnt -java /opt/java": true,
		"-smoke": false, "-callers 8": false, "-reps 1": false, "-systems stave": false, "-workloads write": false,
		"-profile p": false, "-disk slow": false, "-baseline old": false,
	} {
		o, err := parse(strings.Fields("-out bench " + args))
		if err != nil {
			t.Fatal(err)
		}
		if got := o.out != ""; got != want {
			t.Errorf("%q: publishes = %t, want %t", args, got, want)
		}
	}
}

func TestPublish_RequiresCompleteRun(t *testing.T) {
	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	for name, c := range map[string]struct {
		ctx      context.Context
		failures []report.Failure
		want     bool
	}{
		"complete":            {t.Context(), nil, true},
		"interrupted":         {interrupted, nil, false},
		"missing measurement": {t.Context(), []report.Failure{{Key: report.Key{Workload: report.Kill}}}, false},
	} {
		o := options{out: t.TempDir()}
		err := o.publish(c.ctx, &report.Results{Failures: c.failures})
		_, errStat := os.Stat(filepath.Join(o.out, "results.json"))
		if (err == nil) != c.want || (errStat == nil) != c.want {
			t.Errorf("%s: publish() = %v and Stat() = %v, want published = %t", name, err, errStat, c.want)
		}
	}
}
