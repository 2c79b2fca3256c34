package state

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
)

const sourceZxid znode.Zxid = 7 << 32

// importedZnode returns an ImportedZnode in which every Stat field has a different value.
func importedZnode(path string, change ...func(*syscmd.ImportedZnode)) syscmd.ImportedZnode {
	z := syscmd.ImportedZnode{
		Path:       path,
		Data:       []byte("data"),
		ACL:        []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}},
		Czxid:      sourceZxid + 1,
		Mzxid:      sourceZxid + 2,
		Pzxid:      sourceZxid + 3,
		CreateTime: 100,
		UpdateTime: 200,
		Version:    5,
		ACLVersion: 2,
		Sequence:   40,
	}

	for _, f := range change {
		f(&z)
	}
	return z
}

// claimed returns a history in which an import has just started.
func claimed(t *testing.T) *history {
	h := newHistory(t)
	h.must(syscmd.MirrorZnodes{Step: znode.StepClaim, Token: 100})
	return h
}

func (h *history) importOf(znodes ...syscmd.ImportedZnode) syscmd.MirrorZnodes {
	return h.mirror(znode.StepWrite, syscmd.MirrorZnodes{Znodes: znodes})
}

func (h *history) existingZnode(path string) *Znode {
	h.t.Helper()
	z, ok := h.last.Znode(path)
	if !ok {
		h.t.Fatalf("znode %s does not exist", path)
	}
	return z
}

func TestMirrorZnodes_PreservesMetadata(t *testing.T) {
	h := claimed(t)
	secret := []znode.ACL{
		{Permissions: znode.PermRead, Identity: znode.Identity{Scheme: znode.SchemeDigest, ID: "ann:hash"}},
	}
	cmd := h.importOf(importedZnode("/a"),
		importedZnode("/a/null", func(z *syscmd.ImportedZnode) {
			z.Data = nil
			z.NullData = true
			z.ACL = secret
		}),
		importedZnode("/a/empty", func(z *syscmd.ImportedZnode) { z.Data = nil }))
	h.must(cmd)
	h.finishImport()
	want := znode.Stat{
		Czxid: sourceZxid + 1, Mzxid: sourceZxid + 2, Pzxid: sourceZxid + 3, CreateTime: 100, UpdateTime: 200,
		Version: 5, ChildVersion: 78, ACLVersion: 2, DataLength: 4, Children: 2,
	}

	if got := h.existingZnode("/a").Stat(); got != want {
		t.Errorf("Stat of /a = %+v, want %+v", got, want)
	}

	null := h.existingZnode("/a/null")
	empty := h.existingZnode("/a/empty")
	if !null.NullData || !slices.Equal(null.ACL, secret) || empty.NullData {
		t.Errorf("null data, empty data or the ACL was not preserved: %+v, %+v", null, empty)
	}

	h.attach(0).must(createOp("/a/n", znode.ModeSequential))
	if z := h.existingZnode("/a/n0000000040"); z.Czxid <= sourceZxid+3 {
		t.Errorf("a new znode has zxid %#x, want more than the imported %#x", z.Czxid, sourceZxid+3)
	}
}

func TestMirrorZnodes_NeverLowersZxid(t *testing.T) {
	h := claimed(t)
	h.must(h.mirror(znode.StepWrite, syscmd.MirrorZnodes{Zxid: 9 << 32}))
	h.must(h.importOf(importedZnode("/a")))
	if got := h.last.Zxid(); got != 9<<32+1 {
		t.Errorf("zxid = %#x, want %#x", got, 9<<32+1)
	}
}

func TestMirrorZnodes_Root(t *testing.T) {
	h := claimed(t)
	h.must(h.importOf(importedZnode("/a"), importedZnode("/")))
	z := h.existingZnode("/")
	if string(z.Data) != "data" || z.Version != 5 || z.Sequence != 40 || z.Children != 2 {
		t.Errorf("root = %+v, want the imported data and counters, and the children /a and /zookeeper", z)
	}
}

