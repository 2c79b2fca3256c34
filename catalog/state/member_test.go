package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
)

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

// Each member setting can be changed separately, within its limits.
func TestMemberSettings(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.SetMemberSettings{Voters: catalog.Some[uint32](3)})
	h.must(catalog.SetMemberSettings{RemoveAfter: catalog.Some[catalog.Millis](60_000)})
	if got, want := h.last.Cluster().MemberSettings, (catalog.MemberSettings{Voters: 3, RemoveAfter: 60_000}); got != want {
		t.Errorf("settings = %v, want %v", got, want)
	}

	h.mustNotChange(catalog.SetMemberSettings{})
	h.mustNotChange(catalog.SetMemberSettings{Voters: catalog.Some[uint32](3)})
	h.mustReject(catalog.ErrTooLarge, catalog.SetMemberSettings{Voters: catalog.Some[uint32](16)}, "voters", "16", "15")
	h.mustReject(catalog.ErrInvalidArgument, catalog.SetMemberSettings{RemoveAfter: catalog.Some[catalog.Millis](9_999)},
		"9.999s", "10s")
	h.mustReject(catalog.ErrInvalidArgument, catalog.SetMemberSettings{RemoveAfter: catalog.Some[catalog.Millis](-1)},
		"-1ms")
	h.must(catalog.SetMemberSettings{Voters: catalog.Some[uint32](0), RemoveAfter: catalog.Some[catalog.Millis](0)})
}

func TestAtCurrentLevel_RemovedKeyIsRevokedAfterGracePeriod(t *testing.T) {
	h := newHistory(t)
	h.must(AnnounceMember{NodeID: "a", Level: CurrentLevel, Key: "k"})
	backup := h.last
	h.must(ForgetMember{NodeID: "a"})

	end := h.last.Cluster().Lease + millis(defaultGracePeriod)
	isGone := func(string) bool { return false }
	isJoining := func(string) bool { return true }
	if h.last.IsKeyRevoked("k") || h.last.DueKeyRevocation(end-1, isGone) != nil {
		t.Error("the key is revoked during the grace period")
	}
	if h.last.DueKeyRevocation(end, isJoining) != nil {
		t.Error("the key of a node that is joining is revoked")
	}

	h.must(h.last.DueKeyRevocation(end, isGone))
	h.restoreWith(CommitRestore{Incarnation: catalog.Incarnation{Number: 9, Random: 9}}, backup)
	h.must(AnnounceMember{NodeID: "a", Level: CurrentLevel, Key: "k"})
	if !h.last.IsKeyRevoked("k") || h.last.DueKeyRevocation(end, isGone) != nil {
		t.Error("the key is not revoked for good")
	}
}

// A node that is added again omits its key until it has applied the feature level.
func TestAtCurrentLevel_RemovedKeyOutlastsAnEarlyAnnouncement(t *testing.T) {
	h := newHistory(t)
	h.must(AnnounceMember{NodeID: "a", Level: CurrentLevel, Key: "k"})
	h.must(ForgetMember{NodeID: "a"})
	h.must(AnnounceMember{NodeID: "a", Level: CurrentLevel})
	h.must(AnnounceMember{NodeID: "a", Level: CurrentLevel, Key: "k"})
	if h.last.IsKeyRevoked("k") {
		t.Error("the key of a member is revoked")
	}
}

func TestAtCurrentLevel_RevokedKeyOutlastsARecovery(t *testing.T) {
	lost := newHistory(t)
	lost.must(ActivateIncarnation{ClusterID: "lost", Incarnation: catalog.Incarnation{Number: 1_000}, Level: 2})
	for _, id := range []string{"a", "b"} {
		lost.must(AnnounceMember{NodeID: id, Level: CurrentLevel, Key: "old " + id})
		lost.must(ForgetMember{NodeID: id})
		lost.must(AnnounceMember{NodeID: id, Level: CurrentLevel, Key: "new " + id})
	}

	recovered := newAwaitingCluster(t)
	recovered.must(AnnounceMember{NodeID: "b", Level: CurrentLevel, Key: "old b"})
	recovered.restoreAt(3_000, lost.last)
	if !recovered.last.IsKeyRevoked("old a") {
		t.Error("the recovery has lifted a revocation")
	}
	if recovered.last.IsKeyRevoked("old b") {
		t.Error("the recovery has revoked the key of a member")
	}
}

