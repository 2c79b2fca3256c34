package state

import (
	"fmt"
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

func TestMirrorZnodes_CanBeRevokedUntilFirstWrite(t *testing.T) {
	writes := map[string]func(*history){
		"session": func(h *history) { h.attach(0).must(setOp("/a", 1)) },
		"repair":  func(h *history) { h.must(repairOf(znode.RepairOp{Type: znode.SetData, Path: "/a", Version: 5})) },
	}
	for name, write := range writes {
		t.Run(name, func(t *testing.T) {
			h := importing(t)
			revoke := func() catalog.Command { return h.mirror(znode.StepRevoke, syscmd.MirrorZnodes{}) }
			h.mustReject(catalog.ErrZnodeConflict, revoke())
			h.mustReject(catalog.ErrZnodeConflict, repairOf())
			h.env.Lease = 7
			h.finishImport()
			wantEqual(t, "stop time", h.last.Cluster().Import.StopTime, 1_000)
			wantEqual(t, "finish time", h.last.Cluster().Import.FinishTime, 7)

			session := h.attach(0)
			session.must(znode.Op{Type: znode.Check, Path: "/a", Version: 5})
			h.must(revoke())
			res, _ := session.try(WriteZnodes{Ops: []znode.Op{setOp("/a", 1)}})
			wantEqual(t, "write after the revocation", res.Rejection.Code, catalog.ErrZnodeConflict)

			h.finishImport()
			write(h)
			h.mustReject(catalog.ErrZnodeConflict, revoke())
			h.must(h.mirror(znode.StepDescribe, syscmd.MirrorZnodes{Source: "described"}))
			wantEqual(t, "source", h.last.Cluster().Import.Source, "described")
		})
	}
}

func TestMirrorZnodes_AppliesChangesOfSource(t *testing.T) {
	h := importing(t)
	write := func(c syscmd.MirrorZnodes) catalog.Command { return h.mirror(znode.StepWrite, c) }
	session := func(id catalog.ClientID, ttl int64, hash []byte) catalog.Command {
		return write(syscmd.MirrorZnodes{Sessions: []znode.ImportedSession{{ID: uint64(id), TTL: ttl, PasswordHash: hash}}})
	}
	native := h.client()

	h.mustReject(catalog.ErrInvalidArgument, session(0, 5000, passwordHash))
	h.mustReject(catalog.ErrInvalidArgument, session(77, 5000, nil))
	h.mustReject(catalog.ErrInvalidArgument, session(77, 1, passwordHash))
	h.mustReject(catalog.ErrZnodeConflict, session(native, 5000, passwordHash))
	h.mustReject(catalog.ErrZnodeConflict, session(importedSession+1, 5000, passwordHash))
	h.mustReject(catalog.ErrInvalidArgument, h.mirror(znode.StepDescribe+1, syscmd.MirrorZnodes{}))
	h.mustReject(catalog.ErrInvalidArgument, h.mirror(znode.StepClaim-1, syscmd.MirrorZnodes{}))
	h.mustReject(catalog.ErrInvalidArgument, h.mirror(znode.StepStop, syscmd.MirrorZnodes{Deletes: []string{"/x"}}))
	h.mustReject(
		catalog.ErrTooLarge,
		write(syscmd.MirrorZnodes{Closed: make([]catalog.ClientID, syscmd.MaxImportZnodes+1)}),
	)
	h.must(write(syscmd.MirrorZnodes{Closed: make([]catalog.ClientID, syscmd.MaxImportZnodes)}))

	h.must(session(importedSession, 9000, hashOfPassword(2)))
	row, _ := h.last.Client(importedSession)
	wantEqual(t, "TTL", row.TTL, 9000)
	wantEqual(t, "password", row.PasswordHash, hashOfPassword(2))
	wantEqual(t, "longest TTL", h.last.Cluster().SessionGrace.LongestTTL, 9000)

	rest := importedZnode("/a", func(z *syscmd.ImportedZnode) { z.Offset = 4 })
	h.must(write(syscmd.MirrorZnodes{Znodes: []syscmd.ImportedZnode{rest}}))
	wantEqual(t, "data", string(h.existingZnode("/a").Data), "datadata")

	h.must(write(syscmd.MirrorZnodes{
		Deletes: []string{"/a/container", "/a/ephemeral", "/a/orphan", "/a/ttl", "/a", "/missing"},
		Closed:  []catalog.ClientID{importedSession, native},
	}))
	wantEqual(t, "clients", h.last.Counts().Clients, 1)
	h.must(h.mirror(znode.StepAbort, syscmd.MirrorZnodes{}))
	wantEqual(t, "import", h.last.Cluster().Import, znode.Import{})
}

func TestAttachSession_UsesChosenIDOnce(t *testing.T) {
	h := newHistory(t)
	cmd := AttachSession{PasswordHash: passwordHash, TTL: 10_000, ChosenID: MinChosenSession + 5}
	wantEqual(t, "session", h.must(cmd).Client, cmd.ChosenID)
	h.mustReject(catalog.ErrInvalidArgument, cmd, "in use")
}

func TestAttachSession_ResumingReplacesConnectionState(t *testing.T) {
	h := newHistory(t)
	session := h.attach(0)
	session.must(createOp("/lock", znode.ModeEphemeral))
	session.try(WriteZnodesPart{Reserve: 1000, Data: []byte("first")})

	h.must(AttachSession{ID: session.id, PasswordHash: passwordHash, TTL: 20_000, Name: "second"})
	row, _ := h.last.Client(session.id)
	wantEqual(t, "session", []any{row.Name, row.TTL, len(row.Parts)}, []any{"second", catalog.Millis(20_000), 0})
	wantEqual(t, "longest TTL", h.last.Cluster().SessionGrace.LongestTTL, 20_000)
}

func TestWriteZnodes_RejectsInvalidCommand(t *testing.T) {
	h := newHistory(t)
	h.mustReject(catalog.ErrInvalidArgument, WriteZnodes{})
	h.mustReject(catalog.ErrInvalidArgument, WriteZnodesPart{})

	session := h.attach(0)
	cases := []struct {
		cmd  catalog.Command
		want catalog.Code
	}{
		{WriteZnodes{Identities: make([]znode.Identity, znode.MaxIdentities)}, catalog.Done},
		{WriteZnodes{Identities: make([]znode.Identity, znode.MaxIdentities+1)}, catalog.ErrTooLarge},
		{WriteZnodes{Ops: make([]znode.Op, znode.MaxOps)}, catalog.Done},
		{WriteZnodes{Ops: make([]znode.Op, znode.MaxOps+1)}, catalog.ErrTooLarge},
		{WriteZnodesPart{Reserve: maxReserve}, catalog.Done},
		{WriteZnodesPart{Reserve: maxReserve + 1}, catalog.ErrTooLarge},
		{WriteZnodesPart{Reserve: 1, Data: []byte("more")}, catalog.ErrTooLarge},
		{WriteZnodesPart{Reserve: 1000, Data: []byte("garbage"), Last: true}, catalog.ErrCorruptMessage},
	}
	for i, c := range cases {
		if res, _ := session.try(c.cmd); res.Rejection.Code != c.want {
			t.Errorf("case %d: %s = %v, want %v", i, c.cmd.Kind(), res.Err(), c.want)
		}
	}
}

// Events keep a replaced row in memory, except for what the new row shares with it.
func TestWriteZnodes_SharedDataIsNotReplaced(t *testing.T) {
	const size = 100_000
	h := newHistory(t)
	session := h.attach(0)
	session.must(createOp("/a", znode.ModePersistent), setOp("/a", size))
	env := Envelope{Client: session.id, Sequence: session.next, Actor: ZooKeeperActor}

	for isShared, op := range map[bool]znode.Op{true: createOp("/a/child", 0), false: setOp("/a", size)} {
		tx := h.last.Begin()
		tx.Apply(h.rev+1, env, WriteZnodes{Ops: []znode.Op{op}})
		wantEqual(t, "data counts as replaced", tx.Replaced() > size, !isShared)
		wantEqual(t, "data counts as work", tx.Work() > size, !isShared)
	}
}

// zooKeeperServers returns /zookeeper/config without its version.
func (h *history) zooKeeperServers() string {
	servers, _, _ := strings.Cut(string(h.existingZnode("/zookeeper/config").Data), "version=")
	return servers
}

func TestMembers_ArePublishedOnlyIfAllHaveAddress(t *testing.T) {
	h := newHistory(t)
	h.must(AnnounceMember{NodeID: "a", Quota: 1 << 30, ZooKeeperAddr: "a:2181"})
	_, event := h.try(AnnounceMember{NodeID: "b", ZooKeeperAddr: "b:2181"})
	const both = "server.1=a:2888:3888:participant;a:2181\nserver.2=b:2888:3888:observer;b:2181\n"
	config := h.existingZnode("/zookeeper/config")
	wantEqual(t, "data", string(config.Data), fmt.Sprintf("%sversion=%x", both, h.last.Zxid()))
	wantEqual(t, "version", config.Version, 2)
	wantEqual(t, "zxid", config.Mzxid, h.last.Zxid())
	wantEqual(t, "update time", config.UpdateTime, h.env.Wall)
	wantEqual(t, "znode events", len(event.Znodes), 1)

	h.must(AnnounceMember{NodeID: "b", ZooKeeperAddr: "b:2181", Build: "new"})
	wantEqual(t, "version after another change", h.existingZnode("/zookeeper/config").Version, 2)

	h.must(AnnounceMember{NodeID: "aa"})
	wantEqual(t, "data without an address", h.existingZnode("/zookeeper/config").Data, nil)
	h.must(ForgetMember{NodeID: "aa"})
	wantEqual(t, "servers", h.zooKeeperServers(), both)
}
