package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
)

func (tx *Txn) repairZnodes(c syscmd.RepairZnodes) (catalog.Result, *catalog.Error) {
	if len(c.Ops) > syscmd.MaxImportZnodes {
		return catalog.Result{}, rejectLimit(catalog.ErrTooLarge, syscmd.MaxImportZnodes, uint64(len(c.Ops)),
			"%d znode operations, limit %d", len(c.Ops), syscmd.MaxImportZnodes)
	}
	if err := tx.state.checkNotImporting(); err != nil {
		return catalog.Result{}, err
	}

	before := tx.state
	tx.state.gen++
	tx.createSystemZnodes()
	acls := &aclCache{identities: []znode.Identity{znode.Superuser}}
	changed := false
	defer func() { tx.addWork(znodeOpWork*int64(len(c.Ops)) + acls.size) }()

	for i, o := range c.Ops {
		op := &znode.Op{Type: o.Type, Path: o.Path, Data: o.Data, NullData: o.NullData, ACL: o.ACL, Version: o.Version}
		_, existed := before.Znode(op.Path)
		missing := !existed && !znode.IsSystem(op.Path)
		if missing && c.IfExists && op.Type != znode.Create {
			continue
		}

		if _, code := tx.applyZnodeOp(op, acls); code != 0 {
			err := tx.state.repairError(op, code)
			tx.state = before
			tx.znodeEvents = nil
			err.Row = uint64(i + 1)
			return catalog.Result{}, err
		}
		if op.Type != znode.Check {
			changed = true
		}
	}

	if changed {
		tx.recordZnodeWrite()
	} else {
		tx.state = before
	}
	return catalog.Result{Changed: changed}, nil
}

// repairError explains why an operation failed in state s.
func (s *State) repairError(op *znode.Op, code znode.Code) *catalog.Error {
	z, _ := s.Znode(op.Path)
	switch {
	case code == znode.NoNode && op.Type == znode.Create:
		return reject(catalog.ErrZnodeNotExist, "the parent of znode %.128s does not exist", op.Path)
	case code == znode.NoNode:
		return reject(catalog.ErrZnodeNotExist, "znode %.128s does not exist", op.Path)
	case code == znode.BadVersion && op.Type == znode.SetACL:
		return conflict(uint64(z.ACLVersion), "znode %.128s has ACL version %d, expected %d", op.Path, z.ACLVersion,
			op.Version)
	case code == znode.BadVersion:
		return conflict(uint64(z.Version), "znode %.128s has version %d, expected %d", op.Path, z.Version, op.Version)
	case code == znode.NodeExists:
		return reject(catalog.ErrZnodeConflict, "znode %.128s already exists", op.Path)
	case code == znode.NotEmpty:
		return reject(catalog.ErrZnodeConflict, "znode %.128s has %d children; delete them first", op.Path, z.Children)
	case code == znode.NoChildrenForEphemerals:
		return reject(catalog.ErrZnodeConflict, "the parent of znode %.128s is ephemeral", op.Path)
	case code == znode.QuotaExceeded:
		return reject(catalog.ErrNoSpace, "znode %.128s does not fit in the znode quota of %d bytes", op.Path, s.ZnodeQuota())
	case code == znode.InvalidACL:
		return reject(catalog.ErrInvalidArgument,
			"the ACL for znode %.128s is invalid: want 1 to %d entries with world:anyone, "+
				"or with a valid digest, ip, sasl or x509 ID",
			op.Path, znode.MaxACL)
	case !znode.ValidPath(op.Path):
		return reject(catalog.ErrInvalidArgument, "path is %.128q, want an absolute znode path such as /a/b", op.Path)
	case op.Type == znode.Delete && znode.IsSystem(op.Path):
		return reject(catalog.ErrInvalidArgument, "znode %s belongs to the server and cannot be deleted", op.Path)
	}

	return reject(catalog.ErrInvalidArgument,
		"the operation on znode %.128s has type %d and %d bytes of data, want type 1 to 5 and at most %d bytes",
		op.Path, op.Type, len(op.Data), znode.MaxDataBytes)
}
