package cli

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

// wantLines checks that the output matches each pattern. A space in a pattern matches any padding.
func wantLines(t *testing.T, out string, patterns ...string) {
	t.Helper()
	for _, p := range patterns {
		if !regexp.MustCompile("(?m)" + strings.ReplaceAll(p, " ", " +")).MatchString(out) {
			t.Errorf("output does not match %q:\n%s", p, out)
		}
	}
}

func TestHealth_PlacementGoals(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	register := func(id, rack string) {
		r.must(t, "tablet", "register", id, "--listener", "h:"+id, "--rack", rack, "--ttl", "5m")
	}
	register("1", "a")
	register("2", "a")
	register("3", "b")
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "a INT", "--buckets", "12", "--replication-factor", "3")
	r.must(t, "health")

	register("4", "c")
	wantLines(t, r.must(t, "health"), `\Ahealthy: `, `^advice UNBALANCED: 12 buckets of 1 table \(shop.t\) .*rack`)

	r.must(t, "table", "create", "shop.later", "--column", "a INT", "--buckets", "1", "--replication-factor", "3")
	o := r.run(t.Context(), "health")
	if o.code != command.ExitFailure {
		t.Errorf("health: exit code = %d, want 1", o.code)
	}
	wantLines(t, o.out, `^PLACEMENT_AT_RISK - 12 buckets of 1 table \(shop.t\) .*; run 'stave rebalance apply'$`,
		`^advice UNBALANCED: .*\(shop.t\)`, "^advice UNBALANCED: .* in total")
	wantLines(t, r.must(t, "cluster", "status"), `\Aunhealthy: `, "^problem PLACEMENT_AT_RISK: ")

	status := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json"))
	wantLines(t, scrape(t, status.GetMembers()[0].GetMember().GetHttpAddress()),
		"^stave_catalog_violated_placement_goals{.*} 3$", "^stave_catalog_at_risk_placement_goals{.*} 1$")
}

func TestHealth_ServerWithoutRack(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "tablet", "register", "1", "--listener", "h:1", "--ttl", "5m")
	r.must(t, "health")

	r.must(t, "tablet", "register", "2", "--listener", "h:2", "--ttl", "5m", "--rack", "b")
	wantLines(t, r.run(t.Context(), "health").out, "^CONFIG - 1 tablet server without a rack, such as server 1,")

	r.must(t, "tablet", "register", "1", "--listener", "h:1", "--ttl", "5m", "--rack", "a")
	r.must(t, "health")
}

func TestHealth_AddedServerIsOnlyAdvice(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	register := func(id string) { r.must(t, "tablet", "register", id, "--listener", "h:"+id, "--ttl", "5m") }
	register("1")
	register("2")
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "a INT", "--buckets", "12", "--replication-factor", "2")
	register("3")

	advice := `^advice UNBALANCED: .*\(shop.t\) .*; run 'stave rebalance apply'$`
	wantLines(t, r.must(t, "health"), `\Ahealthy: `, advice)
	wantLines(t, r.must(t, "cluster", "status"), `\Ahealthy: `, advice)
	report := decode[healthReport](t, r.must(t, "health", "-o", "json"))
	if !report.Healthy || len(report.Problems) != 0 || len(report.Advice) != 2 {
		t.Errorf("health -o json printed %+v, want a healthy cluster with advice about the table and the totals", report)
	}

	status := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json"))
	wantLines(t, scrape(t, status.GetMembers()[0].GetMember().GetHttpAddress()),
		"^stave_catalog_violated_placement_goals{.*} 2$", "^stave_catalog_at_risk_placement_goals{.*} 0$")

	// The new server never reports that it has caught up, so the moving buckets keep their extra replicas.
	r.must(t, "rebalance", "apply")
	wantLines(t, r.must(t, "health"), `\Ahealthy: `, "^advice UNBALANCED: .* replication factor.*; a rebalance is running")
}

func TestHealth_MissingReplicasAreAProblem(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	for _, id := range []string{"1", "2"} {
		r.must(t, "tablet", "register", id, "--listener", "h:"+id, "--ttl", "5m")
	}
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "a INT", "--buckets", "2", "--replication-factor", "1")
	r.must(t, "table", "alter", "shop.t", "--property", "table.replication.factor=2")

	o := r.run(t.Context(), "health")
	if o.code != command.ExitFailure {
		t.Errorf("health: exit code = %d, want 1", o.code)
	}
	wantLines(t, o.out, "^PLACEMENT_AT_RISK - 2 buckets .* replication factor")
}

