package catalog

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog/internal/rowhash"
)

// ZnodeCode is a ZooKeeper error code. Zero means success.
type ZnodeCode int32

// Error codes of a ZnodeOp.
const (
	ZnodeBadArguments            ZnodeCode = -8
	ZnodeNoNode                  ZnodeCode = -101
	ZnodeNoAuth                  ZnodeCode = -102
	ZnodeBadVersion              ZnodeCode = -103
	ZnodeNoChildrenForEphemerals ZnodeCode = -108
	ZnodeNodeExists              ZnodeCode = -110
	ZnodeNotEmpty                ZnodeCode = -111
	ZnodeInvalidACL              ZnodeCode = -114
	ZnodeQuotaExceeded           ZnodeCode = -125
)

// ZnodeOpType selects what a ZnodeOp does.
type ZnodeOpType uint8

// Znode operations. CheckZnode compares the version and changes nothing.
const (
	CreateZnode ZnodeOpType = 1 + iota
	DeleteZnode
	SetZnodeData
	SetZnodeACL
	CheckZnode
)

// CreateMode is the type of a new znode, numbered like the flags of ZooKeeper's create request.
type CreateMode int32

// Create modes. In the sequential modes, the parent's Znode.Sequence is appended to the name as a
// ten-digit suffix.
const (
	ModePersistent CreateMode = iota
	ModeEphemeral
	ModeSequential
	ModeEphemeralSequential
	ModeContainer
	ModeTTL
	ModeSequentialTTL
)

// Ephemeral reports whether the znode is deleted with its session.
func (m CreateMode) Ephemeral() bool { return m == ModeEphemeral || m == ModeEphemeralSequential }

func (m CreateMode) sequential() bool {
	return m == ModeSequential || m == ModeEphemeralSequential || m == ModeSequentialTTL
}

// validWith reports whether m is a known mode and ttl is valid for it. The TTL modes require a TTL,
// and the other modes must not have one.
func (m CreateMode) validWith(ttl int64) bool {
	if m == ModeTTL || m == ModeSequentialTTL {
		return 0 < ttl && ttl <= MaxZnodeTTL
	}
	return ModePersistent <= m && m <= ModeContainer && ttl == 0
}

// AnyVersion matches every version of a znode.
const AnyVersion = -1

// ZnodeOp is one operation of a WriteZnodes command.
type ZnodeOp struct {
	Type ZnodeOpType
	Path string
	// Data and NullData are used by CreateZnode and SetZnodeData.
	Data     []byte
	NullData bool
	// ACL is used by CreateZnode and SetZnodeACL.
	ACL []ZnodeACL
	// Version is the expected data version, or AnyVersion. For SetZnodeACL, it is the expected ACL
	// version.
	Version int32
	// Mode and TTL are used by CreateZnode.
	Mode CreateMode
	TTL  int64 // in milliseconds
}

// ZnodeResult is the outcome of one ZnodeOp.
type ZnodeResult struct {
	Code ZnodeCode
	// Path is the path of a created znode, including any sequence suffix.
	Path string
	// Stat describes the znode after the operation. It is zero for DeleteZnode and CheckZnode.
	Stat ZnodeStat
}

// WriteZnodes executes operations on znodes atomically and in order. The envelope's client must be
// a ZooKeeper session.
//
// If all operations succeed, Result.Znodes has one element for each operation. If an operation
// fails, nothing is changed. Result.Row is then the 1-based position of the failed operation, and
// Result.Znodes holds only its error code. Result.Code is Done in both cases.
//
// The command fails with ErrBusy, and must be retried, if it has to wait for other sessions' large
// results to be acknowledged, or for empty containers to be deleted.
type WriteZnodes struct {
	// Identities lists the caller's identities, for use in ACL checks.
	Identities []ZnodeIdentity
	Ops        []ZnodeOp
}

// resultSize returns the size of the command's result if it succeeds.
func (c WriteZnodes) resultSize() int64 {
	n := resultBytes + znodeResultBytes*len(c.Ops)
	for i := range c.Ops {
		if c.Ops[i].Type == CreateZnode {
			n += len(c.Ops[i].Path) + sequenceDigits
		}
	}
	return int64(n)
}

