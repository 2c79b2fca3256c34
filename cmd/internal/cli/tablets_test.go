package cli

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

// If --keep is set, a registration is renewed until the command is interrupted. The command fails
// with SESSION_EXPIRED once another registration replaces it.
func TestTablet_Keep(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, testKeep)
}

func testKeep(t *testing.T) {
	c := testcluster.Start(t, testcluster.Options{Size: 1})
	r := runner{endpoints: c.Endpoints(), dial: c.Dial}
	keep := func(id string) *backgroundCommand {
		b := r.background(t, "tablet", "register", id, "--listener", "h:"+id, "--ttl", "3s", "--keep")
		b.awaitText(t, "h:"+id)
		return b
	}

	kept := keep("1")
	lost := keep("2")
	r.must(t, "tablet", "register", "3", "--listener", "h:3", "--ttl", "3s")
	r.must(t, "tablet", "register", "2", "--listener", "h:2", "--ttl", "5m")
	if code := lost.wait(t); code != command.ExitFailure ||
		!strings.Contains(lost.errs.String(), "error: SESSION_EXPIRED: the lease of tablet server 2") {
		t.Errorf("the replaced registration exited with code %d, want a SESSION_EXPIRED error: %s", code, lost.errs.String())
	}

	live := func() map[int32]bool {
		out := map[int32]bool{}
		for _, s := range message[pb.ListServersResponse](t, r.must(t, "tablet", "list", "-o", "json")).GetServers() {
			out[s.GetServerId()] = s.Live
		}
		return out
	}

	testkit.AwaitState(t, "server 3 to expire", func() (bool, string) { return !live()[3], fmt.Sprint(live()) })
	if !live()[1] {
		t.Error("server 1 expired despite --keep")
	}

	if code := kept.end(t); code != command.ExitOK || strings.Contains(kept.errs.String(), "error:") {
		t.Errorf("the interrupted registration exited with code %d, want 0 and no error: %s", code, kept.errs.String())
	}
}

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
		wantText(t, r.must(t, "tablet", "drain", "2"), "1 bucket ")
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

// A tablet server that is permanently lost does not block table creation forever. The commands
// suggested by the error messages remove the server, whether or not other servers are registered.
func TestTablet_PermanentlyLost(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for _, others := range []bool{false, true} {
		r, _ := newDev(t, 1)
		r.must(t, "database", "create", "shop")
		r.must(t, "tablet", "register", "1", "--listener", "h:1", "--ttl", "3s")
		r.must(t, "table", "create", "shop.old", "--column", "a INT", "--buckets", "2")
		testkit.AwaitState(t, "the lease to expire", func() (bool, string) {
			text := r.must(t, "tablet", "list")
			return strings.Contains(text, "expired"), text
		})

		startOther := func() {
			other := r.background(t, "tablet", "register", "2", "--listener", "h:2", "--ttl", "10s", "--keep")
			testkit.AwaitState(
				t,
				"the registration",
				func() (bool, string) { return other.out.String() != "", other.errs.String() },
			)
		}

		create := []string{"table", "create", "shop.new", "--column", "a INT", "--buckets", "2"}
		if others {
			startOther()
			r.must(t, "tablet", "tag", "permanent-offline", "1")
			o := r.run(t.Context(), "rebalance", "apply", "-o", "json")
			plan := message[pb.RebalanceResponse](t, o.out)
			if o.code != command.ExitOK || plan.GetRebalance().GetStatus() != pb.RebalanceStatus_REBALANCE_STATUS_FAILED ||
				len(plan.GetProblems()) != 2 || !strings.Contains(plan.GetProblems()[1], "bucket 1 of shop.old: no copy is left") {
				t.Errorf("unexpected plan for buckets that have no copy left: %+v", plan)
			}
		} else {
			r.fails(t, command.ExitFailure, []string{"0 live of 1 registered", "unregister"}, create...)
		}

		r.fails(t, command.ExitFailure, []string{"2 bucket replicas", "stave recover --lost"}, "tablet", "unregister", "1")
		recovery := r.background(t, "recover", "--lost", "1", "--allow-empty", "--yes")
		testkit.AwaitState(t, "the removal of the server", func() (bool, string) {
			return !strings.Contains(r.must(t, "tablet", "list"), "h:1"), recovery.errs.String()
		})
		r.must(t, create...)

		if !others {
			startOther()
		}
		if code := recovery.wait(t); code != command.ExitOK {
			t.Fatalf("the recovery exited with %d: %s", code, recovery.errs.String())
		}
		if text := r.must(t, "tablet", "elect", "shop.old"); strings.Count(text, "done") != 2 {
			t.Errorf("unexpected buckets after the server was lost: %s", text)
		}
	}
}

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
