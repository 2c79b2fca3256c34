package state

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/syscmd"
)

const (
	maxSourceBytes = 8 << 10
	// maxMirroredBytes limits the existing data that a step must read to update the digest.
	maxMirroredBytes = 2 * znode.MaxDataBytes
)

func (s *State) checkNotImporting() *catalog.Error {
	if s.cluster.Import.Active() {
		return reject(
			catalog.ErrZnodeConflict,
			"ZooKeeper is being imported; finish the migration, or abort it and reopen the ports",
		)
	}
	return nil
}

// mirrorZnodes writes as it validates. After an error, applyMeasured rolls back.
func (tx *Txn) mirrorZnodes(c syscmd.MirrorZnodes) (catalog.Result, *catalog.Error) {
	if err := tx.state.checkMirrorStep(c); err != nil {
		return catalog.Result{}, err
	}

	im := &tx.state.cluster.Import
	if c.Step == znode.StepClaim && !im.Active() {
		tx.createSystemZnodes()
		*im = znode.Import{Phase: znode.Mirroring, Digest: tx.state.scanDigest()}
	}

	im.Token = c.Token + 1
	im.Source = cmp.Or(c.Source, im.Source)
	im.Zxid = max(im.Zxid, c.Zxid)
	switch c.Step {
	case znode.StepClaim:
		im.Token = c.Token
	case znode.StepWrite:
		im.Phase = znode.Mirroring
		if err := tx.mirrorChanges(c); err != nil {
			return catalog.Result{}, err
		}
	case znode.StepStop, znode.StepRevoke:
		im.Phase = znode.Stopped
		im.StopTime = int64(tx.state.cluster.Wall)
	case znode.StepFinish:
		im.Phase = znode.Revocable
		im.FinishTime = int64(tx.state.cluster.Lease)
	case znode.StepAbort:
		*im = znode.Import{}
	case znode.StepDescribe:
	}

	tx.state.cluster.ZxidOffset += max(0, im.Zxid-tx.state.Zxid())
	return catalog.Result{Changed: true}, nil
}

func (s *State) checkMirrorStep(c syscmd.MirrorZnodes) *catalog.Error {
	im := s.cluster.Import
	items := len(c.Sessions) + len(c.Deletes) + len(c.Znodes) + len(c.Closed)
	znodes := max(0, tree.Len(&s.znodes.byDepth)-len(systemZnodes()))
	sessions := tree.Len(&s.znodes.sessions)

	unknownStep := c.Step < znode.StepClaim || c.Step > znode.StepDescribe
	unexpectedChanges := c.Step != znode.StepWrite && items > 0
	outlivesImport := c.Step == znode.StepRevoke || c.Step == znode.StepDescribe
	hasImport := im.Active() || (outlivesImport && im.Phase != 0)
	ownsImport := hasImport && c.Token == im.Token
	startsImport := c.Step == znode.StepClaim && !im.Active()
	needsEmptyTree := startsImport || c.Step == znode.StepAbort
	switch {
	case unknownStep || unexpectedChanges:
		return reject(catalog.ErrInvalidArgument, "step is %d with %d changes, want %d to %d, with changes only in step %d",
			c.Step, items, znode.StepClaim, znode.StepDescribe, znode.StepWrite)
	case items > syscmd.MaxImportZnodes:
		return rejectLimit(catalog.ErrTooLarge, syscmd.MaxImportZnodes, uint64(items), "import of %d changes, limit %d",
			items, syscmd.MaxImportZnodes)
	case c.Zxid < 0 || c.Zxid > maxImportedID:
		return reject(catalog.ErrInvalidArgument, "zxid is %d, want 0 to %d", c.Zxid, uint64(maxImportedID))
	case c.Step != znode.StepClaim && !ownsImport:
		return conflict(0, "the import has ended, or another command has taken it over")
	case needsEmptyTree && znodes+sessions > 0:
		return reject(catalog.ErrZnodeConflict, "the cluster has %s and %s, want none: use a new "+
			"cluster, or stop its clients and recursively delete each child of the root",
			plural.Count(znodes, "znode"), plural.Count(sessions, "ZooKeeper session"))
	case c.Step == znode.StepStop && c.Digest != im.Digest:
		return reject(catalog.ErrZnodeConflict, "the imported znodes have the digest %#x, want %#x", im.Digest, c.Digest)
	case c.Step == znode.StepFinish && im.Phase != znode.Stopped:
		return reject(catalog.ErrZnodeConflict, "the import cannot finish before its source has stopped")
	case c.Step == znode.StepRevoke && im.Phase != znode.Revocable:
		return reject(catalog.ErrZnodeConflict, "the import cannot be revoked before it has finished, or after a write")
	}
	return checkString("source", c.Source, maxSourceBytes)
}