func TestHealth_DataOutage(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.one", "--column", "a INT", "--buckets", "2", "--replication-factor", "1")
	wantLines(t, r.must(t, "health"), "^healthy: 1 node, 0 tablet servers;") // unassigned buckets are not a problem
	r.must(t, "tablet", "register", "1", "--listener", "h:1", "--ttl", "5m")
	r.must(t, "tablet", "register", "2", "--listener", "h:2", "--ttl", "5m")
	r.must(t, "table", "drop", "shop.one")
	r.must(t, "table", "create", "shop.one", "--column", "a INT", "--buckets", "2", "--replication-factor", "1")
	r.must(t, "table", "create", "shop.two", "--column", "a INT", "--column", "dt STRING", "--partition-key", "dt",
		"--buckets", "1", "--replication-factor", "2")
	r.must(t, "partition", "create", "shop.two", "dt=x")
	r.must(t, "health")

	r.must(t, "tablet", "register", "2", "--listener", "h:2", "--ttl", "1s")
	testkit.AwaitState(t, "the lease to expire", func() (bool, string) {
		text := r.must(t, "tablet", "list")
		return strings.Contains(text, "expired"), text
	})

	o := r.run(t.Context(), "health")
	if o.code != command.ExitFailure || o.errs != "" {
		t.Errorf("health: exit code = %d, stderr = %q, want 1 and no error message", o.code, o.errs)
	}

	wantLines(t, o.out, "^LEADERLESS_BUCKETS - 1 bucket ", "^UNDER_REPLICATED_BUCKETS - 1 bucket cannot be written",
		"^UNDER_REPLICATED_BUCKETS - 1 bucket with too few", "^EXPIRED_SERVERS - 1 tablet server ")
	if got := decode[healthReport](t, r.run(t.Context(), "health", "-o", "json").out); got.Healthy ||
		len(got.Problems) != 4 {
		t.Errorf("health -o json printed %+v, want 4 problems", got)
	}

	wantLines(t, r.must(t, "cluster", "status"), "^buckets 1 leaderless, 1 under-replicated, 1 below the minimum ISR$",
		"^tablet servers 1 of 2 expired$")
	o = r.run(t.Context(), "bucket", "list", "--leaderless")
	wantLines(t, o.out, `\ATABLE.*\nshop.one - [01] leaderless none - 2 unknown\n\z`)
	wantLines(t, o.errs, `\Anotice: bucket [01] of shop.one has no leader: it waits for tablet server 2, .*\n\z`)
	wantLines(t, r.must(t, "bucket", "list", "shop", "--under-replicated"),
		`\ATABLE.*\nshop.two x 0 below-min-isr 1 1 .,. unknown\n\z`)
	wantLines(t, r.run(t.Context(), "bucket", "list", "shop.one", "--limit", "1").errs, "--from 'shop.one//1'")
	wantLines(t, r.must(t, "bucket", "list", "shop.one", "--from", "shop.one/-/1"), `\ATABLE.*\nshop.one - 1 .*\n\z`)
	wantLines(t, r.must(t, "partition", "get", "shop.two", "dt=x"), "^BUCKET LEADER ISR REPLICAS", "^0 1 1 .,. ")
	status := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json"))
	wantLines(t, scrape(t, status.GetMembers()[0].GetMember().GetHttpAddress()),
		"^stave_catalog_leaderless_buckets{.*} 1$", "^stave_catalog_under_replicated_buckets{.*} 1$",
		"^stave_catalog_below_min_isr_buckets{.*} 1$", "^stave_catalog_expired_servers{.*} 1$")

	tagged := message[pb.WriteResponse](t, r.must(t, "tablet", "tag", "temporary-offline", "1", "-o", "json"))
	wantLines(t, r.must(t, "tablet", "list"), "^1 temporary-offline ")
	wantLines(t, r.must(t, "watch", "--from", fmt.Sprint(status.GetHeader().GetRevision()), "--until",
		fmt.Sprint(tagged.GetHeader().GetRevision())), `tablet server 1 \(temporary-offline\)$`)
}

