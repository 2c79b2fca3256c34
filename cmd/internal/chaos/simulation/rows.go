package simulation

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/cmd/internal/chaos/torture"
)

// RunRows runs the row simulation for one seed, and checks its history. It must be called in its
// own synctest bubble. It uses only the fields Seed and Dir of cfg.
func RunRows(ctx context.Context, cfg Config) *history.Result {
	r := rand.New(rand.NewPCG(cfg.Seed, 4))
	clusterConfig := cluster.Config{Dir: cfg.Dir, Tablets: 3 + r.IntN(2), NoSync: r.IntN(3) == 0}
	if r.IntN(5) > 0 { // the heartbeats of three nodes and the archive take more CPU time than the rows
		clusterConfig.Nodes = 1
		clusterConfig.NoArchive = true
	}
	return torture.Run(ctx, cluster.NewSim(clusterConfig), torture.Config{
		Seed: cfg.Seed, Duration: 10 * time.Second, Every: time.Second, Log: func(string, ...any) {},
		Callers: map[string]int{history.Appends: 2 * history.RowBuckets}, Pause: 400 * time.Millisecond,
	})
}
