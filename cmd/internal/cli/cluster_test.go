package cli

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

// If a member already has the requested role, the command prints a notice and exits with 0. Adding
// the member with a different address is rejected.
func TestCluster_NoOpMembershipChange(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 3)
	st := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json"))
	if len(st.Members) != 3 || st.Changed != nil {
		t.Fatalf("status = %+v, want 3 members and no changed field", st)
	}

	m := st.GetMembers()[0].GetMember()
	for _, tt := range []struct{ subcommand, arg, want string }{
		{
			"add", m.GetNodeId() + "=" + m.GetRaftAddress(),
			"notice: nothing changed: node " + m.GetNodeId() + " is already a member at " + m.GetRaftAddress() +
				"; if its data directory was wiped, run 'stave replace " + m.GetNodeId() + "'\n",
		},
		{"promote", m.GetNodeId(), "notice: nothing changed: node " + m.GetNodeId() + " is already a voter\n"},
	} {
		o := r.run(t.Context(), "cluster", tt.subcommand, tt.arg)
		if o.code != command.ExitOK || o.errs != tt.want || !strings.Contains(o.out, m.GetRaftAddress()) {
			t.Errorf("%s: exit code = %d, stderr = %q, stdout = %s; want success with a notice and the status", tt.subcommand,
				o.code, o.errs, o.out)
		}
		o = r.run(t.Context(), "cluster", tt.subcommand, tt.arg, "-o", "json")
		if o.code != command.ExitOK || o.errs != "" {
			t.Fatalf("%s -o json: exit code = %d, stderr = %q, want success and no stderr output", tt.subcommand, o.code, o.errs)
		}
		if got := message[pb.StatusResponse](t, o.out); got.Changed == nil || *got.Changed || len(got.Members) != 3 {
			t.Errorf("%s -o json printed %+v, want 3 members and changed = false", tt.subcommand, got)
		}
	}

	r.fails(t, command.ExitFailure, []string{"INVALID_ARGUMENT", m.GetRaftAddress(), "127.0.0.1:9"}, "cluster", "add",
		m.GetNodeId()+"=127.0.0.1:9")
}

