package cli

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/cmd/internal/cli/node"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// eachSubcommand calls f for every runnable command.
func eachSubcommand(c *cobra.Command, f func(*cobra.Command)) {
	for _, sub := range c.Commands() {
		eachSubcommand(sub, f)
	}
	if !c.HasSubCommands() && c.Name() != "help" {
		f(c)
	}
}

// Every subcommand has a description and an example, and every flag has a description.
func TestHelp(t *testing.T) {
	inv := &command.Invocation{}
	subcommands := 0
	eachSubcommand(newRoot(inv), func(c *cobra.Command) {
		subcommands++
		path := c.CommandPath()
		if c.Short == "" || !strings.Contains(c.Example, "stave "+strings.TrimPrefix(path, "stave ")) {
			t.Errorf("%s has short description %q and example %q, want a description and an example of this command",
				path, c.Short, c.Example)
		}
		if usage := c.LocalFlags().FlagUsages(); strings.Contains(usage, "   \n") {
			t.Errorf("%s: a flag has no description:\n%s", path, usage)
		}
		if out := (runner{}).must(t, append(strings.Fields(path)[1:], "--help")...); !strings.Contains(out, c.Example) {
			t.Errorf("%s --help does not show its example:\n%s", path, out)
		}
	})

	if subcommands < 40 {
		t.Errorf("checked only %d subcommands; the command tree walk is incomplete", subcommands)
	}
}

// A command fails if its help or script cannot be written. Otherwise, a full disk could silently
// leave a truncated completion script.
func TestHelp_WriteError(t *testing.T) {
	for _, line := range []string{"--help", "help", "--version", "table create --help", "completion bash", "version"} {
		full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
		if err != nil {
			t.Skip(err) // /dev/full exists only on Linux
		}
		var errs syncBuffer
		code := runner{}.start(t.Context(), full, &errs, strings.Fields(line)...)
		_ = full.Close()
		if code != command.ExitFailure || !strings.Contains(errs.String(), "LOCAL: write output") {
			t.Errorf("%s: exit code = %d, stderr = %s, want a LOCAL write error", line, code, errs.String())
		}
	}
}

// Completions for object names come from the cluster, so there is only a hint if no node responds.
// Completions for fixed keywords do not need a cluster.
func TestCompletion(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "id INT")
	r.must(t, "tablet", "register", "7", "--listener", "h:1", "--ttl", "10m")
	r.must(t, "table", "create", "shop.p", "--column", "day STRING", "--column", "hour STRING",
		"--partition-key", "day,hour")
	r.must(t, "partition", "create", "shop.p", "day=1", "hour=1", "--and", "day=1,hour=2", "--and", "day=2,hour=3")
	r.must(t, "table", "create", "shop.x", "--column", "a$(reboot) STRING", "--partition-key", "a$(reboot)")
	r.must(t, "partition", "create", "shop.x", "a$(reboot)=1", "--and", "a$(reboot)=2")
	words := func(r runner, args ...string) []string {
		var out []string
		for line := range strings.Lines(r.run(t.Context(), append([]string{"__complete"}, args...)...).out) {
			line = strings.TrimSpace(line)
			if strings.HasPrefix(line, "_activeHelp_ ") {
				line = "HINT"
			}
			if !strings.HasPrefix(line, ":") {
				out = append(out, line)
			}
		}
		return out
	}

	offline := runner{endpoints: []string{"127.0.0.1:1"}, defaultTimeouts: true}
	for _, c := range []struct {
		r    runner
		line string
		want []string
	}{
		{r, "database get", []string{"shop"}},
		{r, "table get", []string{"shop.p", "shop.t", "shop.x"}},
		{r, "watch", []string{"shop", "shop.p", "shop.t", "shop.x"}},
		{r, "partition drop", []string{"shop.p", "shop.t", "shop.x"}},
		{r, "partition get shop.p", []string{"day=1", "day=2"}},
		{r, "partition get shop.p day=1", []string{"hour=1", "hour=2"}},
		{r, "partition list shop.nothing", nil},
		{r, "partition get shop.x", nil}, // a shell would execute the command embedded in the key name
		{r, "tablet drain", []string{"7"}},
		{r, "cluster remove", []string{"n1"}},
		{offline, "table get", []string{"HINT"}},
		{offline, "tablet tag", []string{command.TagPermanent, command.TagTemporary}},
		{offline, "completion", []string{"bash", "zsh", "fish", "powershell"}},
		{offline, "table list -o", []string{"table", "json"}},
	} {
		if got := words(c.r, append(strings.Fields(c.line), "")...); !slices.Equal(got, c.want) {
			t.Errorf("completions of %q = %q, want %q", c.line, got, c.want)
		}
	}

	// File names are completed only for file arguments. Existing object names are completed only if
	// the command does not create the object.
	for line, want := range map[string]string{
		"table create": ":4\n", "database create": ":4\n", "partition create shop.p": ":4\n",
		"partition create shop.p day=1": ":4\n",
		"access grant bob":              ":4\n", "access revoke bob": ":4\n", "lake commit shop.t": ":4\n",
		"import": ":0\n", "snapshot list": ":0\n", "debug collect": ":0\n",
	} {
		if got := r.run(t.Context(),
			append(append([]string{"__complete"}, strings.Fields(line)...), "")...).out; got != want {
			t.Errorf("completions of %q = %q, want %q", line, got, want)
		}
	}

	for _, shell := range []string{"bash", "zsh", "fish", "powershell"} {
		if out := (runner{}).must(t, "completion", shell); !strings.Contains(out, "stave") {
			t.Errorf("the %s completion script does not mention stave: %q", shell, out)
		}
	}
}

