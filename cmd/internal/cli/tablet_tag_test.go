package cli

import (
	"fmt"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// A drain that takes several failover steps must not look as if it had completed.
func TestTabletDrain_WaitsForAllFailoverSteps(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "tablet", "register", "1", "--listener", "h:1", "--ttl", "5m")
	r.must(t, "tablet", "register", "2", "--listener", "h:2", "--ttl", "5m")
	r.must(t, "database", "create", "shop")
	for i := range 4 {
		r.must(t, "table", "create", fmt.Sprint("shop.t", i), "--column", "a INT", "--buckets", "4096",
			"--replication-factor", "2")
	}
	drained := r.run(t.Context(), "tablet", "drain", "1")
	wantLines(t, drained.errs, "^notice: waiting for the cluster to update the server's buckets")
	wantText(t, drained.out, " 0 buckets")
}
