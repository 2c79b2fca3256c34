package state

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
)

func repairOf(ops ...znode.RepairOp) syscmd.RepairZnodes { return syscmd.RepairZnodes{Ops: ops} }

func TestRepairZnodes_IsAtomicAndExplainsFailure(t *testing.T) {
	h := newHistory(t)
	h.attach(0).must(
		createOp("/a", znode.ModePersistent), createOp("/a/ephemeral", znode.ModeEphemeral), setOp("/a", 1))
	h.must(catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 30, ZnodeBytes: 10_000}})
	create := func(path string) znode.RepairOp { return znode.RepairOp{Type: znode.Create, Path: path, ACL: openACL} }
	large := create("/large")
	large.Data = make([]byte, 10_000)

	cases := []struct {
		op   znode.RepairOp
		code catalog.Code
		text string
	}{
		{create("/x/y"), catalog.ErrZnodeNotExist, "the parent of znode /x/y does not exist"},
		{create("/a"), catalog.ErrZnodeConflict, "already exists"},
		{create("/a/ephemeral/x"), catalog.ErrZnodeConflict, "is ephemeral"},
		{create("a"), catalog.ErrInvalidArgument, "want an absolute znode path"},
		{large, catalog.ErrNoSpace, "znode quota"},
		{znode.RepairOp{Type: znode.Create, Path: "/x"}, catalog.ErrInvalidArgument, "the ACL"},
		{znode.RepairOp{Type: znode.SetData, Path: "/x"}, catalog.ErrZnodeNotExist, ": znode /x does not exist"},
		{znode.RepairOp{Type: znode.SetData, Path: "/a/"}, catalog.ErrInvalidArgument, "want an absolute znode path"},
		{znode.RepairOp{Type: znode.Check, Path: "/a"}, catalog.ErrVersionConflict, "has version 1"},
		{
			znode.RepairOp{Type: znode.SetACL, Path: "/a", ACL: openACL, Version: 1},
			catalog.ErrVersionConflict,
			"ACL version 0",
		},
		{znode.RepairOp{Type: znode.Delete, Path: "/a", Version: 1}, catalog.ErrZnodeConflict, "has 1 children"},
		{znode.RepairOp{Type: znode.Delete, Path: "/zookeeper"}, catalog.ErrInvalidArgument, "belongs to the server"},
		{znode.RepairOp{Type: 99, Path: "/zookeeper"}, catalog.ErrInvalidArgument, "has type 99"},
	}
	for _, c := range cases {
		res := h.mustReject(c.code, repairOf(create("/first"), c.op))
		if !strings.Contains(res.Err().Error(), c.text) || res.Rejection.Row != 2 {
			t.Errorf("got %v in row %d, want %q in row 2", res.Err(), res.Rejection.Row, c.text)
		}
	}
}

func TestRepairZnodes_IgnoresACLsAndMaySkipMissingZnodes(t *testing.T) {
	h := newHistory(t)
	h.mustNotChange(repairOf(znode.RepairOp{Type: znode.Check, Path: "/"}))

	readOnly := []znode.ACL{{Permissions: znode.PermRead, Identity: znode.Anyone}}
	cmd := repairOf(
		znode.RepairOp{Type: znode.Delete, Path: "/missing"},
		znode.RepairOp{Type: znode.Create, Path: "/a", ACL: readOnly},
		znode.RepairOp{Type: znode.SetData, Path: "/", Data: []byte("root")},
	)
	cmd.IfExists = true
	wantEqual(t, "changed", h.must(cmd).Changed, true)
	wantEqual(t, "data of the root", string(h.existingZnode("/").Data), "root")

	anyone := znode.NewCaller(nil)
	access := func(path string, permissions znode.Permissions) znode.Code {
		_, code := h.last.AccessZnode(path, permissions, anyone)
		return code
	}
	got := []znode.Code{access("/a", znode.PermRead), access("/a", znode.PermWrite), access("/b", znode.PermRead)}
	wantEqual(t, "access", got, []znode.Code{0, znode.NoAuth, znode.NoNode})

	cmd.Ops = []znode.RepairOp{{Type: znode.SetData, Path: "/a", Data: []byte("x")}}
	h.must(cmd)
	wantEqual(t, "data", string(h.existingZnode("/a").Data), "x")
}

// zooKeeperServers returns /zookeeper/config without its version.
func (h *history) zooKeeperServers() string {
	servers, _, _ := strings.Cut(string(h.existingZnode("/zookeeper/config").Data), "version=")
	return servers
}
