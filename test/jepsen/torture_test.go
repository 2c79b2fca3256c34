package jepsen

import (
	"flag"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/test/jepsen/testcluster"
	"github.com/stavedb/stave/test/jepsen/testhistory"
	"github.com/stavedb/stave/test/jepsen/testtorture"
)

var (
	tortureTime   = flag.Duration("torture", 0, "how long TestTorture does harm; default: not at all")
	torturedNodes = flag.Int("nodes", 3, "nodes of TestTorture")
	noPowerLoss   = flag.Bool("no-power-loss", false, "leave power losses out of TestTorture even where they can be had")
)

// mustBite are the faults that must have had an effect in a run of two minutes or more; otherwise
// it proves nothing. A long run, of ten minutes, also needs those of mustBiteLong.
var (
	mustBite     = strings.Fields("kill pause isolate leader-change installed duplicate events refused")
	mustBiteLong = strings.Fields("partition cut drop reset disk-full disk-read-only disk-stall disk-frozen enospc stalled compacted join leave transfer")
)

// Random faults, two kinds at a time, violate no guarantee of a cluster of processes.
func TestTorture(t *testing.T) {
	if *tortureTime == 0 {
		t.Skip("takes minutes: make torture, or -torture 5m")
	}
	power := testcluster.CanLosePower()
	if power != nil {
		t.Log(power)
	}
	cfg := testcluster.Config{
		Dir: t.TempDir(), Nodes: *torturedNodes, Spares: 1, Command: nodeProcess,
		// A node that is away for more than a second needs a snapshot. The archive, which must not
		// get one, may be delayed by as much.
		SnapshotThreshold: 500, SnapshotInterval: 300 * time.Millisecond,
		TLS: encrypted(t.Name()),
	}
	if power == nil && !*noPowerLoss {
		cfg.OwnDisks = 1 << 10
	}
	c, err := testcluster.NewProc(cfg)
	if err != nil {
		t.Fatal(err)
	}
	torture(t, c, testtorture.Config{
		Duration: *tortureTime, Seed: *seedFlag, Callers: testtorture.Many(), Every: 2 * time.Second, PowerLoss: cfg.OwnDisks > 0,
		Pause: time.Millisecond, Log: t.Logf,
	}, keptIn(t))
}

// The same test runs in virtual time for a quarter of a minute.
func TestTorture_Sim(t *testing.T) {
	dir, keep := t.TempDir(), keptIn(t)
	synctest.Test(t, func(t *testing.T) {
		torture(t, testcluster.NewSim(testcluster.Config{Dir: dir, Spares: 1, SnapshotThreshold: 50, TLS: encrypted(t.Name())}), testtorture.Config{
			Duration: 15 * time.Second, Seed: *seedFlag, Callers: testtorture.Few(), Every: 3 * time.Second, Pause: 100 * time.Millisecond,
		}, keep)
	})
}

func torture(t *testing.T, c *testcluster.Cluster, cfg testtorture.Config, keep string) {
	t.Helper()
	t.Logf("seed %d", cfg.Seed)
	defer func() {
		if err := c.Finish(); err != nil {
			t.Errorf("finish: %v", err)
		}
	}()
	if err := c.Open(t.Context()); err != nil {
		t.Fatal(err)
	}
	r, h, err := testtorture.Run(t.Context(), c, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Log(r)
	var bites []string
	if cfg.Duration >= 2*time.Minute {
		bites = mustBite
	}
	if cfg.Duration >= 10*time.Minute {
		bites = slices.Concat(mustBite, mustBiteLong)
	}
	if err := r.Bites(bites...); err != nil {
		t.Error(err)
	}
	if len(r.Problems) > 0 {
		file, err := testhistory.Keep(keep, c, h, r)
		t.Errorf("%d problems; history kept in %s %v; again: -run '%s' -torture %s -seed %d", len(r.Problems), file, err, t.Name(), cfg.Duration, cfg.Seed)
	}
}
