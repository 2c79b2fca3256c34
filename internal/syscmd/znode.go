package syscmd

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
)

// MaxImportZnodes is the maximum number of changes in one MirrorZnodes or RepairZnodes command.
const MaxImportZnodes = 4096

// ImportedZnode is a znode from ZooKeeper. It contains all or part of the znode's data. The fields
// that it shares with Znode have the same meaning, except that ACL must not be empty.
type ImportedZnode struct {
	Path string
	// Data is the part of the znode's data that starts at Offset. If the data does not fit in one
	// command, its parts must be imported in order.
	Data                          []byte
	Offset                        uint32
	NullData                      bool
	ACL                           []znode.ACL
	Czxid, Mzxid, Pzxid           znode.Zxid
	CreateTime, UpdateTime        catalog.Millis
	Version, ACLVersion, Sequence int32
	// At most one of these fields is set.
	Container bool
	TTL       catalog.Millis
	Owner     catalog.ClientID
}

// MirrorZnodes is one step of importing the znodes and sessions of a ZooKeeper ensemble. From the first step
// until the last, the ZooKeeper ports close all connections. Each step is atomic.
//
// A step fails with ErrVersionConflict if its token is outdated, and with ErrZnodeConflict if the state does
// not allow it. It fails with ErrTooLarge if its lists have more than MaxImportZnodes elements in total, or
// if it replaces or deletes more than 16 MiB of data.
type MirrorZnodes struct {
	Step znode.ImportStep
	// Token becomes Import.Token in a StepClaim. In other steps, it must equal Import.Token, which is then
	// incremented. A delayed step, or a step of an earlier importer, therefore has no effect.
	Token uint64
	// Source, if not empty, replaces Import.Source. It has at most 8 KiB.
	Source string
	// Zxid is the source's last zxid. All changes after the import get higher zxids.
	Zxid znode.Zxid
	// Digest is the value of Import.Digest that a StepStop expects.
	Digest uint64
	// Only a StepWrite has lists, which it applies in this order. It adds or updates Sessions, deletes the
	// childless znodes in Deletes, adds or replaces Znodes, and removes the sessions in Closed. It skips what
	// is already deleted. A znode with an Offset is appended to the data that its predecessor has written.
	Sessions []znode.ImportedSession
	Deletes  []string
	Znodes   []ImportedZnode
	Closed   []catalog.ClientID
}

// Validate checks everything that does not depend on the state. It returns nil or an *Error.
func (z *ImportedZnode) Validate() error {
	switch size := uint64(z.Offset) + uint64(len(z.Data)); {
	case !znode.ValidPath(z.Path):
		return invalid("znode path %.128q is invalid, or longer than %d bytes", z.Path, znode.MaxPathBytes)
	case znode.IsZooKeeperPath(z.Path):
		return invalid("znode %.128s cannot be imported: /zookeeper is reserved", z.Path)
	case size > znode.MaxDataBytes:
		message := fmt.Sprintf("znode %.128s has %d bytes of data, limit %d", z.Path, size, znode.MaxDataBytes)
		return &catalog.Error{Code: catalog.ErrTooLarge, Message: message, Limit: znode.MaxDataBytes, Size: size}
	case z.NullData && size > 0:
		return invalid("znode %.128s has null data, but also %d bytes of data", z.Path, size)
	case min(z.Czxid, z.Mzxid, z.Pzxid) < 0 || max(z.Czxid, z.Mzxid, z.Pzxid) > maxImportedID:
		return invalid("znode %.128s has the zxids %d, %d and %d, want 0 to %d",
			z.Path, z.Czxid, z.Mzxid, z.Pzxid, uint64(maxImportedID))
	case min(z.CreateTime, z.UpdateTime) < 0:
		return invalid("znode %.128s has the times %d and %d, want at least 0",
			z.Path, z.CreateTime, z.UpdateTime)
	case !z.hasValidMode():
		return invalid("znode %.128s has TTL %d ms, owner %#x and container flag %t; want at most one "+
			"of them, none for the root, and a TTL of 0 to %d", z.Path, z.TTL, z.Owner, z.Container, int64(znode.MaxTTL))
	case len(z.ACL) == 0 || len(z.ACL) > znode.MaxACL:
		return invalid("znode %.128s has %d ACL entries, want 1 to %d", z.Path, len(z.ACL), znode.MaxACL)
	}

	for i, entry := range z.ACL {
		if !entry.Identity.Valid() { // the message omits the ID, which may be a digest
			return invalid(
				"ACL entry %d of znode %.128s has the scheme %.32q, want world, digest, ip, sasl or x509 with a valid ID",
				i+1, z.Path, entry.Identity.Scheme)
		}
	}
	return nil
}

// hasValidMode reports whether TTL is in range, and at most one of TTL, Container and Owner is set. The root
// must have none of them.
func (z *ImportedZnode) hasValidMode() bool {
	if z.TTL < 0 || z.TTL > znode.MaxTTL {
		return false
	}

	modes := 0
	for _, set := range []bool{z.TTL > 0, z.Container, z.Owner != 0} {
		if set {
			modes++
		}
	}
	if z.Path == "/" {
		return modes == 0
	}
	return modes <= 1
}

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

func invalid(format string, args ...any) *catalog.Error {
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf(format, args...)}
}
