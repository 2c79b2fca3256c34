package catalog

// NewTerm opens the term of a leader; nothing is served before it is applied.
// It is idempotent per term. Result: Epoch is the coordinator epoch.
type NewTerm struct {
	Term   uint64
	Leader string
}

// ActivateIncarnation begins a new history. The first ActivateIncarnation also sets the
// cluster id.
type ActivateIncarnation struct {
	ClusterID   string
	Incarnation Incarnation
	// Level is the feature level a new cluster starts at.
	Level FeatureLevel
}

// SetLimits sets the non-zero fields for the cluster, or for one database.
type SetLimits struct {
	// Database is empty for the cluster's scope.
	Database string
	Limits   Limits
}

// SetMemberSettings changes the settings whose fields are set; the others stay.
type SetMemberSettings struct {
	Voters      Opt[uint32]
	RemoveAfter Opt[Millis]
}

// SetFeatureLevel raises the level. It is never lowered.
type SetFeatureLevel struct{ Level FeatureLevel }

// Checksum is a marker at which replicas compare their state hash.
type Checksum struct{}

// AnnounceMember records the addresses and the level of a node.
type AnnounceMember struct {
	NodeID, DirectoryID         string
	RaftAddr, APIAddr, HTTPAddr string
	Level                       FeatureLevel
	Build                       string
	Quota                       uint64
}

// ForgetMember deletes the record of a removed node.
type ForgetMember struct{ NodeID string }

// BeginRestore begins to build another state alongside the current one. It replaces any
// restore under way. Result: Revision names the restore. It ends with CommitRestore,
// AbortRestore, or the next term.
type BeginRestore struct {
	// Revision is the snapshot's revision, Hash the hash of its Restorable state.
	Revision Revision
	Hash     uint64
	// Parts is how many RestorePart follow.
	Parts uint32
}

// RestorePart adds rows to the state that is being restored. [State.RestoreParts] creates the parts.
type RestorePart struct {
	Restore Revision
	// Number counts the parts from 1.
	Number uint32
	// Data contains encoded rows.
	Data []byte
	// More reports that the last row in Data continues in the next part.
	More bool
}

// CommitRestore checks the state that was built and replaces the current state with it,
// under a new incarnation whose number is above those of both states. If the check
// fails, the current state stays.
type CommitRestore struct {
	Restore     Revision
	Incarnation Incarnation
	// Grace, if set, replaces the computed grace periods. It is at most ClientTTL.
	Grace Opt[Millis]
}

// AbortRestore ends a restore; the current state stays.
type AbortRestore struct{ Restore Revision }
