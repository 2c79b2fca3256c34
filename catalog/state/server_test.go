package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// If the directory ID is unchanged, a registration replaces the server immediately. If it differs,
// the registration must wait for the lease to expire. The server keeps its tag.
func TestRegisterServer(t *testing.T) {
	h := newHistory(t)
	reg := func(dir string) syscmd.RegisterServer {
		return syscmd.RegisterServer{
			ID: 3, DirectoryID: dir, Listeners: []string{"CLIENT://h:9123", "[::1]:1"}, Rack: "r", TTL: 10_000,
		}
	}

	incarnation := func(r catalog.Result) {
		t.Helper()
		if got := uint64(r.ServerIncarnation); got != uint64(r.Revision) {
			t.Errorf("server incarnation = %d, want the revision %d", got, r.Revision)
		}
	}

	h.env.Lease = 100
	incarnation(h.must(reg("a")))
	incarnation(h.must(reg("a")))
	h.env.Lease = 10_099
	h.mustReject(catalog.ErrServerIDInUse, reg("b"), "directory ID a", "another 1 ms")
	h.env.Lease = 10_100
	incarnation(h.must(reg("b")))
	h.mustReject(catalog.ErrServerIDInUse, reg("a"), "directory ID b")
	for _, bad := range []func(*syscmd.RegisterServer){
		func(c *syscmd.RegisterServer) { c.ID = -1 },
		func(c *syscmd.RegisterServer) { c.TTL = 999 },
		func(c *syscmd.RegisterServer) { c.TTL = 600_001 },
		func(c *syscmd.RegisterServer) { c.DirectoryID = "" },
		func(c *syscmd.RegisterServer) { c.Listeners = nil },
		func(c *syscmd.RegisterServer) { c.Listeners = make([]string, 17) },
		func(c *syscmd.RegisterServer) { c.Listeners = []string{"h:0"} },
		func(c *syscmd.RegisterServer) { c.Listeners = []string{"h"} },
		func(c *syscmd.RegisterServer) { c.Listeners = []string{":9123"} },
		func(c *syscmd.RegisterServer) { c.Rack = "\xff" },
	} {
		c := reg("b")
		bad(&c)
		h.mustReject(catalog.ErrInvalidArgument, c)
	}
}

// The checkpoint number reveals an old copy of a directory, so it lasts as long as the directory.
func TestRegisterServer_KeepsCheckpointOfSameDirectory(t *testing.T) {
	h := newHistory(t)
	register := func(dir string) *catalog.Server {
		h.must(syscmd.RegisterServer{ID: 3, DirectoryID: dir, Listeners: []string{"h:9123"}, TTL: 1000})
		v, _ := h.tx.state.Server(3)
		return v
	}
	first := register("a")
	h.must(syscmd.ReportServer{Server: 3, Incarnation: first.Incarnation, Checkpoint: 7})

	if got := register("a").Checkpoint; got != 7 {
		t.Errorf("the checkpoint after a restart is %d, want 7", got)
	}
	h.env.Lease += 1000
	if got := register("b").Checkpoint; got != 0 {
		t.Errorf("the checkpoint of a new directory is %d, want 0", got)
	}
}

// A server can be unregistered only if it has no replicas, and only with its current incarnation.
func TestUnregisterServer(t *testing.T) {
	h := newHistory(t)
	h.servers(1, 2)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(plainTable("d.t", 3, replication(2)))
	h.mustReject(catalog.ErrServerNotExist, catalog.UnregisterServer{ID: 9}, "tablet server 9")
	was := h.incarnation(1)
	h.mustReject(catalog.ErrFenced, catalog.UnregisterServer{ID: 1, Incarnation: catalog.Some(was + 1)},
		"incarnation "+utoa(uint64(was))+", not")
	h.mustReject(catalog.ErrInvalidArgument, catalog.UnregisterServer{ID: 1}, "3 bucket replicas")
	h.must(catalog.DropTable{Table: "d.t"})
	h.env.Wall++
	h.mustNotChange(PurgeDropped{Max: 9, Before: h.env.Wall}) // deletions are still pending
	h.must(catalog.UnregisterServer{ID: 1, Incarnation: catalog.Some(was)})
	h.must(catalog.UnregisterServer{ID: 2})
	h.must(PurgeDropped{Max: 9, Before: h.env.Wall}) // no pending deletions remain
}

// After a server ID is registered again, delayed requests that refer to the server's earlier
// incarnations are rejected.
func TestUnregisterServer_FencesOldIncarnations(t *testing.T) {
	h := newHistory(t)
	reg := syscmd.RegisterServer{ID: 1, DirectoryID: "a", Listeners: []string{"h:1"}, TTL: 10_000}
	for range 3 {
		h.must(reg) // the server restarts
	}

	v, _ := h.last.Server(1)
	h.must(catalog.UnregisterServer{ID: 1})
	h.must(reg)
	if now := h.incarnation(1); now <= v.Incarnation {
		t.Errorf("new incarnation = %d, want more than %d", now, v.Incarnation)
	}

	h.env.Lease += 60_000
	for age := range v.Incarnation + 1 {
		old := v.Incarnation - age
		h.mustReject(catalog.ErrFenced, syscmd.AdjustISR{Server: 1, Incarnation: old, Changes: []syscmd.ISRChange{{}}},
			"not "+utoa(uint64(old)))
		h.mustReject(catalog.ErrFenced, catalog.UnregisterServer{ID: 1, Incarnation: catalog.Some(old)},
			"not "+utoa(uint64(old)))
		h.mustNotChange(RenewLeases{Leases: []catalog.Lease{{ID: 1, Incarnation: old}}})
		h.mustNotChange(ExpireServers{Servers: []Expiry{{1, old, v.RenewRevision}}})
	}
}