// scrape returns the metrics of the node with the given HTTP address.
func scrape(t *testing.T, addr string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+"/metrics", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close() // the body is fully read

	text, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// During a network partition, the commands prefer the majority's view, even if the node in the
// minority responds first.
func TestHealth_NetworkPartition(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	c := stavetest.NewCluster(t, 3)
	alone := c.Followers()[0]
	c.Isolate(alone)

	// The other endpoints do not accept connections until the client has received the minority's
	// response. A second connection to the isolated node indicates that the response has arrived.
	run := func(endpoints []string, args ...string) output {
		var out, errs syncBuffer
		var dials atomic.Int32
		retried := make(chan struct{})
		inv := &command.Invocation{Stdout: &out, Stderr: &errs, LookupEnv: func(string) (string, bool) { return "", false }}
		inv.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if !strings.HasPrefix(addr, alone+":") {
				select {
				case <-retried:
				case <-ctx.Done():
				}
			} else if dials.Add(1) == 2 {
				close(retried)
			}
			return c.Dial(ctx, addr)
		}

		code := run(t.Context(), inv, append(args, "--timeout", "1m", "--endpoints", strings.Join(endpoints, ",")))
		return output{code, out.String(), errs.String()}
	}

	wantLines(t, run([]string{alone + ":7401"}, "cluster", "status").out,
		`\Awarning NO_LEADER: `+alone+" reaches only 1 of 3 voters")
	testkit.AwaitState(
		t,
		"the majority's view",
		func() (bool, string) { // a member may miss the query timeout on a loaded machine
			o := run(c.Endpoints(), "health")
			return o.code == command.ExitFailure && regexp.MustCompile("UNREACHABLE +"+alone).MatchString(o.out) &&
				!strings.Contains(o.out, "NO_LEADER"), o.out + o.errs
		},
	)

	testkit.AwaitState(t, "the majority's view", func() (bool, string) {
		o := run(c.Endpoints(), "cluster", "status", "-o", "json")
		r := message[pb.StatusResponse](t, o.out)
		return r.GetMajority() && r.GetNodeId() != alone, o.out + o.errs
	})
}

// A short timeout leaves time to query a node of the majority after the minority has responded.
func TestHealth_ShortTimeout(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := stavetest.NewCluster(t, 3)
		alone := c.Followers()[0]
		c.Isolate(alone)
		run := func(args ...string) output {
			var out, errs syncBuffer
			inv := &command.Invocation{
				Stdout:    &out,
				Stderr:    &errs,
				Dial:      c.Dial,
				LookupEnv: func(string) (string, bool) { return "", false },
			}
			code := run(t.Context(), inv, append(args, "--timeout", "1s", "--endpoints", strings.Join(c.Endpoints(), ",")))
			return output{code, out.String(), errs.String()}
		}

		unreachable := regexp.MustCompile("UNREACHABLE +" + alone)
		for range 12 { // the client selects the first node at random
			if o := run("health"); o.code != command.ExitFailure || !unreachable.MatchString(o.out) ||
				strings.Contains(o.out, "NO_LEADER") {
				t.Fatalf("health = %+v, want exit code 1 and the majority's view", o)
			}
			if o := run("cluster", "status"); o.code != 0 || strings.Contains(o.out, "NO_LEADER") {
				t.Fatalf("cluster status = %+v, want exit code 0 and the majority's view", o)
			}
		}
	})
}

// The leader's plans date from its last poll of the members, which is older than the responses to a status request.
func TestHealth_ReturnedMemberIsNotCalledUnreachable(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := stavetest.NewCluster(t, 3)
		absent := c.Followers()[0]
		a := admin.New(c.Server(c.Leader()).Client())
		c.Stop(absent)
		time.Sleep(10 * time.Second)
		if health := testkit.Must(a.Health(t.Context()))(t); len(health.PlannedActions) != 1 {
			t.Fatalf("health = %+v, want a planned action for %s", health, absent)
		}

		c.Restart(absent)
		testkit.Poller{Interval: time.Millisecond}.Await(t, "a healthy cluster", func() bool {
			health := testkit.Must(a.Health(t.Context()))(t)
			isHealthy := len(health.Problems) == 0
			if isHealthy && len(health.PlannedActions) > 0 {
				t.Fatalf("a healthy cluster has the planned actions %q", health.PlannedActions)
			}
			return isHealthy
		})
	})
}