func TestMirrorZnodes_DataInPieces(t *testing.T) {
	h := claimed(t)
	const size = znode.MaxDataBytes / 4
	data := bytes.Repeat([]byte("0123456"), znode.MaxDataBytes)[:znode.MaxDataBytes+1]
	piece := func(from, to int) syscmd.MirrorZnodes {
		return h.importOf(
			importedZnode("/big", func(z *syscmd.ImportedZnode) {
				z.Data = data[from:to]
				z.Offset = uint32(from)
			}),
		)
	}

	h.mustReject(catalog.ErrZnodeConflict, piece(size, 2*size), "offset")
	h.must(piece(0, size))
	h.mustReject(catalog.ErrZnodeConflict, piece(2*size, 3*size), "offset")
	h.must(piece(size, 2*size))
	h.mustReject(catalog.ErrZnodeConflict, piece(size+1, 4*size), "offset")
	h.must(piece(2*size, 4*size))
	h.mustReject(catalog.ErrTooLarge, piece(4*size, 4*size+1), "limit 8388608")
	if !bytes.Equal(h.existingZnode("/big").Data, data[:znode.MaxDataBytes]) {
		t.Error("the imported data differs from the concatenation of its pieces")
	}
}

// If one znode is rejected, the valid znodes that precede it in the command are not imported
// either.
func TestMirrorZnodes_Rejections(t *testing.T) {
	type row = syscmd.ImportedZnode
	h := claimed(t)
	zxid := h.last.cluster.ZxidOffset
	for _, c := range []struct {
		code   catalog.Code
		text   string
		path   string
		change func(*row)
	}{
		{catalog.ErrInvalidArgument, "invalid", "/a/", func(*row) {}},
		{catalog.ErrInvalidArgument, "reserved", "/zookeeper/quota/a", func(*row) {}},
		{catalog.ErrZnodeNotExist, "parent", "/missing/a", func(*row) {}},
		{catalog.ErrInvalidArgument, "null data", "/a", func(z *row) { z.NullData = true }},
		{catalog.ErrInvalidArgument, "zxids", "/a", func(z *row) { z.Czxid = -1 }},
		{catalog.ErrInvalidArgument, "zxids", "/a", func(z *row) { z.Pzxid = maxImportedID + 1 }},
		{catalog.ErrInvalidArgument, "times", "/a", func(z *row) { z.UpdateTime = -1 }},
		{catalog.ErrInvalidArgument, "0 ACL entries", "/a", func(z *row) { z.ACL = nil }},
		{catalog.ErrInvalidArgument, "129 ACL entries", "/a", func(z *row) { z.ACL = slices.Repeat(z.ACL, znode.MaxACL+1) }},
		{catalog.ErrInvalidArgument, `"custom"`, "/a", func(z *row) { z.ACL[0].Identity.Scheme = "custom" }},
	} {
		cmd := h.importOf(importedZnode("/valid"), importedZnode(c.path, c.change))
		cmd.Zxid = 2 * sourceZxid
		h.mustReject(c.code, cmd, c.text)
	}

	tooHigh := h.mirror(znode.StepWrite, syscmd.MirrorZnodes{Zxid: maxImportedID + 1})
	h.mustReject(catalog.ErrInvalidArgument, tooHigh, "zxid")
	h.mustReject(catalog.ErrTooLarge, h.importOf(make([]row, syscmd.MaxImportZnodes+1)...), "limit 4096")
	h.must(catalog.SetLimits{Limits: catalog.Limits{ZnodeBytes: uint64(h.last.Usage().Data) + 1000}})
	h.mustReject(catalog.ErrNoSpace,
		h.importOf(importedZnode("/a", func(z *row) {
			z.Data = make([]byte, 1000)
			z.Czxid = 1 << 50
		})))

	if h.last.cluster.ZxidOffset != zxid {
		t.Error("a rejected import changed the zxid offset")
	}
}

func TestMirrorZnodes_RejectedWhileSessionIsOpen(t *testing.T) {
	h := newHistory(t)
	id := h.firstID(AttachSession{PasswordHash: make([]byte, SessionHashBytes), TTL: catalog.MinClientTTL})
	h.mustReject(catalog.ErrZnodeConflict, syscmd.MirrorZnodes{Step: znode.StepClaim}, "1 ZooKeeper session,")
	session, _ := h.last.Client(catalog.ClientID(id))
	h.env.Lease += catalog.MinClientTTL
	h.must(ExpireClients{Clients: []ClientActivity{{ID: session.ID, ActiveRevision: session.ActiveRevision}}})
	h.must(syscmd.MirrorZnodes{Step: znode.StepClaim})
}

