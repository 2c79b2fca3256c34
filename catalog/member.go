package catalog

// Member is the information that a node most recently announced about itself.
type Member struct {
	// NodeID is the configured name of the node.
	NodeID      string
	DirectoryID string
	RaftAddr    string
	APIAddr     string
	HTTPAddr    string
	// ZooKeeperAddr is the address that the node advertises to ZooKeeper clients, or empty.
	ZooKeeperAddr string
	// Level is the highest feature level that the node's binary supports.
	Level FeatureLevel
	// Build is the human-readable version of the binary.
	Build string
	// Quota is the largest storage quota, in bytes, that the node's memory can support. It is 0 for
	// a non-voter. See [state.State.Quota].
	Quota    uint64
	Revision Revision
	// Key is the fingerprint of the node's TLS key. It is empty without TLS.
	//
	// Unstable: only Stave's own packages may use this field.
	Key string `since:"2"`
	hashed
}

// RemovedKeys lists the TLS keys of removed members, oldest first.
//
// Unstable: only Stave's own packages may use this type.
type RemovedKeys struct{ List []RemovedKey }

// RemovedKey is the Member.Key of a removed member.
//
// Unstable: only Stave's own packages may use this type.
type RemovedKey struct {
	NodeID, Key string
	// RemoveTime is the lease clock time of the removal.
	RemoveTime Millis
	IsRevoked  bool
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
	DefaultRemoveAfter Millis = 600_000
	MinRemoveAfter     Millis = 10_000
)

// SetMemberSettings changes the [MemberSettings]. Unset fields are left unchanged.
type SetMemberSettings struct {
	Voters      Opt[uint32]
	RemoveAfter Opt[Millis]
}
