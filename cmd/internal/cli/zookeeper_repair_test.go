package cli

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/stavetest"
)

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
