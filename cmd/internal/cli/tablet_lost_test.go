package cli

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A tablet server that is permanently lost does not block table creation forever. The commands
// suggested by the error messages remove the server, whether or not other servers are registered.
func TestTablet_PermanentlyLost(t *testing.T) {
	testkit.FullOnly(t)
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