const (
	sequenceDigits = 10  // length of a sequence suffix
	znodeOpWork    = 128 // for finding a znode and checking its ACL
)

func (tx *Txn) writeZnodes(c WriteZnodes) (Result, *Error) {
	if err := tx.checkZooKeeperSession(); err != nil {
		return Result{}, err
	}
	tx.discardParts()
	if err := tx.s.checkBulk(tx.client.Account, c.resultSize()); err != nil {
		return Result{}, err
	}
	return tx.applyZnodeOps(c)
}

// applyZnodeOps executes a write for whose result there is room.
func (tx *Txn) applyZnodeOps(c WriteZnodes) (Result, *Error) {
	if err := tx.checkZnodeWrite(c); err != nil {
		return Result{}, err
	}
	acls := &aclCache{identities: c.Identities}
	defer func() { tx.addWork(znodeOpWork*int64(len(c.Ops)) + acls.size) }()
	var before *State
	if len(c.Ops) > 1 { // a single operation is validated before it writes, and needs no rollback
		before = new(tx.s)
		tx.s.gen++
	}
	results := make([]ZnodeResult, len(c.Ops))
	for i := range c.Ops {
		z, code := tx.applyZnodeOp(&c.Ops[i], acls)
		if code != 0 {
			if before != nil {
				tx.s, tx.znodeEvents = *before, nil
			}
			if code == ZnodeQuotaExceeded && tx.s.hasExcessGarbage() {
				return Result{}, reject(ErrBusy, "the znode quota is full until empty containers have been deleted")
			}
			return Result{Row: uint64(i + 1), Znodes: []ZnodeResult{{Code: code}}}, nil
		}
		if z != nil {
			results[i].Stat = z.Stat()
		}
		if c.Ops[i].Type == CreateZnode {
			results[i].Path = z.Path
		}
	}
	return Result{Changed: len(c.Ops) > 0, Znodes: results}, nil
}

// checkZnodeWrite runs the checks that apply to the command as a whole.
func (tx *Txn) checkZnodeWrite(c WriteZnodes) *Error {
	if len(c.Ops) > MaxZnodeOps {
		return rejectLimit(ErrTooLarge, MaxZnodeOps, uint64(len(c.Ops)), "%d znode operations, limit %d",
			len(c.Ops), MaxZnodeOps)
	}
	if len(c.Identities) > MaxZnodeIdentities {
		return rejectLimit(ErrTooLarge, MaxZnodeIdentities, uint64(len(c.Identities)), "%d identities, limit %d",
			len(c.Identities), MaxZnodeIdentities)
	}
	if slices.ContainsFunc(c.Ops, func(op ZnodeOp) bool { return op.Mode.Ephemeral() }) {
		return tx.s.cluster.SessionGrace.check(tx.s.cluster.Lease, "ephemeral znodes")
	}
	return nil
}

// applyZnodeOp returns the znode that the operation wrote, if any. It changes nothing if it returns a
// nonzero code. The order of the checks determines the code, and is the same as in ZooKeeper.
func (tx *Txn) applyZnodeOp(op *ZnodeOp, acls *aclCache) (*Znode, ZnodeCode) {
	switch {
	case len(op.Data) > MaxZnodeDataBytes:
		return nil, ZnodeBadArguments
	case op.Type == CreateZnode:
		return tx.createZnode(op, acls)
	case op.Type == DeleteZnode:
		return nil, tx.deleteZnode(op, acls)
	case !ValidZnodePath(op.Path):
		return nil, ZnodeBadArguments
	case op.Type == SetZnodeData:
		return tx.setZnodeData(op, acls)
	case op.Type == SetZnodeACL:
		return tx.setZnodeACL(op, acls)
	case op.Type == CheckZnode:
		z, code := tx.accessZnode(op.Path, ZnodeRead, acls)
		if code == 0 && !op.expects(z.Version) {
			code = ZnodeBadVersion
		}
		return nil, code
	}
	return nil, ZnodeBadArguments
}

func (op *ZnodeOp) expects(version int32) bool {
	return op.Version == AnyVersion || op.Version == version
}

