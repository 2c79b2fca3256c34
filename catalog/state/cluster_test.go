package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

// A new incarnation must have a higher number than the current one.
func TestActivateIncarnation(t *testing.T) {
	h := newHistory(t)
	h.mustReject(catalog.ErrVersionConflict, ActivateIncarnation{ClusterID: "c"}, "incarnation number 0")
	first := ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 10, Random: 1}, Level: 1}
	h.must(first)
	h.mustNotChange(first)
	h.mustReject(catalog.ErrVersionConflict,
		ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 10, Random: 2}})
	h.mustReject(catalog.ErrInvalidArgument,
		ActivateIncarnation{ClusterID: "x", Incarnation: catalog.Incarnation{Number: 11, Random: 2}}, "cluster ID")
	h.must(ActivateIncarnation{Incarnation: catalog.Incarnation{Number: 11, Random: 2}})
	if c := h.last.Cluster(); c.ID != "c" || c.Level != 1 {
		t.Errorf("unexpected cluster row: %+v", c)
	}
}

// The feature level can be raised only after every member has announced support for it.
func TestMembersAndLevel(t *testing.T) {
	h := newHistory(t)
	n1 := AnnounceMember{NodeID: "n1", Level: 2, APIAddr: "a"}
	n2 := AnnounceMember{NodeID: "n2", Level: 1}
	h.must(n1)
	h.must(n2)
	h.mustNotChange(n1)
	h.must(SetFeatureLevel{Level: 1})
	h.mustReject(catalog.ErrUnsupportedCommandVersion, SetFeatureLevel{Level: 2}, "member n2", "level 1")
	n2.Level = 2
	h.must(n2)
	h.must(SetFeatureLevel{Level: 2})
	h.mustNotChange(SetFeatureLevel{Level: 1})
	h.mustReject(catalog.ErrUnsupportedCommandVersion, AnnounceMember{NodeID: "n3", Level: 1}, "n3")
	h.mustReject(catalog.ErrInvalidArgument, AnnounceMember{Level: 2}, "node ID")
	h.must(ForgetMember{NodeID: "n2"})
	h.mustNotChange(ForgetMember{NodeID: "n2"})
	h.mustNotChange(Checksum{})
	h.mustReject(catalog.ErrUnknownCommand, unknownCommand{}, "state.unknownCommand")
}

// unknownCommand is a command that no build supports.
type unknownCommand struct{}

func (unknownCommand) Kind() catalog.Kind { return 255 }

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
