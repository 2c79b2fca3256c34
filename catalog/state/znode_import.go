package state

import (
	"bytes"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
)

// importZnodes writes each znode as soon as it is validated, because it may be the parent of the next one.
// If a znode is rejected, applyMeasured rolls back the earlier writes.
func (tx *Txn) importZnodes(c syscmd.ImportZnodes) (catalog.Result, *catalog.Error) {
	if err := tx.checkZnodeImport(c); err != nil {
		return catalog.Result{}, err
	}

	before := tx.state.Hash()
	highest := c.Zxid
	tx.createSystemZnodes()
	for i := range c.Znodes {
		z := &c.Znodes[i]
		if err := tx.importZnode(z); err != nil {
			err.Row = uint64(i + 1)
			return catalog.Result{}, err
		}
		highest = max(highest, z.Czxid, z.Mzxid, z.Pzxid)
	}

	tx.recordZnodeWrite()
	tx.state.cluster.ZxidOffset += max(0, highest-tx.state.Zxid())
	return catalog.Result{Changed: tx.state.Hash() != before}, nil
}

func (tx *Txn) checkZnodeImport(c syscmd.ImportZnodes) *catalog.Error {
	switch sessions := tree.Len(&tx.state.znodes.sessions); {
	case len(c.Znodes) > syscmd.MaxImportZnodes:
		return rejectLimit(catalog.ErrTooLarge, syscmd.MaxImportZnodes, uint64(len(c.Znodes)),
			"import of %d znodes, limit %d", len(c.Znodes), syscmd.MaxImportZnodes)
	case c.Zxid < 0 || c.Zxid > maxImportedID:
		return reject(catalog.ErrInvalidArgument, "zxid is %d, want 0 to %d", c.Zxid, uint64(maxImportedID))
	case len(c.Znodes) > 1 && slices.ContainsFunc(c.Znodes, func(z syscmd.ImportedZnode) bool { return z.Offset > 0 }):
		// Appending copies and hashes all earlier data, so one command must not do it many times.
		return reject(catalog.ErrInvalidArgument, "an import with a data offset has %d znodes, want 1", len(c.Znodes))
	case sessions > 0:
		return reject(catalog.ErrZnodeConflict,
			"cannot import znodes while ZooKeeper sessions are open (%d): stop the clients, and wait until their "+
				"sessions expire", sessions)
	}
	return tx.state.checkNotImporting()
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

func (tx *Txn) importZnode(in *syscmd.ImportedZnode) *catalog.Error {
	if err := asError(in.Validate()); err != nil {
		return err
	}
	if in.Owner != 0 || in.Container || in.TTL != 0 {
		return reject(catalog.ErrInvalidArgument, "znode %.128s is not persistent", in.Path)
	}

	z := importedRow(in)
	old, exists := tx.state.Znode(z.Path)
	switch {
	case !exists && in.Offset > 0:
		return reject(catalog.ErrZnodeNotExist, "znode %.128s does not exist, so data cannot be added at offset %d",
			z.Path, in.Offset)
	case !exists:
		return tx.addImportedZnode(z, in.NewChild)
	case z.Path == "/": // the root may also have children that existed before the import
		z.Sequence = max(z.Sequence, old.Sequence)
		z.Pzxid = max(z.Pzxid, old.Pzxid)
	case z.Sequence != old.Sequence || z.Pzxid != old.Pzxid:
		return differentZnode(z.Path)
	}

	z.Children = old.Children
	untouchedRoot := z.Path == "/" && old.Version == 0 && old.ACLVersion == 0 && len(old.Data) == 0
	if !untouchedRoot || in.Offset > 0 {
		if err := z.resume(old, int(in.Offset)); err != nil {
			return err
		}
	}

	tx.putZnode(old, z)
	return nil
}

// resume continues an earlier import of z. It checks that the existing row matches z. It then
// prepends the first offset bytes of the existing row's data to z's data.
func (z *Znode) resume(old *Znode, offset int) *catalog.Error {
	sameCreation := old.Czxid == z.Czxid && old.CreateTime == z.CreateTime
	sameUpdate := old.Mzxid == z.Mzxid && old.UpdateTime == z.UpdateTime && old.Version == z.Version
	sameACL := old.ACLVersion == z.ACLVersion && slices.Equal(old.ACL, z.ACL)
	expires := old.Container || old.TTL != 0
	if !sameCreation || !sameUpdate || !sameACL || old.NullData != z.NullData || expires {
		return differentZnode(z.Path)
	}
	if offset > len(old.Data) {
		return reject(catalog.ErrZnodeConflict, "znode %.128s has %d bytes of data, so data cannot be added at offset %d",
			z.Path, len(old.Data), offset)
	}

	switch have := old.Data[offset:]; {
	case bytes.HasPrefix(have, z.Data):
		z.Data = old.Data
		z.dataHash = old.dataHash
	case bytes.HasPrefix(z.Data, have):
		z.setData(slices.Concat(old.Data[:offset], z.Data), false)
	default:
		return differentZnode(z.Path)
	}
	return nil
}

func differentZnode(path string) *catalog.Error {
	return reject(catalog.ErrZnodeConflict, "znode %.128s already exists and differs from the import", path)
}

// addImportedZnode stores a znode that does not exist yet, and updates its parent.
func (tx *Txn) addImportedZnode(z *Znode, newChild bool) *catalog.Error {
	above, _ := znode.Parent(z.Path)
	parent, ok := tx.state.Znode(above)
	if !ok {
		return reject(catalog.ErrZnodeNotExist, "the parent of imported znode %.128s does not exist", z.Path)
	}

	tx.putZnode(nil, z)
	p := *parent
	p.Children++
	p.EmptyTime = 0
	if newChild {
		p.Sequence++
		p.Pzxid = max(p.Pzxid, z.Czxid)
	}

	tx.putZnode(parent, &p)
	return nil
}