// FuzzMirrorZnodes checks that no sequence of imports lowers the zxid, or lets the digest differ from the znodes. It
// also checks the catalog invariants through history.try. Every four bytes of input describe one znode.
func FuzzMirrorZnodes(f *testing.F) {
	f.Add([]byte("\x01\x00\x02\x01\x02\x00\x01\x03\x01\x00\x07\x01\x00\x11\x01\x01\x00\x11\x06\x01"))
	f.Add([]byte("\x05\x00\x00\x03\x06\x00\x00\x03\x07\x00\x00\x01\x04\xff\xff\xff"))
	paths := []string{"/", "/a", "/a/b", "/a/b/c", "/zookeeper/x", "/b", "/b/a", "/c", "a"}
	f.Fuzz(func(t *testing.T, script []byte) {
		h := claimed(t)
		var znodes []syscmd.ImportedZnode
		for b := range slices.Chunk(script[:min(len(script), 256)&^3], 4) {
			n := int8(b[1])
			znodes = append(znodes, syscmd.ImportedZnode{
				Path:       paths[int(b[0])%len(paths)],
				Data:       []byte(strings.Repeat("x", int(b[2]&3))),
				Offset:     uint32(b[2] >> 2 & 3),
				NullData:   b[2]&16 != 0,
				ACL:        []znode.ACL{{Permissions: znode.PermAll - znode.Permissions(b[2]>>5), Identity: znode.Anyone}},
				Container:  b[3]&2 != 0,
				Czxid:      znode.Zxid(n) << 56,
				Pzxid:      znode.Zxid(b[3] >> 4),
				UpdateTime: catalog.Millis(n),
				Version:    int32(n),
				Sequence:   int32(b[3] >> 2),
			})
			if b[3]&1 == 0 {
				continue
			}

			before := h.last
			h.try(h.importOf(znodes...))
			znodes = nil
			if h.last.Zxid() <= before.Zxid() {
				t.Fatalf("the zxid went from %#x to %#x, want an increase", before.Zxid(), h.last.Zxid())
			}

			if got, want := h.last.Cluster().Import.Digest, h.last.scanDigest(); got != want {
				t.Fatalf("the digest is %#x, but the znodes have %#x", got, want)
			}

			for z := range h.last.Znodes() {
				if max(z.Czxid, z.Mzxid, z.Pzxid) > h.last.Zxid() {
					t.Fatalf("znode %+v has a zxid above the state's zxid %#x", z, h.last.Zxid())
				}
			}
		}
	})
}

const importedSession catalog.ClientID = 0xfe << 56 // from ZooKeeper server 254

func hashOfPassword(b byte) []byte { return bytes.Repeat([]byte{b}, SessionHashBytes) }

// mirror fills in the current token and digest.
func (h *history) mirror(step znode.ImportStep, c syscmd.MirrorZnodes) syscmd.MirrorZnodes {
	c.Step = step
	c.Token = h.last.Cluster().Import.Token
	c.Digest = h.last.Cluster().Import.Digest
	return c
}

// importing returns a history in the middle of an import that has a session and a znode of every mode.
func importing(t *testing.T) *history {
	h := claimed(t)
	h.must(h.mirror(znode.StepWrite, syscmd.MirrorZnodes{
		Zxid:     sourceZxid + 50,
		Sessions: []znode.ImportedSession{{ID: uint64(importedSession), TTL: 5000, PasswordHash: hashOfPassword(1)}},
		Znodes: []syscmd.ImportedZnode{
			importedZnode("/a"),
			importedZnode("/a/container", func(z *syscmd.ImportedZnode) { z.Container = true }),
			importedZnode("/a/ephemeral", func(z *syscmd.ImportedZnode) { z.Owner = importedSession }),
			importedZnode("/a/orphan", func(z *syscmd.ImportedZnode) { z.Owner = importedSession + 1 }),
			importedZnode("/a/ttl", func(z *syscmd.ImportedZnode) { z.TTL = 10 }),
		},
	}))
	return h
}

func (h *history) finishImport() {
	h.must(h.mirror(znode.StepStop, syscmd.MirrorZnodes{}))
	h.must(h.mirror(znode.StepFinish, syscmd.MirrorZnodes{}))
}

