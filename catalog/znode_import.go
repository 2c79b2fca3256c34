package catalog

import (
	"bytes"
	"slices"
	"strings"
)

// MaxImportZnodes is the maximum number of znodes in one ImportZnodes command.
const MaxImportZnodes = 4096

// ImportZnodes atomically adds persistent znodes, and preserves the metadata that they had in
// ZooKeeper. All later changes get higher zxids than the imported znodes. Each znode's parent must
// already exist or be listed earlier in the command.
//
// The command is idempotent. It fails with ErrZnodeConflict if a different znode already has the
// same path. The only znode that it can replace is a root whose data and ACL were never set.
//
// The command also fails with ErrZnodeConflict while any ZooKeeper session is open. Clients must
// not see incomplete data, and a reconnecting client's watches would miss the imported changes,
// which have old zxids.
type ImportZnodes struct {
	// Zxid is the highest zxid in the source ensemble. It may belong to a znode that is not
	// imported.
	Zxid   Zxid
	Znodes []ImportedZnode
}

// ImportedZnode is a znode from ZooKeeper. It contains all or part of the znode's data. The fields
// that it shares with Znode have the same meaning, except that ACL must not be empty.
type ImportedZnode struct {
	Path string
	// Data is the part of the znode's data that starts at Offset. If the data does not fit in one
	// command, its parts must be imported in order. If Offset is not 0, the command must not
	// contain another znode.
	Data                          []byte
	Offset                        uint32
	NullData                      bool
	ACL                           []ZnodeACL
	Czxid, Mzxid, Pzxid           Zxid
	CreateTime, UpdateTime        Millis
	Version, ACLVersion, Sequence int32
	// If NewChild is true, the parent's Sequence is incremented. Leave it false if the parent's
	// imported Sequence already counts this znode.
	NewChild bool
}

// Validate checks everything that does not depend on the state. It returns nil or an *Error.
func (z *ImportedZnode) Validate() error {
	switch size := uint64(z.Offset) + uint64(len(z.Data)); {
	case !ValidZnodePath(z.Path):
		return reject(ErrInvalidArgument, "znode path %.128q is invalid, or longer than %d bytes", z.Path, MaxZnodePathBytes)
	case IsZooKeeperPath(z.Path):
		return reject(ErrInvalidArgument, "znode %.128s cannot be imported: /zookeeper is reserved", z.Path)
	case size > MaxZnodeDataBytes:
		return rejectLimit(ErrTooLarge, MaxZnodeDataBytes, size, "znode %.128s has %d bytes of data, limit %d",
			z.Path, size, MaxZnodeDataBytes)
	case z.NullData && size > 0:
		return reject(ErrInvalidArgument, "znode %.128s has null data, but also %d bytes of data", z.Path, size)
	case min(z.Czxid, z.Mzxid, z.Pzxid) < 0 || max(z.Czxid, z.Mzxid, z.Pzxid) > maxImportedID:
		return reject(ErrInvalidArgument, "znode %.128s has the zxids %d, %d and %d, want 0 to %d",
			z.Path, z.Czxid, z.Mzxid, z.Pzxid, uint64(maxImportedID))
	case min(z.CreateTime, z.UpdateTime) < 0:
		return reject(ErrInvalidArgument, "znode %.128s has the times %d and %d, want at least 0",
			z.Path, z.CreateTime, z.UpdateTime)
	case len(z.ACL) == 0 || len(z.ACL) > MaxZnodeACL:
		return reject(ErrInvalidArgument, "znode %.128s has %d ACL entries, want 1 to %d", z.Path, len(z.ACL), MaxZnodeACL)
	}
	for i, entry := range z.ACL {
		if !entry.Identity.valid() { // the message omits the ID, which may be a digest
			return reject(ErrInvalidArgument,
				"ACL entry %d of znode %.128s has the scheme %.32q, want world, digest, ip or x509 with a valid ID",
				i+1, z.Path, entry.Identity.Scheme)
		}
	}
	return nil
}

// IsZooKeeperPath reports whether path is /zookeeper or is below it. That subtree contains the
// server's own metadata, so it is never imported.
func IsZooKeeperPath(path string) bool {
	return path == "/zookeeper" || strings.HasPrefix(path, "/zookeeper/")
}

// importZnodes writes each znode as soon as it is validated, because it may be the parent of the next one.
// If a znode is rejected, applyMeasured rolls back the earlier writes.
func (tx *Txn) importZnodes(c ImportZnodes) (Result, *Error) {
	if err := tx.checkZnodeImport(c); err != nil {
		return Result{}, err
	}
	before, highest := tx.s.Hash(), c.Zxid
	tx.createSystemZnodes()
	for i := range c.Znodes {
		z := &c.Znodes[i]
		err := asError(z.Validate())
		if err == nil {
			err = tx.importZnode(z)
		}
		if err != nil {
			err.Row = uint64(i + 1)
			return Result{}, err
		}
		highest = max(highest, z.Czxid, z.Mzxid, z.Pzxid)
	}
	tx.s.cluster.ZxidOffset += max(0, highest-tx.s.Zxid())
	return Result{Changed: tx.s.Hash() != before}, nil
}

