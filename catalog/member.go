package catalog

import "github.com/stavedb/stave/catalog/internal/rowhash"

// Member is the information that a node most recently announced about itself.
type Member struct {
	// NodeID is the configured name of the node.
	NodeID      string
	DirectoryID string
	RaftAddr    string
	APIAddr     string
	HTTPAddr    string
	// Level is the highest feature level that the node's binary supports.
	Level FeatureLevel
	// Build is the human-readable version of the binary.
	Build string
	// Quota is the largest storage quota, in bytes, that the node's memory can support. It is 0 for
	// a non-voter. See [State.Quota].
	Quota    uint64
	Revision Revision
	hashed
}

// MemberSettings control when the leader removes an unreachable voter.
type MemberSettings struct {
	// Voters is the minimum number of reachable voters that the leader requires before it removes
	// an unreachable voter. Zero disables automatic removal.
	Voters uint32
	// RemoveAfter is how long the voter must have been unreachable. Zero means DefaultRemoveAfter.
	RemoveAfter Millis
}

// Limits of MemberSettings.
const (
	maxVoters                 = 15
	DefaultRemoveAfter Millis = 600_000
	MinRemoveAfter     Millis = 10_000
	maxRemoveAfter     Millis = 30 * 86_400_000
)

// AnnounceMember records the addresses and feature level of a node.
type AnnounceMember struct {
	NodeID, DirectoryID         string
	RaftAddr, APIAddr, HTTPAddr string
	Level                       FeatureLevel
	Build                       string
	Quota                       uint64
}

func (tx *Txn) announceMember(c AnnounceMember) (Result, *Error) {
	for _, f := range []struct{ name, value string }{
		{"node ID", c.NodeID},
		{"directory ID", c.DirectoryID},
		{"raft address", c.RaftAddr},
		{"API address", c.APIAddr},
		{"HTTP address", c.HTTPAddr},
		{"build", c.Build},
	} {
		if err := checkString(f.name, f.value, maxNameBytes); err != nil {
			return Result{}, err
		}
	}
	if c.NodeID == "" {
		return Result{}, reject(ErrInvalidArgument, "node ID is empty")
	}
	if c.Level < tx.s.cluster.Level {
		return Result{}, reject(ErrUnsupportedCommandVersion,
			"member %s supports feature level %d, the cluster is at %d", c.NodeID, c.Level, tx.s.cluster.Level)
	}
	m := &Member{
		NodeID: c.NodeID, DirectoryID: c.DirectoryID, RaftAddr: c.RaftAddr, APIAddr: c.APIAddr, HTTPAddr: c.HTTPAddr,
		Level: c.Level, Build: c.Build, Quota: c.Quota,
	}
	old, ok := tx.s.members.get(c.NodeID)
	if ok {
		m.Revision, *rowhash.Of(m) = old.Revision, *rowhash.Of(old)
		if *m == *old {
			return Result{}, nil
		}
	}
	m.Revision = tx.rev
	tx.putMember(old, m)
	return Result{Changed: true}, nil
}

// ForgetMember deletes the record of a removed node.
type ForgetMember struct{ NodeID string }

func (tx *Txn) forgetMember(c ForgetMember) (Result, *Error) {
	m, ok := tx.s.members.get(c.NodeID)
	if !ok {
		return Result{}, nil
	}
	tx.deleteMember(m)
	return Result{Changed: true}, nil
}

// SetMemberSettings changes the [MemberSettings]. Unset fields are left unchanged.
type SetMemberSettings struct {
	Voters      Opt[uint32]
	RemoveAfter Opt[Millis]
}

func (tx *Txn) setMemberSettings(c SetMemberSettings) (Result, *Error) {
	s := tx.s.cluster.MemberSettings
	if c.Voters.Set {
		s.Voters = c.Voters.V
	}
	if c.RemoveAfter.Set {
		s.RemoveAfter = c.RemoveAfter.V
	}
	if s.Voters > maxVoters {
		return Result{}, rejectLimit(ErrTooLarge, maxVoters, uint64(s.Voters), "%d voters exceed the maximum of %d",
			s.Voters, maxVoters)
	}
	if s.RemoveAfter != 0 && (s.RemoveAfter < MinRemoveAfter || s.RemoveAfter > maxRemoveAfter) {
		return Result{}, reject(ErrInvalidArgument, "invalid removal delay %s: want %s to %s, or 0 for the default of %s",
			duration(s.RemoveAfter), duration(MinRemoveAfter), duration(maxRemoveAfter), duration(DefaultRemoveAfter))
	}
	if s == tx.s.cluster.MemberSettings {
		return Result{}, nil
	}
	before := tx.clusterRow()
	tx.s.cluster.MemberSettings = s
	tx.change(before, tx.clusterRow())
	return Result{Changed: true}, nil
}