// The keys of the lost members stayed valid, and had full access once a new node had their ID.
func TestAtCurrentLevel_RecoveryRemovesTheLostKeys(t *testing.T) {
	lost := newHistory(t)
	lost.must(ActivateIncarnation{ClusterID: "lost", Incarnation: catalog.Incarnation{Number: 1_000}, Level: 2})
	nodes := []string{"replaced", "kept", "replaced later", "kept later", "gone", "removed"}
	for _, id := range nodes {
		lost.must(AnnounceMember{NodeID: id, Level: CurrentLevel, Key: "old " + id})
	}
	lost.must(ForgetMember{NodeID: "removed"})

	h := newAwaitingCluster(t)
	h.must(AnnounceMember{NodeID: "replaced", Level: CurrentLevel, Key: "new"})
	h.must(AnnounceMember{NodeID: "kept", Level: CurrentLevel, Key: "old kept"})
	h.must(AnnounceMember{NodeID: "kept later", Level: CurrentLevel})
	h.restoreAt(3_000, lost.last)
	h.wantRevoked("old replaced")

	h.must(AnnounceMember{NodeID: "replaced later", Level: CurrentLevel, Key: "newer"})
	h.must(AnnounceMember{NodeID: "kept later", Level: CurrentLevel, Key: "old kept later"})
	h.wantRevoked("old replaced", "old replaced later")

	h.revokeDueKeys()
	h.wantRevoked("old gone", "old removed", "old replaced", "old replaced later")
}

// After a rollback, the nodes may have yet to receive the keys that the snapshot has.
func TestAtCurrentLevel_RestoreRemovesNoKey(t *testing.T) {
	h := newHistory(t)
	h.must(AnnounceMember{NodeID: "a", Level: CurrentLevel, Key: "in the snapshot"})
	backup := h.last
	h.must(AnnounceMember{NodeID: "a", Level: CurrentLevel, Key: "current"})
	h.restoreAt(9, backup)
	h.revokeDueKeys()
	h.wantRevoked()
}

func TestAtCurrentLevel_SharedKeyIsRevokedOnceUnused(t *testing.T) {
	for name, replacementKey := range map[string]string{"removed": "", "replaced": "own"} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.must(AnnounceMember{NodeID: "a", Level: CurrentLevel, Key: "shared"})
			h.must(AnnounceMember{NodeID: "b", Level: CurrentLevel, Key: "shared"})
			h.must(ForgetMember{NodeID: "a"})
			if replacementKey != "" {
				h.must(AnnounceMember{NodeID: "a", Level: CurrentLevel, Key: replacementKey})
			}
			h.revokeDueKeys()
			h.wantRevoked()

			h.must(AnnounceMember{NodeID: "b", Level: CurrentLevel, Key: "renewed"})
			h.revokeDueKeys()
			h.wantRevoked("shared")
		})
	}
}

// revokeDueKeys does what the leader would after the grace period.
func (h *history) revokeDueKeys() {
	h.t.Helper()
	end := h.last.Cluster().Lease + millis(defaultGracePeriod)
	isMember := func(id string) bool {
		_, ok := h.last.Member(id)
		return ok
	}
	for cmd := h.last.DueKeyRevocation(end, isMember); cmd != nil; cmd = h.last.DueKeyRevocation(end, isMember) {
		if !h.must(cmd).Changed {
			h.t.Fatalf("%v has no effect, so the leader would repeat it forever", cmd)
		}
	}
}

func (h *history) wantRevoked(want ...string) {
	h.t.Helper()
	var got []string
	for _, k := range removedKeysOf(&h.last.cluster) {
		if k.IsRevoked {
			got = append(got, k.Key)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		h.t.Errorf("the revoked keys are %q, want %q", got, want)
	}
}