func TestCluster_ResizeAndReplace(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	first := oneNode(t, "n1", t.TempDir())
	r, stop := serve(t, first)
	defer stop()

	member := func(args []string) string { return flagOf(args, "--id") + "=" + flagOf(args, "--raft-addr") }
	waiting := func(id string) []string {
		args := oneNode(t, id, t.TempDir())
		return append(args[:len(args)-4], "--initial-cluster", member(first), "--log-level", "error")
	}
	wantVoters := func(status string, want ...string) {
		t.Helper()
		var got []string
		for line := range strings.Lines(status) {
			if f := strings.Fields(line); len(f) > 3 && f[1] == "voter" && f[3] == "true" {
				got = append(got, f[0])
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Fatalf("the reachable voters are %v, want %v:\n%s", got, want, status)
		}
	}

	second := waiting("n2")
	third := waiting("n3")
	runner{}.background(t, second...)
	n3 := runner{}.background(t, third...)
	for range 2 {
		wantVoters(r.must(t, "cluster", "resize", member(first), member(second), member(third)), "n1", "n2", "n3")
	}

	wantVoters(r.must(t, "cluster", "resize", "n1,"+member(second), "n3"), "n1", "n2", "n3")
	r.fails(t, command.ExitFailure, []string{"n9 is not a member"}, "cluster", "resize", "--yes", "n1", "n9")
	r.fails(t, command.ExitUsage, []string{"twice"}, "cluster", "resize", "--yes", "n1,n1")
	r.fails(t, command.ExitUsage, []string{`member ""`}, "cluster", "resize", "--yes", "n1,")
	r.fails(t, command.ExitUsage, []string{"--yes"}, "cluster", "resize", member(first))
	r.fails(t, command.ExitUsage, []string{"twice"}, "cluster", "resize", member(first), member(first))
	r.fails(t, command.ExitUsage, []string{"ID=HOST:PORT"}, "replace", "n3=host")
	r.fails(t, command.ExitUsage, []string{"--wait 0s"}, "replace", "n3", "--wait", "0")
	r.fails(t, command.ExitFailure, []string{"n3 is running"}, "replace", "n3")
	r.fails(t, command.ExitFailure, []string{"n9 is not a member"}, "replace", "n9")
	r.fails(t, command.ExitFailure, []string{"expected node xn3"}, "cluster", "resize", "--yes", member(first),
		"x"+member(third))
	wantVoters(r.must(t, "cluster", "status"), "n1", "n2", "n3")

	n3.end(t)
	shrink := r.background(t, "cluster", "resize", "--yes", member(first), member(third))
	testkit.AwaitState(t, "the wait for n3", func() (bool, string) {
		return strings.Contains(shrink.errs.String(), "waiting to reach the remaining members"), shrink.errs.String()
	})

	shrink.end(t)
	if err := os.RemoveAll(flagOf(third, "--data-dir")); err != nil {
		t.Fatal(err)
	}

	replace := r.background(t, "replace", "n3", "--timeout", "2s")
	testkit.AwaitState(t, "the removal", func() (bool, string) {
		return strings.Contains(replace.errs.String(), "waiting to add "+member(third)), replace.errs.String()
	})

	runner{}.background(t, third...)
	testkit.AwaitState(t, "the status", func() (bool, string) { return replace.out.String() != "", replace.errs.String() })
	wantVoters(replace.out.String(), "n1", "n2", "n3")
	wantVoters(r.must(t, "cluster", "resize", "n1", "--yes"), "n1")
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
	wantLines(t, r.run(t.Context(), "health").out, `^PLACEMENT_AT_RISK - 12 buckets of 1 table \(shop.t\) .*rack`)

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
	testkit.Slow(t)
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
	testkit.Slow(t)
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
	wantLines(t, r.must(t, "cluster", "status"), `\Ahealthy: `, advice, "^writes .* in the last ", `^quota .* of .*%\)$`)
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
	testkit.Slow(t)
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
	r.must(t, "purge", "shop.one", "--yes")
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
	testkit.Slow(t)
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

// readArchive returns the contents of each file in an archive, keyed by the path relative to the
// top-level directory.
func readArchive(t *testing.T, r io.Reader) map[string]string {
	t.Helper()
	zip, err := gzip.NewReader(r)
	if err != nil {
		t.Fatal(err)
	}

	out := map[string]string{}
	for files := tar.NewReader(zip); ; {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}

		text, err := io.ReadAll(files)
		if err != nil {
			t.Fatal(err)
		}

		_, name, _ := strings.Cut(h.Name, "/")
		out[name] = string(text)
	}
}

// debugFiles maps the name of each per-node file to a string that the file must contain.
var debugFiles = map[string]string{
	"status.json": `"node_id":"`, "activity.json": `"interval_ms":10000`, "metrics.txt": "stave_build_info{",
	"goroutines.txt": "goroutine profile: total ",
	"build.txt":      "github.com/stavedb/stave", "log.txt": `msg="node started"`,
}

// An archive contains the files of every reachable node, even if only one endpoint is given. For
// each unreachable node, it records why the node could not be reached.
func TestDebug_Collect(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, d := newDev(t, 3)
	testkit.AwaitState(t, "the addresses of all members", func() (bool, string) {
		o := r.run(t.Context(), "cluster", "status")
		return strings.Count(o.out, "127.0.0.1:") == 9, o.out + o.errs
	})

	if err := d.Nodes[2].Close(); err != nil {
		t.Fatal(err)
	}

	d.Nodes[2] = nil
	file := filepath.Join(t.TempDir(), "debug.tar.gz")
	one := runner{endpoints: d.Endpoints[:1], defaultTimeouts: true} // the connection to n3 must time out
	one.must(t, "debug", "collect", file)
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	files := readArchive(t, f)
	var index debugIndex
	if err := json.Unmarshal([]byte(files["index.json"]), &index); err != nil {
		t.Fatal(err)
	}

	got := map[string]int{}
	for _, n := range index.Nodes {
		got[n.Node+" "+n.Address] = len(n.Files)
		lacks := len(n.Missing) > 0
		wrongReason := lacks && !strings.Contains(n.Missing[0], "connection refused")
		if lacks != (n.Node == "n3") || wrongReason {
			t.Errorf("node %s: missing files = %q; want missing files only for n3, with a connection refused error", n.Node,
				n.Missing)
		}

		for _, name := range n.Files {
			text := files[path.Join(n.Node, name)]
			wrongNode := name == "status.json" && !strings.Contains(text, `"node_id":"`+n.Node+`"`)
			if !strings.Contains(text, debugFiles[name]) || wrongNode {
				t.Errorf("file %s of node %s lacks the expected content: %.300q", name, n.Node, text)
			}
			if name == "log.txt" && strings.Contains(text, " node=n") &&
				strings.Count(text, " node="+n.Node) != strings.Count(text, " node=n") {
				t.Errorf("the log of %s contains lines from other nodes:\n%s", n.Node, text)
			}
		}
	}

	want := map[string]int{
		"n1 " + d.Endpoints[0]: len(debugFiles), "n2 " + d.Endpoints[1]: len(debugFiles), "n3 " + d.Endpoints[2]: 0,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("files by node (-want +got):\n%s", diff)
	}

	// Each node appears once in the archive, even if it is also listed as an endpoint.
	r.defaultTimeouts = true
	r.endpoints = append(r.endpoints, strings.Replace(d.Endpoints[1], "127.0.0.1", "localhost", 1))
	again := readArchive(t, strings.NewReader(r.must(t, "debug", "collect", "-")))
	if n := strings.Count(again["index.json"], `"address"`); n != 3 || len(again) != len(files) {
		t.Errorf("collecting from all endpoints returned %d nodes and %d files, "+
			"but collecting from one endpoint returned %d files", n, len(again), len(files))
	}

	offline := runner{endpoints: []string{"127.0.0.1:1"}, defaultTimeouts: true}
	offline.failsInTime(t, command.ExitUnavailable, []string{"connection refused"}, "debug", "collect", file)
}

// Only operators can collect diagnostics, and the archive contains no user data or secrets.
func TestDebug_Secrets(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	for _, args := range []string{"ca", "node n1", "client alice", "client bob"} {
		runner{}.must(t, append([]string{"cert"}, append(strings.Fields(args), "--dir", dir)...)...)
	}

	args := append(oneNode(t, "n1", filepath.Join(dir, "data")), "--certs-dir", filepath.Join(dir, "n1"),
		"--initial-operator", "alice", "--log-level", "debug")
	b := runner{}.background(t, args...)
	r := runner{endpoints: []string{flagOf(args, "--api-addr")}}
	alice := r.withCerts(filepath.Join(dir, "alice"))
	bob := r.withCerts(filepath.Join(dir, "bob"))
	testkit.AwaitState(t, "the server", func() (bool, string) {
		o := alice.run(t.Context(), "database", "list")
		return o.code == command.ExitOK, o.errs + b.errs.String()
	})

	alice.must(t, "access", "grant", "alice", "operator")
	alice.must(t, "access", "grant", "bob", "admin", "*")
	alice.must(t, "access", "grant", "robot", "reader", "shop")
	token := strings.TrimSpace(alice.must(t, "access", "token", "robot"))
	alice.must(t, "kv", "put", "canary-key", "canary-value")
	alice.must(t, "database", "create", "shop")
	alice.must(t, "table", "create", "shop.t", "--column", "id INT -- canary-comment", "--column", "day STRING",
		"--partition-key", "day", "--property", "owner=canary-owner")
	alice.must(t, "partition", "create", "shop.t", "day=canary-day")
	alice.fails(t, command.ExitFailure, []string{"canary-day"}, "partition", "create", "shop.t", "day=canary-day")

	bob.fails(t, command.ExitFailure, []string{"AUTHORIZATION_EXCEPTION", "operator"}, "debug", "collect",
		filepath.Join(dir, "none"))
	if _, err := os.Stat(filepath.Join(dir, "none")); err == nil {
		t.Error("an archive was written for bob, who is not an operator")
	}

	files := readArchive(t, strings.NewReader(alice.must(t, "debug", "collect", "-")))
	if len(files) != len(debugFiles)+1 {
		t.Errorf("the archive has %d files, want one node's files and the index", len(files))
	}

	secrets := []string{"canary-", "PRIVATE KEY", token}
	for _, file := range []string{"ca.key", "n1/tls.key", "alice/tls.key"} {
		key, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			t.Fatal(err)
		}
		secrets = append(secrets, string(bytes.Split(key, []byte("\n"))[1]))
	}

	for name, text := range files {
		for _, s := range secrets {
			if strings.Contains(text, s) {
				t.Errorf("archive file %s contains the secret %.20q", name, s)
			}
		}
	}

	if code := b.end(t); code != command.ExitOK {
		t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}
}

