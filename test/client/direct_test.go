package client_test

import (
	"testing"

	"github.com/stavedb/stave/internal/testing/testdirect"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// The tests that do not cut the client's connections also pass if every node is in the client's process.
func TestDirect(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	testdirect.Run(t,
		TestCluster_StaleReadsWithoutLeader,
		TestCluster_Examples,
		TestCluster_TabletServerWithoutLease,
		TestCache_Changes,
		TestTxn_ReplacesSessionKeys,
		TestTxn_LargeWithRescale,
		TestCompleteLayout_ListsAllBuckets,
		TestQueryLeaders_OncePerBucket,
		TestLakeSnapshot_Parts,
		TestClaim_Released,
		TestElection,
		TestTryLock,
		TestClient_WritesInOrderAboveResultBudget,
		TestRouterDo_Failover,
		TestRouterDo_RoutesAgainAfterDrop,
		TestRouterDo_KeepsKeyOrder,
		TestCreateAndDrop_CanBeRepeated,
		TestCompareAndSet_RequiresCurrentVersion,
		TestAllocateIDs_ReturnsDisjointRanges,
	)
}
