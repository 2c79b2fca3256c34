package cli

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave/cmd/internal/cli/command"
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

// Completions for object names come from the cluster, so there are none if no node responds.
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
		{offline, "table get", nil},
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
		if !strings.Contains(topics, "  --"+f.Name+" ") {
			t.Errorf("no topic lists --%s", f.Name)
		}
	})
}
