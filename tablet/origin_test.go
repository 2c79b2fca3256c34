package tablet_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

// connect points servers that start from now on at a cluster.
func (f *fixture) connect(c *stavetest.Cluster) {
	f.Cluster = c
	f.admin = c.Client()
}

func restoredCluster(t *testing.T, backup []byte, opts ...raftnode.RestoreOption) *stavetest.Cluster {
	t.Helper()
	c := stavetest.NewCluster(t, 1, awaitRestore)
	testkit.Must(c.Server("n1").Node().Restore(t.Context(), bytes.NewReader(backup), opts...))(t)
	return c
}

// wantRejected checks that a server does not start, and changes neither its directory nor the cluster.
func (g *group) wantRejected(id catalog.ServerID) {
	t := g.t
	t.Helper()
	node := g.Server("n1").Node()
	clients := node.State().Counts().Clients
	path := filepath.Join(g.machine(id).dir, "tablet.db")
	before := testkit.Must(os.ReadFile(path))(t)

	if err := g.tryBoot(id); !errors.Is(err, catalog.ErrInvalidArgument) {
		t.Fatalf("Start() = %v, want INVALID_ARGUMENT", err)
	}
	if !bytes.Equal(before, testkit.Must(os.ReadFile(path))(t)) {
		t.Error("the rejected server modified its directory")
	}
	if node.State().Counts().Clients > clients {
		t.Error("the rejected server wrote to the cluster")
	}
}

// Each staging cluster has a pending drop of the table's ID.
func TestStart_RejectsStagingCluster(t *testing.T) {
	testkit.Slow(t)
	for name, newStaging := range map[string]func(*group) *stavetest.Cluster{
		"restored its own backup": func(g *group) *stavetest.Cluster {
			other := &group{fixture: &fixture{t: g.t}}
			other.connect(stavetest.NewCluster(g.t, 1))
			other.boot(0, 1, 2)
			other.createTable(1, 3)
			other.stop(0, 1, 2)
			other.restore(other.backup(), false)
			return other.Cluster
		},
		"is a copy": func(g *group) *stavetest.Cluster {
			return restoredCluster(g.t, g.backup(), raftnode.AsCopy())
		},
		"took the ID on another network": func(g *group) *stavetest.Cluster {
			return restoredCluster(g.t, g.backup(), raftnode.AsReplacement())
		},
		"took the ID, and has just restored its own backup": func(g *group) *stavetest.Cluster {
			g.connect(restoredCluster(g.t, g.backup(), raftnode.AsReplacement()))
			g.restore(g.backup(), false)
			return g.Cluster
		},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				production := g.Cluster
				g.connect(newStaging(g))
				g.do(catalog.DropTable{Table: table})
				g.stop(0, 1, 2)
				for id := range catalog.ServerID(3) {
					g.wantRejected(id)
				}

				g.connect(production)
				g.boot(0, 1, 2)
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func TestStart_AdoptsDataOnlyIntoCopy(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		backup := g.backup()
		g.stop(0, 1, 2)
		g.cfg.AdoptFrom = g.groupID()

		g.connect(stavetest.NewCluster(t, 1))
		g.restore(g.backup(), false)
		if err := g.tryBoot(0); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Fatalf("Start() in an unrelated cluster = %v, want INVALID_ARGUMENT", err)
		}

		g.connect(restoredCluster(t, backup, raftnode.AsCopy(), raftnode.WithGracePeriod(0)))
		g.boot(0, 1, 2)
		g.wantRecovered(0, 1, 2)

		// The setting is now stale.
		g.stop(0, 1, 2)
		g.connect(restoredCluster(t, backup, raftnode.AsCopy()))
		g.wantRejected(0)
	})
}

func TestStart_WaitsForRestore(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		backup := g.backup()
		g.stop(0, 1, 2)
		g.cfg.AdoptFrom = g.groupID()
		g.Stop("n1")
		g.connect(stavetest.NewCluster(t, 1, awaitRestore))

		started := make(chan error, 1)
		go func() { started <- g.tryBoot(0) }()
		select {
		case err := <-started:
			t.Fatalf("Start() returned %v before the restore", err)
		case <-time.After(time.Minute):
		}

		testkit.Must(g.Server("n1").Node().Restore(t.Context(), bytes.NewReader(backup), raftnode.AsReplacement()))(t)
		testkit.NoError(t, <-started)
		g.boot(1, 2)
		g.wantRecovered(0, 1, 2)
	})
}

func TestStart_RejectsForeignSharedStorage(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		production := f.Cluster
		testkit.NoError(t, f.setUp(1, 1, 1)[0].Close())

		f.connect(stavetest.NewCluster(t, 1))
		if err := f.launch(f.newProcess(0), tablet.Config{}); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Fatalf("Start() in another cluster = %v, want INVALID_ARGUMENT", err)
		}

		f.connect(production)
		f.start(0)
		f.awaitServed(time.Second)

		unclaimed := tablet.Config{Addr: "s:1", Store: struct{ tablet.SharedStore }{}}
		if unclaimed.Validate() == nil {
			t.Error("Validate() accepts a shared store without a Claim method")
		}
	})
}

func TestStart_SharedStorageAcceptsOnlyAdoptingGroup(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		server := f.setUp(1, 1, 1)[0]
		backup := (&group{fixture: f}).backup()
		twin := restoredCluster(t, backup, raftnode.AsReplacement())
		original := f.groupID()
		testkit.NoError(t, server.Close())

		f.connect(twin)
		if err := f.launch(f.newProcess(0), tablet.Config{}); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Fatalf("Start() in a twin = %v, want INVALID_ARGUMENT", err)
		}

		f.connect(restoredCluster(t, backup, raftnode.AsReplacement(), raftnode.WithGracePeriod(0)))
		testkit.NoError(t, f.launch(f.newProcess(0), tablet.Config{AdoptFrom: original}))
		f.awaitServed(time.Second)

		// The storage now belongs to this group.
		f.start(1)
	})
}

// The original lacks the epochs that its replacement has issued, so it needs the procedure for a rollback.
func TestStart_ReturnsFromReplacement(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		production := g.Cluster
		g.stop(0, 1, 2)
		g.cfg.AdoptFrom = g.groupID()
		g.connect(restoredCluster(g.t, g.backup(), raftnode.AsReplacement()))
		g.boot(0, 1, 2)
		g.wantRecovered(0, 1, 2)
		g.stop(0, 1, 2)

		replacement := g.groupID()
		g.connect(production)
		g.wantRejected(0)

		g.cfg.AdoptFrom = replacement
		awaitStart := g.bootInBackground(0, 1, 2)
		g.recoverFromRollback()
		awaitStart()
		g.wantRecovered(0, 1, 2)
	})
}

// A twin that is created while the servers are stopped looks exactly like a replacement. It must not destroy what the
// original still has.
func TestStart_RejectsTwinOfStoppedServers(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		production := g.Cluster
		g.stop(0, 1, 2)
		g.connect(restoredCluster(g.t, g.backup(), raftnode.AsReplacement()))
		g.do(catalog.DropTable{Table: table})
		for id := range catalog.ServerID(3) {
			g.wantRejected(id)
		}

		g.connect(production)
		g.boot(0, 1, 2)
		g.wantRecovered(0, 1, 2)
	})
}