// AccessZnode looks up a znode and checks its ACL. It returns ZnodeNoNode if the znode does not
// exist. It returns ZnodeNoAuth unless the ACL grants one of the given permissions to the caller.
func (s *State) AccessZnode(path string, permissions ZnodePermissions, caller *ZnodeCaller) (*Znode, ZnodeCode) {
	z, ok := s.Znode(path)
	switch {
	case !ok:
		return nil, ZnodeNoNode
	case !z.access.Allows(permissions, caller):
		return nil, ZnodeNoAuth
	}
	return z, 0
}

// accessZnode is like AccessZnode, for the caller of a command.
func (tx *Txn) accessZnode(path string, permissions ZnodePermissions, acls *aclCache) (*Znode, ZnodeCode) {
	z, ok := tx.s.Znode(path)
	switch {
	case !ok:
		return nil, ZnodeNoNode
	case !acls.allows(z.access, permissions):
		return nil, ZnodeNoAuth
	}
	return z, 0
}

// parentPath is like ZnodeParent, but also accepts a path that only becomes valid once its sequence
// suffix is appended. It returns false if no suffix can make the path valid.
func parentPath(path string) (string, bool) {
	i := strings.LastIndexByte(path, '/')
	return path[:max(i, min(len(path), 1))], i >= 0 && !strings.Contains(path, "\x00")
}

func (tx *Txn) createZnode(op *ZnodeOp, acls *aclCache) (*Znode, ZnodeCode) {
	above, ok := parentPath(op.Path)
	if !ok || !op.Mode.validWith(op.TTL) {
		return nil, ZnodeBadArguments
	}
	acl, ok := acls.resolve(op.ACL)
	if !ok {
		return nil, ZnodeInvalidACL
	}
	parent, code := tx.accessZnode(above, ZnodeCreate, acls)
	if code != 0 {
		return nil, code
	}
	zxid, now := tx.s.Zxid(), tx.s.cluster.Wall
	z := &Znode{
		Path: op.Path, ACL: acl.list, Czxid: zxid, Mzxid: zxid, Pzxid: zxid, CreateTime: now, UpdateTime: now,
		Container: op.Mode == ModeContainer, TTL: Millis(op.TTL), access: acl.access,
	}
	z.setData(op.Data, op.NullData)
	if op.Mode.sequential() {
		z.Path += fmt.Sprintf("%010d", parent.Sequence)
	}
	if op.Mode.Ephemeral() {
		z.Owner = tx.client.ID
	}
	if code := tx.checkNewZnode(z, parent); code != 0 {
		return nil, code
	}
	if z.Owner != 0 {
		tx.s.cluster.SessionGrace.granted(tx.client.TTL)
	}
	tx.putZnode(nil, z)
	tx.notify(ZnodeCreated, z)
	tx.countChild(parent, 1)
	return z, 0
}

// countChild records that a child was created if n is 1, or deleted if n is -1.
func (tx *Txn) countChild(parent *Znode, n int32) {
	// A large command usually changes one parent many times. Nothing else has seen the command's own
	// copy, so it can be changed in place, unless an index depends on its children.
	p := parent
	if parent != tx.parent || parent.Container || parent.TTL > 0 {
		p = new(*parent)
	}
	p.Children, p.Sequence, p.Pzxid, p.EmptyTime = p.Children+n, p.Sequence+max(n, 0), tx.s.Zxid(), 0
	if p.Container && p.Children == 0 {
		p.EmptyTime = max(tx.s.cluster.Wall, 1)
	}
	if p != parent {
		tx.putZnode(parent, p)
	} else {
		hash := tx.hash.row(p)
		tx.s.hash, *rowhash.Of(p) = tx.s.hash-*rowhash.Of(p)+hash, hash
		tx.addWork(znodeOpWork)
	}
	tx.parent = p
	tx.notify(ZnodeChildrenChanged, p)
}

func (tx *Txn) checkNewZnode(z, parent *Znode) ZnodeCode {
	_, exists := tx.s.Znode(z.Path)
	switch {
	case !ValidZnodePath(z.Path):
		return ZnodeBadArguments
	case exists:
		return ZnodeNodeExists
	case parent.Owner != 0:
		return ZnodeNoChildrenForEphemerals
	case !tx.s.znodeFits(z, sizeOf(z)):
		return ZnodeQuotaExceeded
	}
	return 0
}