// The last node of a secured cluster cannot confirm an operator. Its response must not be hidden by the other endpoints.
func TestDebug_WithoutQuorum(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	for _, args := range []string{"ca", "node n1", "node n2", "client alice"} {
		runner{}.must(t, append([]string{"cert"}, append(strings.Fields(args), "--dir", dir)...)...)
	}

	first := oneNode(t, "n1", t.TempDir())
	second := oneNode(t, "n2", t.TempDir())
	members := flagOf(first, "--initial-cluster") + "," + flagOf(second, "--initial-cluster")
	start := func(args []string) *backgroundCommand {
		args[slices.Index(args, "--initial-cluster")+1] = members
		certs := filepath.Join(dir, flagOf(args, "--id"))
		return runner{}.background(t, append(args, "--certs-dir", certs, "--initial-operator", "alice")...)
	}
	stopped := start(first)
	start(second)

	r := runner{endpoints: []string{flagOf(first, "--api-addr"), flagOf(second, "--api-addr")}}
	alice := r.withCerts(filepath.Join(dir, "alice"))
	testkit.AwaitState(t, "both nodes", func() (bool, string) {
		o := alice.run(t.Context(), "cluster", "status", "--consistency", "linearizable")
		return strings.Contains(o.out, flagOf(first, "--api-addr")) &&
			strings.Contains(o.out, flagOf(second, "--api-addr")), o.errs
	})
	stopped.end(t)

	alice.defaultTimeouts = true
	alice.failsInTime(
		t,
		command.ExitUnavailable,
		[]string{"node n2", "use this node's certificate"},
		"debug",
		"collect",
		"-",
	)

	node := r.withCerts(filepath.Join(dir, "n2"))
	node.defaultTimeouts = true
	files := readArchive(t, strings.NewReader(node.must(t, "debug", "collect", "-")))
	if len(files) != len(debugFiles)+1 {
		t.Errorf("the archive has %d files, want one node's files and the index", len(files))
	}
}

