package staveflag

import (
	"flag"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/flagvalue"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func configFlags() (*flag.FlagSet, *Flags) {
	set := flag.NewFlagSet("server", flag.ContinueOnError)
	return set, Define(set)
}

func typeOf(f *flag.Flag) string { return f.Value.(interface{ Type() string }).Type() }

func writeConfig(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "stave.toml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// The order of precedence is flag, environment variable, file, default.
func TestFill_Precedence(t *testing.T) {
	path := writeConfig(t, `id = "file"
raft_addr = "file:1"
api-addr = "file:2"
log-level = "debug"
snapshot-threshold = 77
insecure = true
initial-cluster = ["n1=a:1", "n2=b:1"]
heartbeat-timeout = "700ms"
`)
	s, f := configFlags()
	if err := s.Parse([]string{"--config", path, "--id", "flag"}); err != nil {
		t.Fatal(err)
	}

	env := map[string]string{"STAVE_ID": "env", "STAVE_RAFT_ADDR": "env:1", "STAVE_HTTP_ADDR": "env:3"}
	if err := f.Fill(func(k string) (string, bool) { v, ok := env[k]; return v, ok }); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct{ what, got, want string }{
		{"id", f.cfg.Node.ID, "flag"},
		{"raft-addr", f.cfg.Node.RaftAddr, "env:1"},
		{"http-addr", f.cfg.Node.HTTPAddr, "env:3"},
		{"api-addr", f.cfg.Node.APIAddr, "file:2"},
		{"log-format", f.logFormat, "text"},
		{"initial-cluster", strings.Join(f.cluster, " "), "n1=a:1 n2=b:1"},
		{"heartbeat-timeout", f.cfg.Node.HeartbeatTimeout.String(), "700ms"},
	} {
		if c.got != c.want {
			t.Errorf("%s is %q, want %q", c.what, c.got, c.want)
		}
	}

	if f.cfg.Node.SnapshotThreshold != 77 || !f.cfg.Node.Insecure {
		t.Errorf(
			"snapshot threshold = %d, insecure = %t, want 77 and true",
			f.cfg.Node.SnapshotThreshold,
			f.cfg.Node.Insecure,
		)
	}
}

// Every server flag can be set with an environment variable.
func TestFill_EveryVariable(t *testing.T) {
	s, f := configFlags()
	values := map[string]string{
		"string": "v", "bool": "true", "duration": "3s", "uint64": "9", "int64": "9", "float64": "9", "int": "9",
		"stringSlice": "a=b:1,c=d:1", "stringArray": "v", "size": "9",
	}
	env := map[string]string{}
	want := map[string]string{}
	s.VisitAll(func(f *flag.Flag) {
		if f.Name == configFlag {
			return
		}
		v, ok := values[typeOf(f)]
		if !ok {
			t.Fatalf("flag %s has type %s: add a test value for that type", f.Name, typeOf(f))
		}
		env[flagvalue.EnvVar(f.Name)] = v
		want[f.Name] = v
	})

	if err := f.Fill(func(k string) (string, bool) { v, ok := env[k]; return v, ok }); err != nil {
		t.Fatal(err)
	}

	for name, v := range want {
		if got := strings.Trim(s.Lookup(name).Value.String(), "[]"); got != v {
			t.Errorf("%s is %q, want %q", name, got, v)
		}
	}
}

// The elements of an array stay separate, even if they contain commas.
func TestFill_RepeatableFlag(t *testing.T) {
	_, f := configFlags()
	path := writeConfig(t, `zookeeper_superuser = ["x509:O=a,CN=b", "sasl:c"]`)
	err := f.Fill(func(k string) (string, bool) { return path, k == flagvalue.EnvVar(configFlag) })
	if got := f.cfg.Node.ZooKeeper.Superusers; err != nil || !slices.Equal(got, []string{"x509:O=a,CN=b", "sasl:c"}) {
		t.Errorf("superusers = %q, error = %v; want two", got, err)
	}
}

// Errors in a file or environment variable are reported with their location.
func TestFill_Errors(t *testing.T) {
	for _, c := range []struct {
		name, file string
		env        map[string]string
		want       string
	}{
		{"unknown key", "id = \"n1\"\n\n# comment\nraft_adr = \"x\"\n", nil, `:4: unknown key "raft_adr"`},
		{"unknown key, quoted", "\"idd\" = \"n1\"\n", nil, `:1: unknown key "idd"`},
		{"table", "id = \"n1\"\n[raft]\naddr = \"x\"\n", nil, ":2: raft: tables are not supported"},
		{"dotted key", "raft.addr = \"x\"\n", nil, ":1: raft: tables are not supported"},
		{
			"duplicate key with different spelling", "raft-addr = \"a:1\"\nraft_addr = \"a:1\"\n", nil,
			":2: \"raft_addr\" is already set on line 1",
		},
		{"UTF-16", "\xff\xfex\x00=\x001\x00", nil, `:1: unknown key "x"`},
		{"deep table", "a = " + strings.Repeat("{a=", 100_000), nil, "100000 dots and opening brackets, above the limit of 2048"},
		{"deep key", strings.Repeat("a.", 100_000) + "a = 1", nil, "above the limit of 2048"},
		{"deep list", "a = " + strings.Repeat("[", 100_000), nil, "above the limit of 2048"},
		{"syntax", "id = n1\n", nil, ":1: "},
		{
			"not a number", "id = \"a\"\nsnapshot-threshold = \"many\"\n", nil,
			`:2: invalid --snapshot-threshold "many": expected an integer`,
		},
		{"float", "max-in-flight-bytes = 1.5\n", nil, ":1: max-in-flight-bytes: value must be a string, an integer"},
		{"list of numbers", "initial-cluster = [1]\n", nil, ":1: initial-cluster: list elements must be strings"},
		{"config in config", "config = \"other.toml\"\n", nil, `:1: unknown key "config"`},
		{"bad variable", "", map[string]string{"STAVE_PPROF": "perhaps"}, "variable STAVE_PPROF: "},
		{"missing file", "", map[string]string{"STAVE_CONFIG": "/nonexistent/stave.toml"}, "no such file"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, f := configFlags()
			var args []string
			if c.file != "" {
				args = []string{"--config", writeConfig(t, c.file)}
			}
			if err := s.Parse(args); err != nil {
				t.Fatal(err)
			}
			err := f.Fill(func(k string) (string, bool) { v, ok := c.env[k]; return v, ok })
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want an error containing %q", err, c.want)
			}
		})
	}
}

