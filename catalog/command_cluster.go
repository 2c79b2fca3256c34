package catalog

import "github.com/stavedb/stave/internal/msgpack"

// NewTerm opens the term of a leader; nothing is served before it is applied.
// It is idempotent per term. Result: Epoch is the coordinator epoch.
type NewTerm struct {
	Term   uint64
	Leader string
}

func (v *NewTerm) fields(c *msgpack.Codec) {
	c.Record(2)
	c.Uint64(&v.Term)
	c.String(&v.Leader)
}

// ActivateIncarnation begins a new history. The first ActivateIncarnation also sets the
// cluster id.
type ActivateIncarnation struct {
	ClusterID   string
	Incarnation Incarnation
	// Level is the feature level a new cluster starts at.
	Level FeatureLevel
}

func (v *ActivateIncarnation) fields(c *msgpack.Codec) {
	c.Record(3)
	c.String(&v.ClusterID)
	v.Incarnation.fields(c)
	msgpack.Uint(c, &v.Level)
}

// SetLimits sets the non-zero fields for the cluster, or for one database.
type SetLimits struct {
	// Database is empty for the cluster's scope.
	Database string
	Limits   Limits
}

func (v *SetLimits) fields(c *msgpack.Codec) {
	c.Record(2)
	c.String(&v.Database)
	v.Limits.fields(c)
}

// SetMemberSettings changes the settings whose fields are set; the others stay.
type SetMemberSettings struct {
	Voters      Opt[uint32]
	RemoveAfter Opt[Millis]
}

func (v *SetMemberSettings) fields(c *msgpack.Codec) {
	c.Record(2)
	opt(c, &v.Voters, (*msgpack.Codec).Uint32)
	opt(c, &v.RemoveAfter, msgpack.Int[Millis])
}

// SetFeatureLevel raises the level. It is never lowered.
type SetFeatureLevel struct{ Level FeatureLevel }

func (v *SetFeatureLevel) fields(c *msgpack.Codec) {
	c.Record(1)
	msgpack.Uint(c, &v.Level)
}

// Checksum is a marker at which replicas compare their state hash.
type Checksum struct{}

func (*Checksum) fields(c *msgpack.Codec) { c.Record(0) }

// AnnounceMember records the addresses and the level of a node.
type AnnounceMember struct {
	NodeID, DirectoryID         string
	RaftAddr, APIAddr, HTTPAddr string
	Level                       FeatureLevel
	Build                       string
	Quota                       uint64
}

func (v *AnnounceMember) fields(c *msgpack.Codec) {
	c.Record(8)
	c.String(&v.NodeID)
	c.String(&v.DirectoryID)
	c.String(&v.RaftAddr)
	c.String(&v.APIAddr)
	c.String(&v.HTTPAddr)
	msgpack.Uint(c, &v.Level)
	c.String(&v.Build)
	c.Uint64(&v.Quota)
}

// ForgetMember deletes the record of a removed node.
type ForgetMember struct{ NodeID string }

func (v *ForgetMember) fields(c *msgpack.Codec) {
	c.Record(1)
	c.String(&v.NodeID)
}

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

func (v *BeginRestore) fields(c *msgpack.Codec) {
	c.Record(3)
	msgpack.Uint(c, &v.Revision)
	c.Uint64(&v.Hash)
	c.Uint32(&v.Parts)
}

// RestorePart adds rows to the state that is being built. A table comes before its
// partitions.
type RestorePart struct {
	Restore Revision
	// Number counts the parts from 1.
	Number uint32
	Rows   []Object
	// Piece is the next piece of the encoding of a row that is too large for one part. The
	// first part without a piece completes the row.
	Piece []byte
}

func (v *RestorePart) fields(c *msgpack.Codec) {
	c.Record(4)
	msgpack.Uint(c, &v.Restore)
	c.Uint32(&v.Number)
	list(c, &v.Rows, Row)
	c.Blob(&v.Piece)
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

func (v *CommitRestore) fields(c *msgpack.Codec) {
	c.Record(3)
	msgpack.Uint(c, &v.Restore)
	v.Incarnation.fields(c)
	opt(c, &v.Grace, msgpack.Int[Millis])
}

// AbortRestore ends a restore; the current state stays.
type AbortRestore struct{ Restore Revision }

func (v *AbortRestore) fields(c *msgpack.Codec) {
	c.Record(1)
	msgpack.Uint(c, &v.Restore)
}
