package state

import (
	"bytes"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
)

func TestZooKeeperSession_ExecutesInOrderOnce(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	create := func(name string) catalog.Command {
		return WriteZnodes{Ops: []znode.Op{createOp(name, znode.ModeSequential)}}
	}
	if res, _ := s.at(2, create("/b")); res.Rejection.Code != catalog.ErrBusy {
		t.Errorf("sequence 2 before sequence 1: error = %v, want BUSY", res.Err())
	}

	for range 2 {
		s.at(1, create("/a"))
		s.at(2, create("/b"))
	}

	resumed := h.attach(s.id)
	for _, sequence := range []uint64{3, 2 + syscmd.ClientWindow} {
		if res, _ := s.at(sequence, create("/late")); res.Rejection.Code != catalog.ErrAlreadyAcknowledged {
			t.Errorf("sequence %d of the previous connection: error = %v, want ALREADY_ACKNOWLEDGED", sequence, res.Err())
		}
	}

	resumed.try(create("/c"))
	h.wantZnodes("/a0000000000", "/b0000000001", "/c0000000002")
}

// An API client that used the session's next sequence number would make the listener skip a write.
func TestZooKeeperSession_RejectsAPIClient(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	h.env.Client = s.id
	h.env.Sequence = s.next
	h.mustReject(catalog.ErrInvalidArgument, catalog.PutKV{Key: "k"}, "is a ZooKeeper session")
	h.env.Client = 0
	h.env.Sequence = 0
	s.must(createOp("/a", znode.ModePersistent))
	h.wantZnodes("/a")
}

func TestAttachSession_RequiresPassword(t *testing.T) {
	h := newHistory(t)
	other := bytes.Repeat([]byte{2}, SessionHashBytes)
	h.mustReject(catalog.ErrSessionExpired, AttachSession{ID: h.attach(0).id, PasswordHash: other, TTL: 1000})
	h.mustReject(catalog.ErrSessionExpired, AttachSession{ID: h.client(), PasswordHash: other, TTL: 1000})
	h.mustReject(catalog.ErrInvalidArgument, AttachSession{ID: h.client(), TTL: 1000}, "password hash")
	h.mustReject(
		catalog.ErrInvalidArgument,
		catalog.Grant{
			Principal:  ZooKeeperActor,
			Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
		},
		"reserved",
	)
}

// An evicted session would lose its ephemeral znodes while its node still holds a lease for it.
func TestZooKeeperSession_IsNeverEvicted(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	for range MaxClients + 1 {
		h.rev++
		h.tx.Apply(h.rev, h.env, syscmd.RegisterClient{})
	}
	h.last = h.tx.Publish()
	s.must(createOp("/a", znode.ModeEphemeral))
}

func TestZooKeeperSession_ExpiryDeletesEphemerals(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	s.must(createOp("/a", znode.ModePersistent), createOp("/a/e", znode.ModeEphemeral))
	h.env.Lease = 10_000
	_, event := h.try(ExpireClients{Clients: h.last.ExpiredClients(h.env.Lease, 10)})
	want := []znode.Event{
		{
			Type:    znode.SessionDetached,
			Session: uint64(s.id),
		},
		{Type: znode.Deleted, Path: "/a/e", Zxid: h.last.Zxid()},
		{Type: znode.ChildrenChanged, Path: "/a", Zxid: h.last.Zxid()},
	}

	if diff := cmp.Diff(want, event.Znodes); diff != "" || len(event.Changes) > 0 {
		t.Errorf("the event has %d changes, want 0; its znode events (-want +got):\n%s", len(event.Changes), diff)
	}
	h.wantZnodes("/a")
}

func TestClient_NewIDSkipsImportedSessions(t *testing.T) {
	h := newHistory(t)
	h.must(syscmd.MirrorZnodes{Step: znode.StepClaim})
	h.must(h.mirror(znode.StepWrite, syscmd.MirrorZnodes{
		Sessions: []znode.ImportedSession{{ID: 1, TTL: 5000, PasswordHash: passwordHash}},
		Znodes:   []syscmd.ImportedZnode{importedZnode("/orphan", func(z *syscmd.ImportedZnode) { z.Owner = 2 })},
	}))
	wantEqual(t, "client ID", h.client(), 3)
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
