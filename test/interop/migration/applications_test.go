package migration

import (
	"context"
	"testing"
	"time"

	"github.com/stavedb/stave/test/interop/internal/cutover"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

// The checks are in cutover.Run. Use -v to see each client's pause, and -artifacts to keep the logs.
func TestMigrate_FlussAndCuratorKeepRunning(t *testing.T) {
	summary.Verdict(t, "Fluss and Curator keep running through a migration")
	if testing.Short() {
		t.Skip("starts Fluss four times")
	}

	for name, cfg := range map[string]cutover.Config{
		"3.8 with reconfiguration":    {Version: ensemble.ZooKeeper38},
		"3.9 with reconfiguration":    {Version: ensemble.ZooKeeper39, ClientAddrs: true},
		"3.8 without reconfiguration": {Version: ensemble.ZooKeeper38, Manual: true},
		"3.9 without reconfiguration": {Version: ensemble.ZooKeeper39, Manual: true},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
			defer cancel()
			cfg.Dir = t.ArtifactDir()
			cfg.Logf = t.Logf
			if err := cutover.Run(ctx, cfg); err != nil {
				t.Fatal(err)
			}
		})
	}
}
