package simulation

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
)

func TestCatchUp_CountsOnlySteadyCopyOfEarlierEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const step = maxCopyGap / 2
		c := &catchUp{until: 4}
		for i, gap := range []time.Duration{step, step, time.Second, step, step} {
			time.Sleep(gap)
			c.recordEntry(catalog.Revision(i + 1))
		}
		if got := c.take(); got != 2*step {
			t.Errorf("the copy took %s, want %s", got, 2*step)
		}
	})
}
