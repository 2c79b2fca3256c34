package catalog

import "github.com/stavedb/stave/catalog/znode"

// RepairZnodes executes up to MaxImportZnodes operations atomically and in order, regardless of ACLs.
// It triggers watches like a write by a ZooKeeper client. It can only create persistent znodes.
//
// If an operation fails, Error.Row is its position, and the error is ErrZnodeNotExist,
// ErrVersionConflict, ErrZnodeConflict, ErrNoSpace or ErrInvalidArgument.
type RepairZnodes struct {
	Ops []znode.RepairOp
	// IfExists skips each operation, other than a creation, whose znode did not exist before the command.
	// System znodes, such as the root, always count as existing.
	IfExists bool
}