func (tx *Txn) mirrorChanges(c syscmd.MirrorZnodes) *catalog.Error {
	for _, s := range c.Sessions {
		if err := tx.mirrorSession(s); err != nil {
			return err
		}
	}

	read := 0
	// removeFromDigest returns the znode that a change replaces or deletes, or nil.
	removeFromDigest := func(path string) (*Znode, *catalog.Error) {
		z, ok := tx.state.Znode(path)
		tx.addWork(znodeOpWork)
		if !ok {
			return nil, nil
		}
		read += len(z.Data)
		if read > maxMirroredBytes {
			return nil, rejectLimit(catalog.ErrTooLarge, maxMirroredBytes, uint64(read),
				"the step replaces at least %d bytes of data, limit %d", read, maxMirroredBytes)
		}
		tx.state.cluster.Import.Digest -= z.zooKeeperDigest()
		return z, nil
	}

	for _, path := range c.Deletes {
		if !znode.ValidPath(path) || path == "/" || znode.IsZooKeeperPath(path) {
			return reject(catalog.ErrInvalidArgument, "znode path %.128q is invalid or reserved", path)
		}

		z, err := removeFromDigest(path)
		if err != nil {
			return err
		}
		if z == nil {
			continue // it is already deleted
		}
		if z.Children > 0 {
			return reject(catalog.ErrZnodeConflict, "znode %.128s has %d children; delete them first", path, z.Children)
		}

		tx.putZnode(z, nil)
		above, _ := znode.Parent(path)
		parent, _ := tx.state.Znode(above)
		tx.putMirrored(parent, *parent, parent.Children-1)
	}

	for i := range c.Znodes {
		in := &c.Znodes[i]
		if err := asError(in.Validate()); err != nil {
			return err
		}

		old, err := removeFromDigest(in.Path)
		if err != nil {
			return err
		}
		if err := tx.mirrorZnode(old, in); err != nil {
			return err
		}
	}

	for _, id := range c.Closed {
		if session, ok := tree.Get(&tx.state.clients, id); ok && session.ZooKeeper() {
			tx.deleteClient(session)
		}
	}
	return nil
}

func (tx *Txn) mirrorSession(s znode.ImportedSession) *catalog.Error {
	id := catalog.ClientID(s.ID)
	ttl := catalog.Millis(s.TTL)
	if err := checkClient("", ttl); err != nil {
		return err
	}

	old, exists := tree.Get(&tx.state.clients, id)
	isNativeClient := exists && !old.ZooKeeper()
	switch {
	case id == 0 || len(s.PasswordHash) != SessionHashBytes:
		return reject(catalog.ErrInvalidArgument, "session %#x has a password hash of %d bytes, want a nonzero ID and %d",
			id, len(s.PasswordHash), SessionHashBytes)
	case isNativeClient || tree.Has(&tx.state.znodes.orphans, id):
		return reject(catalog.ErrZnodeConflict, "the ID of session %#x belongs to another client", id)
	case exists:
		session := tx.touch(old, Envelope{})
		tx.updateClient(session, func(c *Client) {
			c.TTL = ttl
			c.PasswordHash = s.PasswordHash

			// A client may have resumed the session during an earlier cut-over, which was revoked.
			c.Name = ImportedSessionName
			c.Imported = true
			c.Replacements = nil
		})
	case tree.Len(&tx.state.znodes.sessions) >= MaxZooKeeperSessions:
		return reject(catalog.ErrNoSpace, "the source has more than %d sessions", MaxZooKeeperSessions)
	default:
		tx.putClient(&Client{
			ID: id, Name: ImportedSessionName, TTL: ttl, Owner: ZooKeeperActor, Account: ZooKeeperActor,
			PasswordHash: s.PasswordHash, Imported: true, ActiveTime: tx.state.cluster.Lease, ActiveRevision: tx.rev,
		})
	}

	recordGrant(&tx.state.cluster.SessionGrace, ttl)
	return nil
}