// An account holds little if it has at most 1/smallHolderFraction of a reserve.
const smallHolderFraction = 64

// znodeFits reports whether writing z may add the given number of bytes to the tree.
func (s *State) znodeFits(z *Znode, bytes int64) bool {
	if quota := s.ZnodeQuota(); bytes <= 0 || quota == 0 || bytes <= quota-s.usage.Znodes {
		return true
	}
	if z.Owner == 0 {
		return false
	}
	held, ok := s.share(ephemeralReserve, s.accountOf(z.Owner), bytes)
	// The znode quota shrinks as other rows grow, which looks like use of the reserve. An account that
	// holds little is therefore only limited by the largest size of the whole state.
	quota := s.Quota()
	reserve := reserveFor(quota)
	return ok || quota > 0 && s.cluster.Limits.ZnodeBytes == 0 && held+bytes <= reserve/smallHolderFraction &&
		s.usage.Data+bytes <= quota+quota/minTenantFraction+3*reserve
}

func (tx *Txn) deleteZnode(op *ZnodeOp, acls *aclCache) ZnodeCode {
	above, ok := parentPath(op.Path)
	if !ok || IsSystemZnode(op.Path) {
		return ZnodeBadArguments
	}
	parent, code := tx.accessZnode(above, ZnodeDelete, acls)
	if code != 0 {
		return code
	}
	z, ok := tx.s.Znode(op.Path)
	switch {
	case !ok:
		return ZnodeNoNode
	case !op.expects(z.Version):
		return ZnodeBadVersion
	case z.Children > 0:
		return ZnodeNotEmpty
	}
	tx.unlinkZnode(z, parent)
	return 0
}

// removeZnode deletes a znode that exists and has no children, and updates its parent.
func (tx *Txn) removeZnode(path string) {
	z, _ := tx.s.Znode(path)
	above, _ := ZnodeParent(path)
	parent, _ := tx.s.Znode(above)
	tx.unlinkZnode(z, parent)
}

// unlinkZnode is like removeZnode, for a caller that has already looked up both rows.
func (tx *Txn) unlinkZnode(z, parent *Znode) {
	tx.putZnode(z, nil)
	tx.notify(ZnodeDeleted, z)
	tx.countChild(parent, -1)
}

func (tx *Txn) setZnodeData(op *ZnodeOp, acls *aclCache) (*Znode, ZnodeCode) {
	old, code := tx.accessZnode(op.Path, ZnodeWrite, acls)
	if code != 0 {
		return nil, code
	}
	z := *old
	z.setData(op.Data, op.NullData)
	z.Version, z.Mzxid, z.UpdateTime = old.Version+1, tx.s.Zxid(), tx.s.cluster.Wall
	if code := tx.updateZnode(old, &z, op.expects(old.Version)); code != 0 {
		return nil, code
	}
	tx.notify(ZnodeDataChanged, &z)
	return &z, 0
}

func (tx *Txn) setZnodeACL(op *ZnodeOp, acls *aclCache) (*Znode, ZnodeCode) {
	acl, ok := acls.resolve(op.ACL)
	if !ok {
		return nil, ZnodeInvalidACL
	}
	old, code := tx.accessZnode(op.Path, ZnodeAdmin, acls)
	if code != 0 {
		return nil, code
	}
	z := *old
	z.ACL, z.access, z.ACLVersion = acl.list, acl.access, old.ACLVersion+1
	return &z, tx.updateZnode(old, &z, op.expects(old.ACLVersion))
}

// updateZnode replaces a row if the operation's version matched and the new row fits in the quota.
func (tx *Txn) updateZnode(old, z *Znode, versionMatches bool) ZnodeCode {
	if !versionMatches {
		return ZnodeBadVersion
	}
	if !tx.s.znodeFits(z, sizeOf(z)-sizeOf(old)) {
		return ZnodeQuotaExceeded
	}
	tx.putZnode(old, z)
	return 0
}