// The version output lists every file format version.
func TestVersion(t *testing.T) {
	v := decode[buildVersion](t, runner{}.must(t, "version", "-o", "json"))
	if v.Version == "" || v.Commit == "" || v.Date == "" || v.Go == "" || v.Platform == "" || v.FeatureLevel == 0 ||
		v.SnapshotFormat == 0 || v.ExportFormat == 0 {
		t.Errorf("%+v", v)
	}
	if out := (runner{}).must(t, "--version"); out != "stave version "+v.Version+"\n" {
		t.Errorf("--version printed %q, want the version line", out)
	}
}

func TestHelp_ServerFlagsByTopic(t *testing.T) {
	help := runner{}.must(t, "server", "--help")
	_, topics, _ := strings.Cut(help, "\nNode:\n")
	server, _, err := newRoot(new(command.Invocation)).Find([]string{"server"})
	testkit.NoError(t, err)
	server.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		if !regexp.MustCompile("  --" + f.Name + `[ \[]`).MatchString(topics) {
			t.Errorf("no topic lists --%s", f.Name)
		}
	})
}

// The error for an invalid command line names the flag or argument, the invalid value and the
// accepted values. The CLI reports the error without contacting a node.
func TestUsage_InvalidInput(t *testing.T) {
	r := runner{endpoints: []string{"127.0.0.1:1"}}
	for _, tt := range []struct {
		line  string
		texts []string
	}{
		{"table rescale a.b --buckets 4294967296", []string{"--buckets", `"4294967296"`, "2147483647"}},
		{"table rescale a.b --buckets many", []string{"--buckets", `"many"`, "an integer"}},
		{"table rescale a.b --buckets 4 --expect-epoch -1", []string{"--expect-epoch", `"-1"`, "from 0"}},
		{"table rescale a.b --buckets 4 --prepare=maybe", []string{"--prepare", `"maybe"`, "true or false"}},
		{"tablet register 1 --listener h:1 --ttl 10", []string{"--ttl", `"10"`, "10s"}},
		{"tablet register x --listener h:1", []string{"server ID", `"x"`, "0 to 2147483647"}},
		{"tablet tag 7 1", []string{"tag", `"7"`, "permanent-offline"}},
		{"cluster limits --partitions -1", []string{"--partitions", `"-1"`, "4294967295"}},
		{"cluster add n4", []string{`"n4"`, "ID=HOST:PORT"}},
		{"kv get a --timeout soon", []string{"--timeout", `"soon"`, "10s"}},
		{"kv get a --consistency exact", []string{"--consistency", `"exact"`, "linearizable", "at-least:REV"}},
		{"kv get a -o yaml", []string{"output", `"yaml"`, "table or json"}},
		{"kv get a --endpoints 127.0.0.1:70000", []string{"--endpoints", `"70000"`, "1 to 65535"}},
		{"kv get a --endpoints http://h:1", []string{"--endpoints", `"http://h:1"`, "host:port"}},
		{"watch --from x", []string{"--from", `"x"`, "integer"}},
		{"partition create a.b dt", []string{`"dt"`, "KEY=VALUE"}},
		{"table create a.b --column a", []string{`"a"`, "NAME TYPE"}},
		{"kv get", []string{"1 argument", "got 0"}},
		{"tables", []string{`"tables"`, "table"}},
		{"help nope", []string{`"nope"`, "available commands"}},
		{"help table nope", []string{`"nope"`, "'stave table'"}},
	} {
		r.fails(t, command.ExitUsage, append(tt.texts, "USAGE"), strings.Fields(tt.line)...)
		json := r.run(t.Context(), append(strings.Fields(tt.line), "-o", "json")...)
		if !strings.Contains(tt.line, "-o ") && !strings.HasPrefix(json.errs, `{"error":{"code":"USAGE"`) {
			t.Errorf("%s -o json printed %s, want a JSON USAGE error", tt.line, json.errs)
		}
	}
}