func TestMirrorZnodes_RejectsWithoutEffect(t *testing.T) {
	h := importing(t)
	write := func(c syscmd.MirrorZnodes) syscmd.MirrorZnodes { return h.mirror(znode.StepWrite, c) }
	put := func(path string, change ...func(*syscmd.ImportedZnode)) syscmd.MirrorZnodes {
		return write(
			syscmd.MirrorZnodes{Deletes: []string{"/a/ttl"}, Znodes: []syscmd.ImportedZnode{importedZnode(path, change...)}},
		)
	}

	for _, tt := range []struct {
		code catalog.Code
		cmd  catalog.Command
	}{
		{catalog.ErrVersionConflict, syscmd.MirrorZnodes{Step: znode.StepWrite, Token: 100}},
		{catalog.ErrZnodeConflict, syscmd.MirrorZnodes{Step: znode.StepStop, Token: 101, Digest: 1}},
		{catalog.ErrZnodeConflict, h.mirror(znode.StepFinish, syscmd.MirrorZnodes{})},
		{catalog.ErrZnodeConflict, h.mirror(znode.StepAbort, syscmd.MirrorZnodes{})},
		{catalog.ErrZnodeConflict, write(syscmd.MirrorZnodes{Deletes: []string{"/a"}})},
		{catalog.ErrInvalidArgument, write(syscmd.MirrorZnodes{Deletes: []string{"/zookeeper/quota"}})},
		{catalog.ErrZnodeNotExist, put("/a/ephemeral/child")},
		{catalog.ErrZnodeNotExist, put("/b/child")},
		{catalog.ErrZnodeConflict, put("/a", func(z *syscmd.ImportedZnode) { z.Owner = importedSession })},
		{catalog.ErrZnodeConflict, put("/a", func(z *syscmd.ImportedZnode) { z.Offset = 3 })},
		{catalog.ErrInvalidArgument, put("/b", func(z *syscmd.ImportedZnode) {
			z.TTL = 1
			z.Container = true
		})},
		// Nothing but the importer changes znodes or sessions, and no client learns that its session is unknown.
		{catalog.ErrZnodeConflict, AttachSession{ID: 7, TTL: 5000, PasswordHash: hashOfPassword(1)}},
		{catalog.ErrZnodeConflict, AttachSession{TTL: 5000, PasswordHash: hashOfPassword(1)}},
		{catalog.ErrZnodeConflict, syscmd.UnregisterClient{ID: importedSession}},
		{catalog.ErrZnodeConflict, syscmd.RepairZnodes{}},
	} {
		h.mustReject(tt.code, tt.cmd)
	}

	h.finishImport()
	h.mustReject(catalog.ErrZnodeConflict, syscmd.MirrorZnodes{Step: znode.StepClaim})
	h.mustReject(catalog.ErrVersionConflict, write(syscmd.MirrorZnodes{}))
}

func TestMirrorZnodes_StopsClocksUntilFinished(t *testing.T) {
	h := importing(t)
	late := catalog.Clocks{Lease: 1 << 30, Wall: 1 << 50}
	if path, ok := h.last.ExpiredZnode(late, 0); ok || len(h.last.ExpiredClients(late.Lease, 1)) > 0 {
		t.Errorf("znode %q or a session expires during the import", path)
	}
	if err := h.last.Restorable().Check(); err != nil || h.last.Restorable().Cluster().Import.Phase != znode.Mirroring {
		t.Errorf("a backup of an import is not a valid, unfinished import: %v", err)
	}

	h.env.Lease += 60_000
	h.finishImport()
	now := h.last.Cluster().Lease
	if now < 60_000 || len(h.last.ExpiredClients(now+4999, 1)) != 0 || len(h.last.ExpiredClients(now+5000, 1)) != 1 {
		t.Errorf("the session does not expire one TTL after the import has finished at %d", now)
	}

	h.must(ExpireZnodes{})
	if got := h.existingZnode("/a"); got.Children != 1 || got.Pzxid <= sourceZxid+50 {
		t.Errorf("/a = %+v, want only its ephemeral child, and a zxid above the source's", got)
	}
}

func TestAttachSession_ReplacesImportedPassword(t *testing.T) {
	attach := func(password, replacement byte) AttachSession {
		return AttachSession{
			ID: importedSession, TTL: 5000, Account: "host", PasswordHash: hashOfPassword(password),
			Replacement: hashOfPassword(replacement),
		}
	}

	for _, confirm := range []bool{false, true} {
		h := importing(t)
		h.finishImport()
		h.mustReject(catalog.ErrSessionExpired, attach(2, 3))
		for replacement := range byte(2 * maxReplacements) { // responses are lost, or commands are delayed
			h.must(attach(1, 2+replacement))
		}

		h.mustReject(catalog.ErrSessionExpired, attach(2+maxReplacements, 0))
		used := attach(3, 99)
		used.Confirm = confirm
		h.must(used)
		for _, outdated := range []byte{1, 2, 4, 99} {
			h.mustReject(catalog.ErrSessionExpired, attach(outdated, 0))
		}
		h.must(attach(3, 0))
	}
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
