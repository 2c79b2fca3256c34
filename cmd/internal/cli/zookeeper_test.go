package cli

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/cmd/internal/cli/node"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/zkmigrate"
	"github.com/stavedb/stave/stavetest"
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
	testkit.Slow(t)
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
	contains(source.must(t, "cluster", "status"), "zookeeper  9 znodes, 1 session,")

	digests := filepath.Join(t.TempDir(), "digests")
	if err := os.WriteFile(digests, []byte("bob:other\r\nann:pass:word\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	args := []string{"zookeeper", "copy", "--from", sourceAddr, "/app", "--settle", "0", "--allow-lost-ttls"}
	target.fails(
		t,
		command.ExitFailure,
		[]string{"AUTHORIZATION_EXCEPTION: read the source: read znode /app/private"},
		args...)
	o := target.run(t.Context(), append(args, "--zookeeper-digest-file", digests)...)
	contains(o.out, "serving clients  true", "znodes  8")
	contains(o.errs, "read source: 4 of 4 znodes\n", "recheck source: 4 of 4 znodes\n",
		"there is no ZooKeeper port on n1", "any container znodes")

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

// repairCluster is a node that runs in virtual time.
type repairCluster struct {
	*stavetest.Cluster
	t *testing.T
	// listed is called after each listing of znodes, before the command receives the end of the list.
	listed func()
}

func inRepairCluster(t *testing.T, test func(*repairCluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &repairCluster{t: t, listed: func() {}}
		c.Cluster = stavetest.NewCluster(t, 1, func(cfg *stave.Config) { cfg.AuditLog = slog.NewTextHandler(c, nil) })
		test(c)
	})
}

func (c *repairCluster) Write(record []byte) (int, error) {
	if strings.Contains(string(record), "ListZnodes") {
		c.listed()
	}
	return len(record), nil
}

func (c *repairCluster) run(code int, line string) string {
	c.t.Helper()
	var out syncBuffer
	inv := &command.Invocation{
		Stdout:    &out,
		Stderr:    &out,
		Dial:      c.Dial,
		LookupEnv: func(string) (string, bool) { return "", false },
	}
	if got := run(c.t.Context(), inv, strings.Fields("zookeeper "+line+" --endpoints "+c.Endpoints()[0])); got != code {
		c.t.Errorf("%s: exit code %d, want %d: %s", line, got, code, out.String())
	}
	return out.String()
}

func (c *repairCluster) apply(op znode.OpType, path string) {
	open := []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
	repair := syscmd.RepairZnodes{Ops: []znode.RepairOp{{Type: op, Path: path, ACL: open, Version: -1}}}
	if _, err := c.Server("n1").Node().Propose(c.t.Context(), repair); err != nil {
		c.t.Error(err)
	}
}

// afterListings makes one call after each of the next listings.
func (c *repairCluster) afterListings(calls ...func()) {
	c.listed = func() {
		if len(calls) > 0 {
			calls[0]()
			calls = calls[1:]
		}
	}
}

func (c *repairCluster) wantSecured(paths ...string) {
	c.t.Helper()
	for _, path := range paths {
		if out := c.run(command.ExitOK, "get "+path); !strings.Contains(out, "sasl:app:r") {
			c.t.Errorf("znode %s does not have the new ACL:\n%s", path, out)
		}
	}
}

func TestSetACL_RecursiveOnNewCluster(t *testing.T) {
	inRepairCluster(t, func(c *repairCluster) {
		c.run(command.ExitOK, "set-acl / sasl:app:r --recursive")
		c.wantSecured("/")
	})
}

func TestSetACL_RecursiveCoversNewZnodes(t *testing.T) {
	inRepairCluster(t, func(c *repairCluster) {
		c.apply(znode.Create, "/a")
		c.apply(znode.Create, "/a/gone")
		c.afterListings(func() { c.apply(znode.Create, "/a/b"); c.apply(znode.Delete, "/a/gone") },
			func() { c.apply(znode.Create, "/a/b/c"); c.apply(znode.Create, "/a/gone") })
		c.run(command.ExitOK, "set-acl /a sasl:app:r --recursive")
		c.wantSecured("/a", "/a/b", "/a/b/c", "/a/gone")

		path := "/a"
		c.listed = func() { path += "/x"; c.apply(znode.Create, path) }
		if out := c.run(command.ExitFailure, "set-acl /a sasl:app:r --recursive"); !strings.Contains(out, "keep creating") {
			t.Errorf("the error is %q, want it to report the new znodes", out)
		}
	})
}

func TestDelete_RecursiveCoversNewZnodes(t *testing.T) {
	inRepairCluster(t, func(c *repairCluster) {
		c.apply(znode.Create, "/a")
		c.apply(znode.Create, "/a/gone")
		c.afterListings(func() { c.apply(znode.Create, "/a/b"); c.apply(znode.Delete, "/a/gone") },
			func() { c.apply(znode.Create, "/a/b/c") })
		c.run(command.ExitOK, "delete /a --recursive")
		c.run(command.ExitFailure, "get /a")
	})
}

func TestMigrate_OutlivesItsLogReader(t *testing.T) {
	t.Parallel()
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer write.Close()

	read.Close()
	c := nodeProcess("", "zookeeper", "migrate")
	c.Env = append(os.Environ(), programEnv+"=1")
	c.Stderr = write
	err = c.Run()
	if c.ProcessState.ExitCode() != command.ExitUsage {
		t.Errorf("the command ended with %v, want exit code %d", err, command.ExitUsage)
	}
}