func TestGlobalFlags_RejectedIfUnused(t *testing.T) {
	t.Parallel()
	for line, flag := range map[string]string{
		"cert ca --dir " + t.TempDir():      "--certs-dir=x",
		"version":                           "--timeout=1s",
		"dev --nodes 0":                     "--tls-ca=x",
		"server":                            "--endpoints=h:1",
		"snapshot verify absent":            "--token-file=x",
		"snapshot save x --data-dir absent": "--consistency=stale",
		"kv put k v":                        "--max-age=1s",
	} {
		name, _, _ := strings.Cut(flag, "=")
		runner{}.fails(t, command.ExitUsage, []string{name + " does not apply"}, append(strings.Fields(line), flag)...)
	}
}

func TestVariables_NearMissIsAnError(t *testing.T) {
	for wrong, right := range map[string]string{
		"STAVE_ZOOKEEPER_REQUIRES_AUTH": "STAVE_ZOOKEEPER_REQUIRE_AUTH",
		"STAVE_ZK_REQUIRE_AUTH":         "STAVE_ZOOKEEPER_REQUIRE_AUTH",
		"stave_zookeeper-require-auth":  "STAVE_ZOOKEEPER_REQUIRE_AUTH",
		"STAVE_ZOOKEEPER_PORT":          "STAVE_ZOOKEEPER_ADDR",
		"STAVE_INITIAL_OPERATORS":       "STAVE_INITIAL_OPERATOR",
		"STAVE_JION":                    "STAVE_JOIN",
		"STAVE_BACKUP_DIR":              "STAVE_BACKUP_TO",
		"STAVE_MAX_IN_FLIGHT":           "STAVE_MAX_IN_FLIGHT_BYTES",
		"STAVE_MAX_REQUESTS":            "STAVE_MAX_REQUESTS_PER_SECOND",
	} {
		r := runner{env: map[string]string{wrong: "1"}}
		r.fails(t, command.ExitUsage, []string{wrong, right + "?"}, "server")
	}

	// Any unknown name in a topic that protects access or backups is an error, however far it is from a known one.
	for _, wrong := range []string{"STAVE_BACKUP_EVERY", "STAVE_ZOOKEEPER_CA_FILE"} {
		r := runner{env: map[string]string{wrong: "1"}}
		r.fails(t, command.ExitUsage, []string{wrong}, "server")
	}

	// A client would otherwise send its command to the default endpoint.
	r := runner{env: map[string]string{"STAVE_ENDPOINT": "staging:7401"}}
	r.fails(t, command.ExitUsage, []string{"STAVE_ENDPOINTS?"}, "database", "drop", "shop")
	r.must(t, "version")
}

