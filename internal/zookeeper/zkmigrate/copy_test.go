package zkmigrate

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/go-zookeeper/zk"
	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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
	if r := testkit.Must(toStave(t.Context(), from, to, options("/")))(t); r.Znodes != 10 || r.Written != 10 {
		t.Errorf("report = %+v, want 10 znodes, all written", r)
	}

	wantCopy(t, from, to, "/")
	if r := testkit.Must(toStave(t.Context(), from, to, options("/")))(t); r.Written != 0 {
		t.Errorf("the second copy wrote %d znodes, want 0", r.Written)
	}

	to.edit(func(c *zk.Conn) {
		path := testkit.Must(c.Create("/app/queue/item-", nil, zk.FlagSequence, open))(t)
		if path != "/app/queue/item-0000001502" {
			t.Errorf("the next sequential znode is %s, want sequence number 1502", path)
		}
	})
}

// Copying a subtree also creates its missing ancestors in the target, and leaves the target's other
// znodes unchanged.
func TestCopy_Subtree(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.fill(1)
	to.create("/unrelated")
	testkit.Must(toStave(t.Context(), from, to, options("/app/queue")))(t)
	testkit.Must(toStave(t.Context(), from, to, options("/app/private")))(t)
	wantCopy(t, from, to, "/app/queue")
	wantCopy(t, from, to, "/app/private")
	if got := to.dump("/"); len(got) != 7 {
		t.Errorf("the target has %q, want the root, /unrelated, /app and the two subtrees", got)
	}
	_, err := toStave(t.Context(), from, to, options("/missing"))
	wantError(t, err, catalog.ErrZnodeNotExist, "/missing")
}

// New zxids after a copy are higher than every earlier fencing token, even a token from a znode
// that was deleted before the copy.
func TestToStave_ZxidsContinue(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	testkit.Must(from.stave.Client.Do(t.Context(), syscmd.ImportZnodes{Zxid: 5 << 32}))(t)
	from.create("/app", "/lock")
	token := testkit.Must(from.stave.get(t.Context(), "/lock", false))(t).stat.Czxid
	from.edit(func(c *zk.Conn) { testkit.Must(c.Multi(&zk.DeleteRequest{Path: "/lock"}))(t) })
	testkit.Must(toStave(t.Context(), from, to, options("/app")))(t)
	to.create("/lock")
	if got := testkit.Must(to.stave.get(t.Context(), "/lock", false))(t).stat.Czxid; got <= token {
		t.Errorf("the new lock has zxid %#x, want more than %#x", got, token)
	}
}

// Each attempt is canceled after one import command, so some attempts stop in the middle of a large
// znode's data.
func TestToStave_ResumesAfterEveryCommand(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.fill(3*batchBytes + 1)
	for attempt := 1; ; attempt++ {
		ctx, cancel := context.WithCancel(t.Context())
		o := options("/")
		o.Progress = func(step string, _, _ int) {
			if step == "write" {
				cancel()
			}
		}

		_, err := toStave(ctx, from, to, o)
		cancel()
		if err == nil && attempt > 5 {
			break
		} else if err == nil || attempt == 20 {
			t.Fatalf("attempt %d returned %v, want success after 6 to 19 attempts", attempt, err)
		}
	}
	wantCopy(t, from, to, "/")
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

	_, err := toStave(t.Context(), from, to,
		after(options("/app"), "write", func() { testkit.Must(c.Set("/app", nil, -1))(t) }))
	wantError(t, err, catalog.ErrZnodeConflict, "delete the outdated copy")
}

func TestCopy_RejectsUnrelatedTarget(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/extra", "/data", "/version", "/acl")
	for _, path := range []string{"/extra", "/data", "/version", "/acl"} {
		testkit.Must(toStave(t.Context(), from, to, options(path)))(t)
	}

	from.create("/new")
	to.edit(func(c *zk.Conn) {
		testkit.Must(c.Set("/data", []byte("other"), -1))(t)
		testkit.Must(c.Set("/version", []byte{}, -1))(t)
		testkit.Must(c.SetACL("/acl", private, -1))(t)
		testkit.Must(c.Create("/extra/child", nil, 0, open))(t)
	})

	before := to.dump("/")
	for path, text := range map[string]string{
		"/": "unrelated data", "/extra": "znode /extra", "/data": "its data", "/version": "its version", "/acl": "its ACL",
	} {
		_, err := toStave(t.Context(), from, to, options(path))
		wantError(t, err, catalog.ErrZnodeConflict, text)
	}

	if diff := cmp.Diff(before, to.dump("/")); diff != "" {
		t.Errorf("the target was changed (-before +after):\n%s", diff)
	}
}

func TestCopy_VerifiesTarget(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/app", "/app/a")
	_, err := toStave(t.Context(), from, to, after(options("/app"), "write", func() {
		to.edit(func(c *zk.Conn) { testkit.Must(c.Set("/app/a", []byte("other"), -1))(t) })
	}))
	wantError(t, err, catalog.ErrZnodeConflict, "verification failed: znode /app/a")
}

func TestToStave_RejectsTargetWithSessions(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/app")
	to.dial()
	_, err := toStave(t.Context(), from, to, options("/app"))
	wantError(t, err, catalog.ErrZnodeConflict, "sessions are open")
}

// Without credentials, a copy would read masked digests.
func TestCopy_RequiresCredentials(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.fill(1)
	_, err := ToStave(t.Context(), dial(t, from.addr), to.stave, options("/app"))
	wantError(t, err, catalog.ErrAuthorization, "digests in the ACL of znode /app/private")
	if got := to.dump("/app"); len(got) > 0 {
		t.Errorf("the target contains %q after the rejected copies, want nothing written", got)
	}
}

func TestCopy_ReportsSkippedQuotas(t *testing.T) {
	t.Parallel()
	from, to := newNodes(t)
	from.create("/zookeeper/quota/app")
	report := testkit.Must(toStave(t.Context(), from, to, options("/")))(t)
	if got := fmt.Sprint(report.NotPreserved); !strings.Contains(got, "[/zookeeper/quota/app]") {
		t.Errorf("reported losses = %s, want the quota", got)
	}
}
