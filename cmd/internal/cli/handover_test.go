package cli

import (
	"context"
	"fmt"
	"regexp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

// slowStore needs five seconds to stop serving a bucket.
type slowStore struct {
	tablet.SharedStore
	tablet.ClaimDirectory
}

func (slowStore) Follow(ctx context.Context, _ tablet.Replica) error {
	select {
	case <-time.After(5 * time.Second):
	case <-ctx.Done():
	}
	return nil
}

// startSlowServers starts the tablet servers 1 and 2, and creates a table whose only bucket prefers and has leader 1.
func startSlowServers(t *testing.T) runner {
	cluster := stavetest.NewCluster(t, 1)
	c := cluster.Client()
	store := slowStore{ClaimDirectory: tablet.ClaimDirectory(t.TempDir())}
	for _, id := range []catalog.ServerID{1, 2} {
		cfg := tablet.Config{ID: id, Addr: fmt.Sprintf("s%d:9000", id), Store: store, TTL: time.Minute}
		server := testkit.Must(tablet.Start(t.Context(), c, cfg))(t)
		t.Cleanup(func() { _ = server.Close() })
	}

	testkit.NoError(t, c.CreateDatabase(t.Context(), "db"))
	testkit.NoError(t, c.CreateTable(t.Context(), "db.t", client.TableSpec{
		Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}}, Buckets: 1, ReplicationFactor: 2,
	}))

	r := runner{endpoints: cluster.Endpoints(), dial: cluster.Dial, defaultTimeouts: true}
	r.must(t, "tablet", "reassign", "db.t", "--bucket", "0", "--replicas", "1,2")
	time.Sleep(20 * time.Second)
	return r
}

func wantMatch(t *testing.T, text, pattern string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(text) {
		t.Errorf("%q does not match:\n%s", pattern, text)
	}
}

func TestTabletDrain_WaitsForResignation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := startSlowServers(t)

		early := r.run(t.Context(), "tablet", "drain", "1", "--timeout", "1s")
		if early.code == 0 {
			t.Errorf("the drain succeeded before the server had resigned:\n%s", early.out)
		}
		wantText(t, early.errs, "the leader of 1 bucket has not resigned yet")
		wantText(t, r.must(t, "bucket", "list"), "1 (yielding)")

		done := r.run(t.Context(), "tablet", "drain", "1", "--timeout", "1m")
		wantText(t, done.errs, "waiting for the leader of 1 bucket to resign")
		wantText(t, done.out, "0 buckets")

		// No successor is left.
		wantText(t, r.must(t, "tablet", "drain", "2"), "1 buckets")
	})
}

func TestTabletElect_WaitsForResignation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := startSlowServers(t)
		r.must(t, "tablet", "elect", "db.t", "--bucket", "0", "--server", "2")
		time.Sleep(time.Second)

		done := r.run(t.Context(), "tablet", "elect", "db.t", "--timeout", "1m", "-o", "json")
		wantMatch(t, done.out, `"code": ?"OK",\s*"leader": ?1,`)
	})
}
