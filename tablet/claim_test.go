package tablet

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// memoryClaimer is shared storage that only has its claim.
type memoryClaimer struct {
	SharedStore

	mu     sync.Mutex
	record string
	writes int
	err    error
}

func (c *memoryClaimer) Claim(_ context.Context, record string, replace bool) (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return "", c.err
	}
	if replace || c.record == "" {
		c.record = record
		c.writes++
	}
	return c.record, nil
}

func TestOrigin_AcceptsOnlyOwnerOrSuccessor(t *testing.T) {
	const takeover = 1_000_000
	tolerance := originTolerance.Milliseconds()
	cluster := &pb.ClusterState{ClusterId: "c", GroupId: "new"}
	cases := map[string]struct {
		data                    origin
		adoptFrom               string
		isAccepted, isInherited bool
	}{
		"unused":        {origin{}, "", true, false},
		"own":           {origin{Cluster: "c", Group: "new", RenewTime: 2 * takeover}, "", true, false},
		"predecessor":   {origin{Cluster: "c", Group: "old", RenewTime: takeover + tolerance}, "", true, true},
		"adopted":       {origin{Cluster: "c", Group: "old", RenewTime: 2 * takeover}, "old", true, false},
		"other cluster": {origin{Cluster: "x", Group: "old"}, "", false, true},
	}
	for name, c := range cases {
		wantEqual(t, name+": accepted", c.data.check(cluster, c.adoptFrom) == nil, c.isAccepted)

		want := origin{Cluster: "c", Group: "new", RenewTime: 7}
		if c.isInherited {
			want.InheritTime = 7
		}
		next := c.data.handTo(cluster, c.adoptFrom, time.UnixMilli(7))
		wantEqual(t, name+": origin", next, want)

		want.RenewTime = 8
		wantEqual(t, name+": origin after a restart", next.handTo(cluster, "", time.UnixMilli(8)), want)
	}
}

func TestOrigin_WithholdsDeletionsOnlyOnArrival(t *testing.T) {
	type arrival struct {
		origin                 origin
		isSnapshot, isWithheld bool
	}
	limit := probation.Milliseconds()
	cases := map[string]arrival{
		"on probation":    {origin{InheritTime: 1, RenewTime: limit}, true, true},
		"after probation": {origin{InheritTime: 1, RenewTime: limit + 1}, true, false},
		"later deletion":  {origin{InheritTime: 1, RenewTime: 1}, false, false},
		"own data":        {origin{RenewTime: 1}, true, false},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c arrival) {
		s.mu.origin = c.origin
		s.send(feed.Step{Snapshot: true})
		s.wantWarnings(0)

		s.send(feed.Step{Snapshot: c.isSnapshot, Deletions: movedAway.Deletions})
		pass(time.Second)
		wantEqual(t, "withheld", len(s.stored.takeCalls()) == 0, c.isWithheld)
		wantEqual(t, "acknowledgments", s.pendingAcks(), 1)
	})
}

func TestClaim_FailureOrInvalidRecordPreventsUse(t *testing.T) {
	claimer := &memoryClaimer{err: errInjected}
	isolate(t, Config{Store: claimer}, func(t *testing.T, s *isolated) {
		_, _, err := s.checkCluster(t.Context())
		wantError(t, err, errInjected)

		claimer.err = nil
		claimer.record = "garbage"
		_, _, err = s.checkCluster(t.Context())
		wantError(t, err, catalog.ErrInvalidArgument)
	})
}

func TestClaim_IsRewrittenOnlyAfterRenewal(t *testing.T) {
	claimer := &memoryClaimer{}
	isolate(t, Config{Store: claimer}, func(t *testing.T, s *isolated) {
		writesAfterMinute := func(err error) int {
			claimer.mu.Lock()
			claimer.err = err
			claimer.mu.Unlock()

			pass(originTolerance)
			claimer.mu.Lock()
			defer claimer.mu.Unlock()
			return claimer.writes
		}
		s.wg.Go(s.keepOriginSaved)
		pass(0)

		s.recordRenewal(s.reg, renewal{sendTime: time.Now()})
		wantEqual(t, "writes during a failure", writesAfterMinute(errInjected), 0)
		s.wantWarnings(1)
		wantEqual(t, "writes", writesAfterMinute(nil), 1)
		s.wantWarnings(0)
		wantEqual(t, "writes without a renewal", writesAfterMinute(nil), 1)
	})
}

func TestClaimDirectory_KeepsFirstRecordUnlessReplaced(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	wantEqual(t, "first claim", testkit.Must(ClaimDirectory(dir, "a", false))(t), "a")
	testkit.NoError(t, createOnce(filepath.Join(dir, "cluster-id"), "concurrent"))
	wantEqual(t, "second claim", testkit.Must(ClaimDirectory(dir, "b", false))(t), "a")
	wantEqual(t, "replacement", testkit.Must(ClaimDirectory(dir, "c", true))(t), "c")
	wantEqual(t, "later claim", testkit.Must(ClaimDirectory(dir, "d", false))(t), "c")
	wantEqual(t, "files", len(testkit.Must(os.ReadDir(dir))(t)), 1)
}

func TestRegister_NamesClusterUnlessDataMayBeForeign(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		cluster := &pb.ClusterState{ClusterId: "c"}
		wantEqual(t, "new directory", s.claimedCluster(cluster), "c")
		testkit.NoError(t, s.setIncarnation(1))
		wantEqual(t, "used directory of unknown origin", s.claimedCluster(cluster), "")
		s.mu.origin.Cluster = "c"
		wantEqual(t, "own directory", s.claimedCluster(cluster), "c")
	})
}

func TestRegister_RejectsSuccessorThatHasUsedOtherDirectory(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		cluster := &pb.ClusterState{GroupId: "new"}
		check := func(record *catalog.Server) error {
			s.registeredAs(record)
			return s.checkInheritance(t.Context(), cluster, origin{Group: "old"})
		}
		wantError(t, check(&catalog.Server{DirectoryID: "other", RegisterTime: 100}), catalog.ErrInvalidArgument)
		wantError(t, check(&catalog.Server{DirectoryID: s.dir.DirectoryID, RegisterTime: 100}), nil)
		wantError(t, check(nil), errInjected)
	})
}