func TestVariables_UnrelatedOnesAreIgnored(t *testing.T) {
	r := runner{env: map[string]string{}}
	for _, name := range strings.Fields("VERSION IP BIN HOME FULL_TESTS LOCK_KEY LOCK_TOKEN TOKEN ENDPOINTS") {
		r.env["STAVE_"+name] = "1"
	}
	for _, service := range []string{"STAVE", "STAVE_HEADLESS", "STAVE_ZOOKEEPER", "STAVE_HTTP"} {
		for _, link := range strings.Fields(
			"PORT SERVICE_HOST SERVICE_PORT SERVICE_PORT_ZOOKEEPER_TLS PORT_9500_TCP PORT_9500_TCP_ADDR") {
			r.env[service+"_"+link] = "tcp://10.0.0.1:9500"
		}
	}
	r.fails(t, command.ExitUsage, []string{"--data-dir is required"}, "server")
}

// Messages are escaped too, because they may contain a column name that another user chose.
func TestOneLine_Messages(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	column := "a\x1b]0;title\a"
	r.must(t, "database", "create", "d")
	r.must(t, "table", "create", "d.t", "--column", column+" STRING", "--partition-key", column)
	r.must(t, "table", "create", "d.keyed", "--column", column+" INT", "--primary-key", column)
	for _, line := range [][]string{
		{"partition", "create", "d.t", "x=1"},
		{"route", "d.keyed", "--row", `{"a\u001b]0;title\u0007":1}`, "--explain"},
	} {
		o := r.run(t.Context(), line...)
		if text := o.out + o.errs; !strings.Contains(text, `a\x1b]0;title\a`) || strings.ContainsAny(text, "\x1b\a") {
			t.Errorf("%s: %q", line, text)
		}
	}
}

// A command does not wait for a slow endpoint, so this test needs virtual time.
func TestConnect_EndpointsOfTwoClusters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testEndpointsOfTwoClusters)
}

func testEndpointsOfTwoClusters(t *testing.T) {
	large := testcluster.Start(t, testcluster.Options{Size: 2})
	small := testcluster.Start(t, testcluster.Options{IDs: []string{"stray"}})
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		if slices.Contains(small.Endpoints(), addr) {
			return small.Dial(ctx, addr)
		}
		return large.Dial(ctx, addr)
	}
	original := runner{endpoints: large.Endpoints(), dial: dial}
	accidental := runner{endpoints: small.Endpoints(), dial: dial}

	want := []string{"warning: ", accidental.endpoints[0]}
	for _, r := range []runner{original, accidental} {
		status := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json"))
		want = append(want, status.GetCluster().GetClusterId())
	}

	both := runner{endpoints: []string{accidental.endpoints[0], original.endpoints[0]}, dial: dial}
	for range 10 {
		both.must(t, "kv", "put", "k", "v")
	}

	accidental.fails(t, command.ExitFailure, []string{"KEY_NOT_EXIST"}, "kv", "get", "k")
	if t.Failed() {
		return
	}

	testkit.AwaitState(t, "the warning", func() (bool, string) {
		text := both.run(t.Context(), "kv", "get", "k").errs
		for _, w := range want {
			if !strings.Contains(text, w) {
				return false, text
			}
		}
		return true, text
	})
}