// mirrorZnode adds a znode, or replaces the row named old.
func (tx *Txn) mirrorZnode(old *Znode, in *syscmd.ImportedZnode) *catalog.Error {
	z := importedRow(in)
	if in.Offset > 0 {
		if old == nil || len(old.Data) != int(in.Offset) {
			return reject(catalog.ErrZnodeConflict, "the data of znode %.128s does not end at offset %d", z.Path, in.Offset)
		}
		z.setData(slices.Concat(old.Data, in.Data), false)
	}

	owner, ok := tree.Get(&tx.state.clients, z.Owner)
	hasNativeOwner := ok && !owner.ZooKeeper()
	isEphemeralParent := z.Owner != 0 && old != nil && old.Children > 0
	if hasNativeOwner || isEphemeralParent {
		return reject(catalog.ErrZnodeConflict, "ephemeral znode %.128s has children, or its owner %#x is not a ZooKeeper "+
			"session", z.Path, z.Owner)
	}

	im := &tx.state.cluster.Import
	im.Digest += z.zooKeeperDigest()
	im.Zxid = max(im.Zxid, z.Czxid, z.Mzxid, z.Pzxid)
	if old != nil {
		tx.putMirrored(old, *z, old.Children)
		return nil
	}

	above, _ := znode.Parent(z.Path)
	parent, ok := tx.state.Znode(above)
	if !ok || parent.Owner != 0 {
		return reject(catalog.ErrZnodeNotExist, "the parent of imported znode %.128s is missing or ephemeral", z.Path)
	}

	tx.putMirrored(nil, *z, 0)
	tx.putMirrored(parent, *parent, parent.Children+1)
	return nil
}

// ImportedSize returns the number of bytes that a znode would count toward the quota.
func ImportedSize(in *syscmd.ImportedZnode) int64 { return sizeOf(importedRow(in)) }

func importedRow(in *syscmd.ImportedZnode) *Znode {
	z := &Znode{
		Path: in.Path, Czxid: in.Czxid, Mzxid: in.Mzxid, Pzxid: in.Pzxid, CreateTime: in.CreateTime,
		UpdateTime: in.UpdateTime, Version: in.Version, ACLVersion: in.ACLVersion, Sequence: in.Sequence,
		Container: in.Container, TTL: in.TTL, Owner: in.Owner,
	}
	if !isOpen(in.ACL) {
		z.ACL = in.ACL
		z.access = znode.NewAccess(in.ACL)
	}
	z.setData(in.Data, in.NullData)
	return z
}

// putMirrored stores z with the given number of children. ZooKeeper does not record when a container became
// empty, so its retention starts now.
func (tx *Txn) putMirrored(old *Znode, z Znode, children int32) {
	z.Children = children
	z.EmptyTime = 0
	if z.Container && children == 0 && z.Sequence > 0 {
		z.EmptyTime = max(tx.state.cluster.Wall, 1)
	}
	tx.putZnode(old, &z)
}

func (z *Znode) zooKeeperDigest() uint64 {
	s := z.Stat()
	s.ChildVersion = z.Sequence
	s.Owner = uint64(znode.StoredOwner(int64(z.Owner), z.Container, int64(z.TTL)))
	return znode.Digest(z.Path, z.Data, s)
}

// scanDigest computes Import.Digest from the znodes.
func (s *State) scanDigest() (sum uint64) {
	for z := range s.Znodes() {
		if !znode.IsZooKeeperPath(z.Path) {
			sum += z.zooKeeperDigest()
		}
	}
	return sum
}

// recordZnodeWrite ends the time in which an import can be revoked.
func (tx *Txn) recordZnodeWrite() {
	if im := &tx.state.cluster.Import; im.Phase == znode.Revocable {
		im.Phase = znode.Finished
	}
}

// revocableDigest returns a znode's term in Import.Digest while the import can be revoked, and otherwise 0.
func (tx *Txn) revocableDigest(path string) uint64 {
	if tx.state.cluster.Import.Phase != znode.Revocable || znode.IsZooKeeperPath(path) {
		return 0
	}
	z, _ := tx.state.Znode(path)
	tx.addWork(int64(len(z.Data)))
	return z.zooKeeperDigest()
}
