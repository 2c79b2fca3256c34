package cli

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/cmd/internal/cli/node"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/zkmigrate"
)

// newZooKeeperDev starts a node with a ZooKeeper listener, and returns the address of that listener.
func newZooKeeperDev(t *testing.T) (runner, string) {
	t.Helper()
	addrs := testkit.Addrs(t, 4)
	f := node.DevConfig{Nodes: 1, Addrs: addrs[:3], Dir: t.TempDir()}
	f.ZooKeeper.Addr = addrs[3]
	d, err := node.OpenDev(t.Context(), f, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})

	if err := d.AwaitReads(t.Context()); err != nil {
		t.Fatal(err)
	}
	return runner{endpoints: d.Endpoints}, addrs[3]
}

func TestZooKeeper_CopyAndInspect(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	source, sourceAddr := newZooKeeperDev(t)
	target, _ := newDev(t, 1)
	conn, _, err := zk.Connect([]string{sourceAddr}, time.Minute, zk.WithLogInfo(false))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	create := func(path string, data []byte, flags int32, acl []zk.ACL) {
		if _, err := conn.Create(path, data, flags, acl); err != nil {
			t.Fatal(err)
		}
	}
	contains := func(got string, want ...string) {
		t.Helper()
		for _, w := range want {
			if !strings.Contains(mask(got), w) {
				t.Errorf("the output does not contain %q:\n%s", w, got)
			}
		}
	}

	open := zk.WorldACL(zk.PermAll)
	large := strings.Repeat("x", 4097) // one byte more than a table shows
	create("/app", nil, 0, open)
	create("/app/binary", []byte("\x1b[2J"), 0, open)
	create("/app/large", []byte(large), 0, open)
	create("/app/private", []byte("two\nlines"), 0, zk.DigestACL(zk.PermRead|zk.PermAdmin, "ann", "pass:word"))
	create("/leader", []byte{}, zk.FlagEphemeral, open)
	contains(source.must(t, "zookeeper", "list"), "/app  persistent  0  3  0\n/leader  ephemeral  0  0  0\n")
	contains(source.must(t, "zookeeper", "get", "/leader"), "session  0x", "data  (empty)")
	contains(source.must(t, "cluster", "status"), "zookeeper  9 znodes, 1 sessions")

	digests := filepath.Join(t.TempDir(), "digests")
	if err := os.WriteFile(digests, []byte("bob:other\r\nann:pass:word\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	args := []string{"zookeeper", "copy", "--from", sourceAddr, "/app", "--settle", "0"}
	target.fails(
		t,
		command.ExitFailure,
		[]string{"AUTHORIZATION_EXCEPTION: read the source: read znode /app/private"},
		args...)
	o := target.run(t.Context(), append(args, "--zookeeper-digest-file", digests)...)
	contains(o.out, "serving clients  true", "znodes  8")
	contains(o.errs, "read source: 4 of 4 znodes\n", "recheck source: 4 of 4 znodes\n",
		"there is no ZooKeeper port on n1", "any container and TTL znodes")

	contains(target.must(t, "zookeeper", "get", "/app"), "data  (null)", "acl  world:anyone:cdrwa",
		"children  3 (version 3")
	contains(target.must(t, "zookeeper", "get", "/app/binary"), "(4 bytes of binary data;")
	contains(target.must(t, "zookeeper", "get", "/app/large"), "(4097 bytes;")
	contains(target.must(t, "zookeeper", "get", "/app/private"), `two\nlines`, "digest:ann:", "=:ra\n")
	z := message[pb.GetZnodeResponse](t, target.must(t, "zookeeper", "get", "/app/large", "-o", "json")).GetZnode()
	if raw := target.must(t, "zookeeper", "get", "/app/large", "--raw"); raw != large || string(z.GetData()) != large {
		t.Errorf("--raw printed %d bytes and JSON has %d, want %d", len(raw), len(z.GetData()), len(large))
	}

	summary := decode[zkmigrate.Summary](t,
		target.must(t, append(args, "--zookeeper-digest-file", digests, "-o", "json")...))
	if !summary.Serving || summary.Znodes != 8 {
		t.Fatalf("summary of the repeated copy = %+v, want 4 served znodes, and the 4 of every server", summary)
	}

	target.fails(t, command.ExitUnavailable, []string{"connect to ZooKeeper"},
		"zookeeper", "copy", "--from", testkit.Addrs(t, 1)[0], "/", "--timeout", "100ms")
	for want, flags := range map[string][]string{
		"--zookeeper-jaas-file " + digests + ": line": {"--zookeeper-jaas-file", digests},
		"contains no PEM certificate":                 {"--zookeeper-tls-ca", digests},
		"must be used together":                       {"--zookeeper-tls-cert", digests},
		"requires --zookeeper-tls-ca":                 {"--zookeeper-tls-cert", digests, "--zookeeper-tls-key", digests},
	} {
		runner{}.fails(t, command.ExitUsage, []string{want}, append(args, flags...)...)
	}
}

func TestZooKeeper_ImportAndExport(t *testing.T) {
	t.Parallel()
	first, _ := newDev(t, 1)
	second, _ := newDev(t, 1)
	damaged := t.TempDir()
	exported := t.TempDir()
	if err := os.CopyFS(damaged, os.DirFS("../../../internal/zookeeper/zkdata/testdata/3.9")); err != nil {
		t.Fatal(err)
	}

	if err := os.Truncate(filepath.Join(damaged, "log.7"), 100); err != nil {
		t.Fatal(err)
	}

	first.fails(t, command.ExitFailure, []string{"log.7: offset"}, "zookeeper", "import", damaged)
	first.must(t, "zookeeper", "import", "../../../internal/zookeeper/zkdata/testdata/3.9", "--allow-unusable-acls")
	first.must(t, "zookeeper", "export", exported, "--with-sessions")
	first.fails(t, command.ExitFailure, []string{"is not empty"}, "zookeeper", "export", exported, "--with-sessions")
	files, _ := filepath.Glob(filepath.Join(exported, "version-2", "snapshot.*"))
	second.must(t, "zookeeper", "import", files[0], "--allow-unusable-acls")
	lasting := func(r runner) (paths string) { // ephemeral and TTL znodes may expire during the test
		for line := range strings.Lines(r.must(t, "zookeeper", "list", "-R")) {
			if f := strings.Fields(line); slices.Contains(f, "persistent") || slices.Contains(f, "container") {
				paths += strings.Join(f[:3], " ") + "\n"
			}
		}
		return paths
	}

	if want, got := lasting(first), lasting(second); got != want || !strings.Contains(got, "container") {
		t.Errorf("after an export and an import, the znodes are\n%s\nwant\n%s", got, want)
	}
}