// A node accepts the configuration of the Debian package.
func TestDeploy_Flags(t *testing.T) {
	s, f := configFlags()
	issue := certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour} // as the package does when it is installed
	testkit.NoError(t, issue.CA())
	dir := testkit.Must(issue.Node("n1", []string{"127.0.0.1"}))(t)
	if err := s.Parse([]string{"--config", "../deploy/debian/stave.toml", "--certs-dir", dir}); err != nil {
		t.Fatal(err)
	}
	if err := f.Fill(func(string) (string, bool) { return "", false }); err != nil {
		t.Fatal(err)
	}
	if _, err := f.config(Process{Stderr: io.Discard}); err != nil {
		t.Errorf("stave.toml was rejected: %v", err)
	}
}

func TestFill_StringsAndListsCanBeEmpty(t *testing.T) {
	flags, f := configFlags()

	env := map[string]string{}
	flags.VisitAll(func(flag *flag.Flag) {
		emptyByDefault := flag.DefValue == "" && strings.HasPrefix(typeOf(flag), "string")
		if emptyByDefault {
			env[flagvalue.EnvVar(flag.Name)] = ""
		}
	})
	env["STAVE_DATA_DIR"] = "data"

	err := f.Fill(func(name string) (string, bool) {
		value, ok := env[name]
		return value, ok
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.config(Process{Stderr: io.Discard}); err != nil {
		t.Error(err)
	}
}

func TestFill_TakesValuesLiterally(t *testing.T) {
	fill := func(text string) (*Flags, error) {
		path := filepath.Join(t.TempDir(), "stave.toml")
		testkit.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		s, f := configFlags()
		testkit.NoError(t, s.Parse([]string{"--config", path}))
		return f, f.Fill(func(string) (string, bool) { return "", false })
	}

	f := testkit.Must(fill(`initial_operator = ["Doe, Jane", 'a"b']`))(t)
	if want := []string{"Doe, Jane", `a"b`}; !slices.Equal(f.cfg.Node.InitialOperators, want) {
		t.Errorf("the operators are %q, want %q", f.cfg.Node.InitialOperators, want)
	}
	for _, key := range []string{"backup_to", "data_dir", "audit_log"} {
		if _, err := fill(key + ` = "~/stave"`); err == nil || !strings.Contains(err.Error(), "absolute path") {
			t.Errorf("%s below ~ returned %v", key, err)
		}
	}
}