// docs/reference/metrics.md lists every metric of a node.
func TestOperations_Metrics(t *testing.T) {
	t.Parallel()
	doc, err := os.ReadFile("../../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}

	_, d := newDev(t, 1)
	// The request goes to this test's own server.
	resp, err := http.Get("http://" + d.HTTPAddrs[0] + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close() // the file is read-only

	text, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("fetching metrics failed: status %s, error %v", resp.Status, err)
	}

	n := 0
	for line := range strings.Lines(string(text)) {
		name, ok := strings.CutPrefix(line, "# HELP stave_")
		if !ok {
			continue
		}
		n++
		name, _, _ = strings.Cut("stave_"+name, " ")
		if !strings.Contains(string(doc), "`"+name+"`") {
			t.Errorf("%s is not in docs/reference/metrics.md", name)
		}
	}

	if n < 20 {
		t.Errorf("found %d metrics, want at least 20", n)
	}
}

// The benchmark stops after its duration, counts its operations and deletes its data.
func TestBench(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	results := decode[[]benchResult](t, r.must(t, "bench", "--duration", "200ms", "--clients", "4", "-o", "json"))
	if len(results) != 4 {
		t.Fatalf("got results for %d workloads, want 4", len(results))
	}

	for _, b := range results {
		if b.Operations == 0 || b.Errors > 0 || b.P50US > b.P99US || b.P99US > b.MaxUS {
			t.Errorf("%+v", b)
		}
	}

	if out := r.must(t, "database", "list", "-o", "json") + r.must(t, "kv", "list", "-o", "json"); !strings.Contains(out,
		`"databases":[]`) || !strings.Contains(out, `"key_values":[]`) {
		t.Errorf("stave bench did not delete its data: %s", out)
	}
	if out := r.must(t, "undrop"); strings.Contains(out, "bench") {
		t.Errorf("stave bench did not purge its database: %s", out)
	}
}