func (tx *Txn) checkZnodeImport(c ImportZnodes) *Error {
	switch sessions := tx.s.znodes.sessions.len(); {
	case len(c.Znodes) > MaxImportZnodes:
		return rejectLimit(ErrTooLarge, MaxImportZnodes, uint64(len(c.Znodes)), "import of %d znodes, limit %d",
			len(c.Znodes), MaxImportZnodes)
	case c.Zxid < 0 || c.Zxid > maxImportedID:
		return reject(ErrInvalidArgument, "zxid is %d, want 0 to %d", c.Zxid, uint64(maxImportedID))
	case len(c.Znodes) > 1 && slices.ContainsFunc(c.Znodes, func(z ImportedZnode) bool { return z.Offset > 0 }):
		// Appending copies and hashes all earlier data, so one command must not do it many times.
		return reject(ErrInvalidArgument, "an import with a data offset has %d znodes, want 1", len(c.Znodes))
	case sessions > 0:
		return reject(ErrZnodeConflict,
			"cannot import znodes while ZooKeeper sessions are open (%d): stop the clients, and wait until their "+
				"sessions expire", sessions)
	}
	return nil
}

func (tx *Txn) importZnode(in *ImportedZnode) *Error {
	z := &Znode{
		Path: in.Path, Czxid: in.Czxid, Mzxid: in.Mzxid, Pzxid: in.Pzxid, CreateTime: in.CreateTime,
		UpdateTime: in.UpdateTime, Version: in.Version, ACLVersion: in.ACLVersion, Sequence: in.Sequence,
	}
	if !isOpen(in.ACL) {
		z.ACL, z.access = in.ACL, newZnodeAccess(in.ACL)
	}
	z.setData(in.Data, in.NullData)
	old, exists := tx.s.Znode(z.Path)
	switch {
	case !exists && in.Offset > 0:
		return reject(ErrZnodeNotExist, "znode %.128s does not exist, so data cannot be added at offset %d",
			z.Path, in.Offset)
	case !exists:
		return tx.addImportedZnode(z, in.NewChild)
	case z.Path == "/": // the root may also have children that existed before the import
		z.Sequence, z.Pzxid = max(z.Sequence, old.Sequence), max(z.Pzxid, old.Pzxid)
	case z.Sequence != old.Sequence || z.Pzxid != old.Pzxid:
		return differentZnode(z.Path)
	}
	z.Children = old.Children
	if z.Path != "/" || old.Version != 0 || old.ACLVersion != 0 || len(old.Data) > 0 || in.Offset > 0 {
		if err := z.resume(old, int(in.Offset)); err != nil {
			return err
		}
	}
	tx.putZnode(old, z)
	return nil
}

// resume continues an earlier import of z. It checks that the existing row matches z. It then
// prepends the first offset bytes of the existing row's data to z's data.
func (z *Znode) resume(old *Znode, offset int) *Error {
	if old.Czxid != z.Czxid || old.Mzxid != z.Mzxid || old.CreateTime != z.CreateTime || old.UpdateTime != z.UpdateTime ||
		old.Version != z.Version || old.ACLVersion != z.ACLVersion || old.NullData != z.NullData ||
		old.Container || old.TTL != 0 || !slices.Equal(old.ACL, z.ACL) {
		return differentZnode(z.Path)
	}
	if offset > len(old.Data) {
		return reject(ErrZnodeConflict, "znode %.128s has %d bytes of data, so data cannot be added at offset %d",
			z.Path, len(old.Data), offset)
	}
	switch have := old.Data[offset:]; {
	case bytes.HasPrefix(have, z.Data):
		z.Data, z.dataHash = old.Data, old.dataHash
	case bytes.HasPrefix(z.Data, have):
		z.setData(slices.Concat(old.Data[:offset], z.Data), false)
	default:
		return differentZnode(z.Path)
	}
	return nil
}

func differentZnode(path string) *Error {
	return reject(ErrZnodeConflict, "znode %.128s already exists and differs from the import", path)
}

// addImportedZnode stores a znode that does not exist yet, and updates its parent.
func (tx *Txn) addImportedZnode(z *Znode, newChild bool) *Error {
	above, _ := ZnodeParent(z.Path)
	parent, ok := tx.s.Znode(above)
	if !ok {
		return reject(ErrZnodeNotExist, "the parent of imported znode %.128s does not exist", z.Path)
	}
	tx.putZnode(nil, z)
	p := *parent
	p.Children, p.EmptyTime = p.Children+1, 0
	if newChild {
		p.Sequence, p.Pzxid = p.Sequence+1, max(p.Pzxid, z.Czxid)
	}
	tx.putZnode(parent, &p)
	return nil
}