// Without a quorum, the error from 'snapshot save' suggests a command that works. A node that
// restarts without its peers cannot apply its log. It still reports its status, but it must not
// serve an empty state or a state that lacks acknowledged writes.
func TestAdvice_SnapshotWithoutMajority(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	f := node.DevConfig{Nodes: 3, Addrs: testkit.Addrs(t, 9), Dir: t.TempDir()}
	d, err := node.OpenDev(t.Context(), f, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.Close() }) // closed below unless the test has failed

	r := runner{endpoints: d.Endpoints}
	last := runner{endpoints: d.Endpoints[2:]}
	r.must(t, "kv", "put", "k", "kept")
	cluster := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json")).GetCluster().GetClusterId()
	testkit.AwaitState(t, "the key on the last node", func() (bool, string) {
		o := last.run(t.Context(), "kv", "get", "k", "--consistency", "stale")
		return o.code == 0, o.errs
	})

	for i := range 2 {
		if err := d.Nodes[i].Close(); err != nil {
			t.Fatal(err)
		}
		d.Nodes[i] = nil
	}

	file := filepath.Join(t.TempDir(), "left.stave")
	o := r.run(t.Context(), "snapshot", "save", file, "--timeout", "3s")
	advised := regexp.MustCompile(`'stave (snapshot save .* --data-dir) DIR'`).FindStringSubmatch(o.errs)
	if o.code != command.ExitUnavailable || advised == nil {
		t.Fatalf("unexpected exit code %d; stderr: %s", o.code, o.errs)
	}

	last.must(t, "snapshot", "save", file, "--consistency", "at-least:1")
	if report := decode[recoveryReport](
		t,
		last.must(t, "recover", "--dry-run", "-o", "json"),
	); report.Situation != "no_quorum" {
		t.Errorf("the report is %+v, want a lost quorum", report)
	}

	if err := d.Nodes[2].Close(); err != nil {
		t.Fatal(err)
	}

	alone := d.Configs[2]
	d.Nodes[2], err = stave.Start(seams.Disposable(t.Context()), alone)
	if err != nil {
		t.Fatal(err)
	}

	testkit.AwaitState(t, "NO_LEADER", func() (bool, string) {
		text := last.must(t, "cluster", "status")
		return strings.Contains(text, cluster) && strings.Contains(text, "NO_LEADER") &&
			strings.Contains(text, "are not applied because no leader has confirmed them"), text
	})

	last.failsInTime(t, command.ExitUnavailable, []string{"cannot apply log entries", alone.Dir, "--data-dir DIR"},
		"snapshot", "save", file, "--consistency", "at-least:0", "--timeout", "1s")
	last.failsInTime(t, command.ExitUnavailable, []string{"has no state yet"},
		"kv", "list", "--consistency", "stale", "--timeout", "1s")
	if err := d.Nodes[2].Close(); err != nil {
		t.Fatal(err)
	}

	d.Nodes[2] = nil
	runner{}.must(t, append(strings.Fields(advised[1]), alone.Dir)...)
	if text := (runner{}).must(t, "snapshot", "verify", file); !strings.Contains(text, "1 key,") {
		t.Errorf("saved:\n%s", text)
	}
}

// If no node is reachable, the error lists each address with its failure, and explains how to set
// other endpoints.
func TestAdvice_NoNode(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for _, tt := range []struct {
		r    runner
		args []string
		want []string
	}{
		{runner{endpoints: []string{"127.0.0.1:1", "127.0.0.1:2"}}, nil, []string{
			"dial tcp 127.0.0.1:1", "dial tcp 127.0.0.1:2", "(STAVE_ENDPOINTS)",
		}},
		{runner{}, []string{"--endpoints", "127.0.0.1:1"}, []string{
			"dial tcp 127.0.0.1:1", "(--endpoints)", "STAVE_ENDPOINTS",
		}},
	} {
		tt.r.failsInTime(
			t,
			command.ExitUnavailable,
			tt.want,
			append([]string{"table", "list", "--timeout", "1s"}, tt.args...)...)
	}
}
