package zkmigrate

import (
	"strings"
	"testing"

	"github.com/go-zookeeper/zk"
	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// systemZnodes is the number of znodes that every server has, including the root.
const systemZnodes = 4

func wantCopy(t *testing.T, from, to *node, path string) {
	t.Helper()
	if diff := cmp.Diff(from.dump(path), to.dump(path)); diff != "" {
		t.Errorf("znodes (-source +target):\n%s", diff)
	}
}

func TestCopy_PreservesTree(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.fill(znode.MaxDataBytes)
	if s := testkit.Must(toStave(t.Context(), from, to, options("/")))(t); !s.Serving || s.Znodes != systemZnodes+9 {
		t.Errorf("summary = %+v, want 9 served znodes below the root", s)
	}
	wantCopy(t, from, to, "/")

	var log strings.Builder
	testkit.Must(toStave(t.Context(), from, to, logTo(options("/"), &log)))(t)
	if !strings.Contains(log.String(), "nothing was changed") {
		t.Errorf("the second copy logged %q, want it to change nothing", &log)
	}

	to.edit(func(c *zk.Conn) {
		path := testkit.Must(c.Create("/app/queue/item-", nil, zk.FlagSequence, open))(t)
		if path != "/app/queue/item-0000001502" {
			t.Errorf("the next sequential znode is %s, want sequence number 1502", path)
		}
	})
}

// Subtrees are copied with their ancestors, but without the root's data and ACL.
func TestCopy_Subtrees(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	from, to := newNodes(t)
	from.fill(1)
	_, err := toStave(t.Context(), from, to, options("/app", "/missing"))
	wantError(t, err, catalog.ErrZnodeNotExist, "/missing")

	// Another application may change an ancestor.
	o := options("/app/queue/copy", "/app/queue", "/app/private", "/other")
	testkit.Must(toStave(t.Context(), from, to, after(o, "check source", func() { from.create("/app/neighbor") })))(t)
	for _, root := range o.Roots {
		wantCopy(t, from, to, root)
	}
	if got := to.dump("/"); len(got) != 7 {
		t.Errorf("the target has %q, want the root, /app and the three subtrees", got)
	}

	// The source's root is read-only without credentials.
	path := testkit.Must(dial(t, to.addr).conn.Create("/n", nil, zk.FlagSequence, open))(t)
	if path != "/n0000000002" {
		t.Errorf("the next sequential znode is %s, want the root to count its 2 copied children", path)
	}
}

// New zxids after a copy are higher than every earlier fencing token, even a token from a znode
// that was deleted before the copy.
func TestCopy_ZxidsContinue(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	old := zkdata.NewTree()
	old.Zxid = 5 << 32
	testkit.Must(Import(t.Context(), &zkdata.Loaded{Tree: old}, from.stave, ImportOptions{Log: t.Logf}))(t)
	takeToken := func(n *node) (token int64) {
		n.create("/lock")
		n.edit(func(c *zk.Conn) {
			_, stat, err := c.Exists("/lock")
			token = testkit.Must(stat, err)(t).Czxid
			testkit.Must(c.Multi(&zk.DeleteRequest{Path: "/lock"}))(t)
		})
		return token
	}

	from.create("/app")
	token := takeToken(from)
	testkit.Must(toStave(t.Context(), from, to, options("/app")))(t)
	if got := takeToken(to); got <= token {
		t.Errorf("the new lock has zxid %#x, want more than %#x", got, token)
	}
}

// Some of the interrupted attempts end in the middle of a large znode's data.
func TestCopy_ResumesAfterEveryStep(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	from := newNode(t)
	from.fill(3*batchBytes + 1)
	source := &subtrees{CopyOptions: options("/"), from: from.dial()}
	testkit.Must(0, source.read(t.Context()))(t)

	steps := 0
	for isComplete := false; !isComplete; steps++ {
		to := newNode(t)
		interrupted := newReplica(to.stave, t.Logf)
		interrupted.replace(source.tree)
		testkit.Must(0, interrupted.claim(t.Context()))(t)
		rest, _ := interrupted.takeChanges()
		for range steps {
			var step syscmd.MirrorZnodes
			step, rest = cut(rest, syscmd.MaxImportZnodes)
			testkit.Must(0, interrupted.executeStep(t.Context(), step))(t)
		}
		isComplete = countItems(rest) == 0

		testkit.Must(toStave(t.Context(), from, to, options("/")))(t)
		wantCopy(t, from, to, "/")
	}
	if steps <= 5 {
		t.Errorf("the copy was interrupted in %d places, want more than 5", steps)
	}
}

func TestCopy_RejectsSourceInUse(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/app", "/app/a")
	from.edit(func(c *zk.Conn) {
		testkit.Must(c.Create("/app/leader", nil, zk.FlagEphemeral, open))(t)
		_, err := toStave(t.Context(), from, to, options("/app"))
		wantError(t, err, catalog.ErrZnodeConflict, "ephemeral znode /app/leader")
	})

	c := from.dial().conn
	for _, change := range []func(){
		func() { testkit.Must(c.Set("/app/a", []byte{}, -1))(t) },
		func() { testkit.Must(c.SetACL("/app/a", open, -1))(t) },
		func() { testkit.Must(c.Create("/app/a/b", nil, 0, open))(t) },
	} {
		_, err := toStave(t.Context(), from, to, after(options("/app"), "read source", change))
		wantError(t, err, catalog.ErrZnodeConflict, "the source is changing: znode /app/a")
	}

	if got := to.dump("/app"); len(got) > 0 {
		t.Errorf("the target contains %q after the rejected copies, want nothing written", got)
	}
}

// interruptCopy leaves an unfinished copy of /app, by deleting /app/a after the first check of the source.
func interruptCopy(t *testing.T, from, to *node) {
	t.Helper()
	from.create("/app", "/app/a")
	c := from.dial().conn
	change := func() { testkit.Must(c.Multi(&zk.DeleteRequest{Path: "/app/a"}))(t) }
	_, err := toStave(t.Context(), from, to, after(options("/app"), "check source", change))
	wantError(t, err, catalog.ErrZnodeConflict, "ports stay closed: the source is changing: znode /app")
	if s := to.summary(); s.Serving || s.Znodes != systemZnodes+2 {
		t.Fatalf("summary = %+v, want 2 znodes that are not served", s)
	}
}

func TestCopy_ReplacesOutdatedAttempt(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	interruptCopy(t, from, to)
	testkit.Must(toStave(t.Context(), from, to, options("/app")))(t)
	wantCopy(t, from, to, "/app")
}

func TestCopy_CanBeAbandoned(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	interruptCopy(t, from, to)
	s := testkit.Must(Migrate(t.Context(), to.stave, MigrateOptions{Goal: cutover.GoalReopen, Log: t.Logf}))(t)
	if !s.Serving || !s.isEmpty() {
		t.Errorf("summary = %+v, want an empty cluster that serves", s)
	}
}

func TestCopy_RejectsTargetWithZnodes(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/app", "/other")
	testkit.Must(toStave(t.Context(), from, to, options("/app")))(t)
	to.create("/app/child")

	before := to.dump("/")
	for _, root := range []string{"/", "/other"} {
		_, err := toStave(t.Context(), from, to, options(root))
		wantError(t, err, catalog.ErrZnodeConflict, "the cluster has 2 znodes")
	}
	if diff := cmp.Diff(before, to.dump("/")); diff != "" {
		t.Errorf("the target was changed (-before +after):\n%s", diff)
	}
}

func TestCopy_KeepsUnfinishedMigration(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/app")
	for _, phase := range []cutover.Phase{cutover.PhaseMirroring, cutover.PhaseFencing} {
		record := cutover.Record{Phase: phase, From: []string{"zk1:2181"}}
		testkit.Must(to.stave.Client.Do(t.Context(), syscmd.MirrorZnodes{Step: znode.StepClaim, Source: record.Encode()}))(t)
		_, err := toStave(t.Context(), from, to, options("/app"))
		wantError(t, err, catalog.ErrZnodeConflict, "the migration from zk1:2181 is unfinished")
	}
}

// Only the holder of the import's token can change the target.
func TestCopy_VerifiesTarget(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/app", "/app/a")
	_, err := toStave(t.Context(), from, to, after(options("/app"), "recheck source", func() {
		token := testkit.Must(to.stave.readImportState(t.Context()))(t).GetToken()
		damage := syscmd.MirrorZnodes{Step: znode.StepWrite, Token: token, Deletes: []string{"/app/a"}}
		testkit.Must(to.stave.Client.Do(t.Context(), damage))(t)
		testkit.Must(to.stave.Client.Do(t.Context(), syscmd.MirrorZnodes{Step: znode.StepClaim, Token: token}))(t)
	}))
	wantError(t, err, catalog.ErrZnodeConflict, "the imported znodes have the digest")
}

func TestCopy_RejectsTargetWithSessions(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/app")
	to.dial()
	_, err := toStave(t.Context(), from, to, options("/app"))
	wantError(t, err, catalog.ErrZnodeConflict, "1 ZooKeeper session,")
}

// Without credentials, a copy would read masked digests.
func TestCopy_RequiresCredentials(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.fill(1)
	_, err := Copy(t.Context(), dial(t, from.addr), to.stave, options("/app"))
	wantError(t, err, catalog.ErrAuthorization, "digests in the ACL of znode /app/private")
	if got := to.dump("/app"); len(got) > 0 {
		t.Errorf("the target contains %q after the rejected copies, want nothing written", got)
	}
}

func TestCopy_ReportsSkippedQuotas(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/zookeeper/quota/app")
	var log strings.Builder
	testkit.Must(toStave(t.Context(), from, to, logTo(options("/"), &log)))(t)
	if !strings.Contains(log.String(), "quotas and other znodes below /zookeeper are not imported") {
		t.Errorf("log = %q, want a warning about the quota", &log)
	}
}

// A copy turned TTL znodes into persistent ones, with only a line in its log.
func TestCopy_RejectsSourceThatMayHaveTTLs(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/app")
	before := from.dump("/")

	o := options("/app")
	o.AllowLostTTLs = false
	_, err := toStave(t.Context(), from, to, o)
	wantError(t, err, catalog.ErrInvalidArgument, "--allow-lost-ttls")
	if got := to.dump("/app"); len(got) > 0 {
		t.Errorf("the target contains %q, want nothing written", got)
	}
	if diff := cmp.Diff(before, from.dump("/")); diff != "" {
		t.Errorf("the source was changed (-before +after):\n%s", diff)
	}
}
