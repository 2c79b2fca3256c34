package unhealthy_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestIdleSingleNodeKeepsServingWhenAnotherJoins(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 1, func(cfg *stave.Config) { cfg.RaftAddr = "n1:7601" })
		serving, release := c.Server("n1").Node().WhileServing(t.Context())
		defer release()
		time.Sleep(time.Minute)

		c.Network.Delay("n1", "n2", 40*time.Millisecond) // the first read of n2 would refresh the age
		c.Configs["n2"] = stave.Config{ID: "n2", Dir: t.TempDir(), RaftAddr: "n2:7601", Join: c.Endpoints()}
		c.StartNodes("n2")
		defer c.Stop("n2") // before its directory is removed

		time.Sleep(3 * time.Second)
		testkit.NoError(t, context.Cause(serving))
	})
}
