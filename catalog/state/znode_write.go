package state

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/rowhash"
	"github.com/stavedb/stave/catalog/znode"
)

func isSequential(m znode.CreateMode) bool {
	return m == znode.ModeSequential || m == znode.ModeEphemeralSequential || m == znode.ModeSequentialTTL
}

// validMode reports whether m is a known mode and ttl is valid for it. The TTL modes require a TTL,
// and the other modes must not have one.
func validMode(m znode.CreateMode, ttl int64) bool {
	if m == znode.ModeTTL || m == znode.ModeSequentialTTL {
		return 0 < ttl && ttl <= znode.MaxTTL
	}
	return znode.ModePersistent <= m && m <= znode.ModeContainer && ttl == 0
}

// WriteZnodes executes operations on znodes atomically and in order. The envelope's client must be
// a ZooKeeper session.
//
// If all operations succeed, Result.Znodes has one element for each operation. If an operation
// fails, nothing is changed. Result.FailedOp is then the 1-based position of the failed operation, and
// Result.Znodes holds only its error code. Result.Err is nil in both cases.
//
// The command fails with ErrBusy, and must be retried, if it has to wait for other sessions' large
// results to be acknowledged, or for empty containers to be deleted.
type WriteZnodes struct {
	// Identities lists the caller's identities, for use in ACL checks.
	Identities []znode.Identity
	Ops        []znode.Op
}

// resultSize returns the size of the command's result if it succeeds.
func (c WriteZnodes) resultSize() int64 {
	n := resultBytes + znodeResultBytes*len(c.Ops)
	for i := range c.Ops {
		if c.Ops[i].Type == znode.Create {
			n += len(c.Ops[i].Path) + sequenceDigits
		}
	}
	return int64(n)
}

const (
	sequenceDigits = 10  // length of a sequence suffix
	znodeOpWork    = 128 // for finding a znode and checking its ACL
)

func (tx *Txn) writeZnodes(c WriteZnodes) (catalog.Result, *catalog.Error) {
	if err := tx.checkZooKeeperSession(); err != nil {
		return catalog.Result{}, err
	}
	tx.discardParts()
	if err := tx.state.checkBulk(tx.client.Account, c.resultSize()); err != nil {
		return catalog.Result{}, err
	}
	return tx.applyZnodeOps(c)
}

// applyZnodeOps executes a write for whose result there is room.
func (tx *Txn) applyZnodeOps(c WriteZnodes) (catalog.Result, *catalog.Error) {
	if err := tx.checkZnodeWrite(c); err != nil {
		return catalog.Result{}, err
	}

	acls := &aclCache{identities: c.Identities}
	defer func() { tx.addWork(znodeOpWork*int64(len(c.Ops)) + acls.size) }()

	var before *State
	if len(c.Ops) > 1 { // a single operation is validated before it writes, and needs no rollback
		before = new(tx.state)
		tx.state.gen++
	}

	results := make([]znode.Result, len(c.Ops))
	for i := range c.Ops {
		z, code := tx.applyZnodeOp(&c.Ops[i], acls)
		if code != 0 {
			if before != nil {
				tx.state = *before
				tx.znodeEvents = nil
			}
			if code == znode.QuotaExceeded && tx.state.hasExcessGarbage() {
				return catalog.Result{}, reject(catalog.ErrBusy, "the znode quota is full until empty containers have been deleted")
			}
			return catalog.Result{FailedOp: int32(i + 1), Znodes: []znode.Result{{Code: code}}}, nil
		}
		if z != nil {
			results[i].Stat = z.Stat()
		}
		if c.Ops[i].Type == znode.Create {
			results[i].Path = z.Path
		}
	}

	if slices.ContainsFunc(c.Ops, func(op znode.Op) bool { return op.Type != znode.Check }) {
		tx.recordZnodeWrite()
	}
	return catalog.Result{Changed: len(c.Ops) > 0, Znodes: results}, nil
}

// checkZnodeWrite runs the checks that apply to the command as a whole.
func (tx *Txn) checkZnodeWrite(c WriteZnodes) *catalog.Error {
	if err := tx.state.checkNotImporting(); err != nil { // the write was in flight when the import was revoked
		return err
	}
	if len(c.Ops) > znode.MaxOps {
		return rejectLimit(catalog.ErrTooLarge, znode.MaxOps, uint64(len(c.Ops)), "%d znode operations, limit %d",
			len(c.Ops), znode.MaxOps)
	}
	if len(c.Identities) > znode.MaxIdentities {
		return rejectLimit(catalog.ErrTooLarge, znode.MaxIdentities, uint64(len(c.Identities)), "%d identities, limit %d",
			len(c.Identities), znode.MaxIdentities)
	}
	if slices.ContainsFunc(c.Ops, func(op znode.Op) bool { return op.Mode.Ephemeral() }) {
		return checkGrace(&tx.state.cluster.SessionGrace, tx.state.cluster.Lease, "ephemeral znodes")
	}
	return nil
}

// applyZnodeOp returns the znode that the operation wrote, if any. It changes nothing if it returns a
// nonzero code. The order of the checks determines the code, and is the same as in ZooKeeper.
func (tx *Txn) applyZnodeOp(op *znode.Op, acls *aclCache) (*Znode, znode.Code) {
	switch {
	case len(op.Data) > znode.MaxDataBytes:
		return nil, znode.BadArguments
	case op.Type == znode.Create:
		return tx.createZnode(op, acls)
	case op.Type == znode.Delete:
		return nil, tx.deleteZnode(op, acls)
	case !znode.ValidPath(op.Path):
		return nil, znode.BadArguments
	case op.Type == znode.SetData:
		return tx.setZnodeData(op, acls)
	case op.Type == znode.SetACL:
		return tx.setZnodeACL(op, acls)
	case op.Type == znode.Check:
		z, code := tx.accessZnode(op.Path, znode.PermRead, acls)
		if code == 0 && !expectsVersion(op, z.Version) {
			code = znode.BadVersion
		}
		return nil, code
	}
	return nil, znode.BadArguments
}

func expectsVersion(op *znode.Op, version int32) bool {
	return op.Version == znode.AnyVersion || op.Version == version
}

// AccessZnode looks up a znode and checks its ACL. It returns znode.NoNode if the znode does not
// exist. It returns znode.NoAuth unless the ACL grants one of the given permissions to the caller.
func (s *State) AccessZnode(path string, permissions znode.Permissions, caller *znode.Caller) (*Znode, znode.Code) {
	z, ok := s.Znode(path)
	switch {
	case !ok:
		return nil, znode.NoNode
	case !z.access.Allows(permissions, caller):
		return nil, znode.NoAuth
	}
	return z, 0
}

// accessZnode is like AccessZnode, for the caller of a command.
func (tx *Txn) accessZnode(path string, permissions znode.Permissions, acls *aclCache) (*Znode, znode.Code) {
	z, ok := tx.state.Znode(path)
	switch {
	case !ok:
		return nil, znode.NoNode
	case !acls.allows(z.access, permissions):
		return nil, znode.NoAuth
	}
	return z, 0
}

// parentPath is like znode.Parent, but also accepts a path that only becomes valid once its sequence
// suffix is appended. It returns false if no suffix can make the path valid.
func parentPath(path string) (string, bool) {
	i := strings.LastIndexByte(path, '/')
	if i < 0 || strings.Contains(path, "\x00") {
		return "", false
	}
	return path[:max(i, 1)], true // the root keeps its slash
}

func (tx *Txn) createZnode(op *znode.Op, acls *aclCache) (*Znode, znode.Code) {
	above, ok := parentPath(op.Path)
	if !ok || !validMode(op.Mode, op.TTL) {
		return nil, znode.BadArguments
	}

	acl, ok := acls.resolve(op.ACL)
	if !ok {
		return nil, znode.InvalidACL
	}

	parent, code := tx.accessZnode(above, znode.PermCreate, acls)
	if code != 0 {
		return nil, code
	}

	zxid := tx.state.Zxid()
	now := tx.state.cluster.Wall
	z := &Znode{
		Path: op.Path, ACL: acl.list, Czxid: zxid, Mzxid: zxid, Pzxid: zxid, CreateTime: now, UpdateTime: now,
		Container: op.Mode == znode.ModeContainer, TTL: catalog.Millis(op.TTL), access: acl.access,
	}

	z.setData(op.Data, op.NullData)
	if isSequential(op.Mode) {
		z.Path += string(fmt.Appendf(make([]byte, 0, 16), "%010d", parent.Sequence))
	}
	if op.Mode.Ephemeral() {
		z.Owner = tx.client.ID
	}
	if code := tx.checkNewZnode(z, parent); code != 0 {
		return nil, code
	}
	if z.Owner != 0 {
		recordGrant(&tx.state.cluster.SessionGrace, tx.client.TTL)
	}

	tx.putZnode(nil, z)
	tx.notify(znode.Created, z)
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

	p.Children += n
	p.Sequence += max(n, 0) // only creations count
	p.Pzxid = tx.state.Zxid()
	p.EmptyTime = 0
	if p.Container && p.Children == 0 {
		p.EmptyTime = max(tx.state.cluster.Wall, 1)
	}
	if p != parent {
		tx.putZnode(parent, p)
	} else {
		tx.state.hash -= *rowhash.Of(p)
		*rowhash.Of(p) = tx.hash.row(p)
		tx.state.hash += *rowhash.Of(p)
		tx.addWork(znodeOpWork)
	}

	tx.parent = p
	tx.notify(znode.ChildrenChanged, p)
}

func (tx *Txn) checkNewZnode(z, parent *Znode) znode.Code {
	_, exists := tx.state.Znode(z.Path)
	switch {
	case !znode.ValidPath(z.Path):
		return znode.BadArguments
	case exists:
		return znode.NodeExists
	case parent.Owner != 0:
		return znode.NoChildrenForEphemerals
	case !tx.state.znodeFits(z, sizeOf(z)):
		return znode.QuotaExceeded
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
	if ok {
		return true
	}

	// The znode quota shrinks as other rows grow, which looks like use of the reserve. An account that
	// holds little is therefore only limited by the largest size of the whole state.
	quota := s.Quota()
	reserve := reserveFor(quota)
	quotaCanShrink := quota > 0 && s.cluster.Limits.ZnodeBytes == 0
	holdsLittle := held+bytes <= reserve/smallHolderFraction
	largestState := quota + quota/minTenantFraction + 3*reserve
	return quotaCanShrink && holdsLittle && s.usage.Data+bytes <= largestState
}

func (tx *Txn) deleteZnode(op *znode.Op, acls *aclCache) znode.Code {
	above, ok := parentPath(op.Path)
	if !ok || znode.IsSystem(op.Path) {
		return znode.BadArguments
	}

	parent, code := tx.accessZnode(above, znode.PermDelete, acls)
	if code != 0 {
		return code
	}

	z, ok := tx.state.Znode(op.Path)
	switch {
	case !ok:
		return znode.NoNode
	case !expectsVersion(op, z.Version):
		return znode.BadVersion
	case z.Children > 0:
		return znode.NotEmpty
	}

	tx.unlinkZnode(z, parent)
	return 0
}

// removeZnode deletes a znode that exists and has no children, and updates its parent.
func (tx *Txn) removeZnode(path string) {
	z, _ := tx.state.Znode(path)
	above, _ := znode.Parent(path)
	parent, _ := tx.state.Znode(above)

	tx.state.cluster.Import.Digest -= tx.revocableDigest(path) + tx.revocableDigest(above)
	tx.unlinkZnode(z, parent)
	tx.state.cluster.Import.Digest += tx.revocableDigest(above)
}

// unlinkZnode is like removeZnode, for a caller that has already looked up both rows.
func (tx *Txn) unlinkZnode(z, parent *Znode) {
	tx.putZnode(z, nil)
	tx.notify(znode.Deleted, z)
	tx.countChild(parent, -1)
}

func (tx *Txn) setZnodeData(op *znode.Op, acls *aclCache) (*Znode, znode.Code) {
	old, code := tx.accessZnode(op.Path, znode.PermWrite, acls)
	if code != 0 {
		return nil, code
	}

	z := *old
	z.setData(op.Data, op.NullData)
	z.Version++
	z.Mzxid = tx.state.Zxid()
	z.UpdateTime = tx.state.cluster.Wall
	if code := tx.updateZnode(old, &z, expectsVersion(op, old.Version)); code != 0 {
		return nil, code
	}
	tx.notify(znode.DataChanged, &z)
	return &z, 0
}

func (tx *Txn) setZnodeACL(op *znode.Op, acls *aclCache) (*Znode, znode.Code) {
	acl, ok := acls.resolve(op.ACL)
	if !ok {
		return nil, znode.InvalidACL
	}

	old, code := tx.accessZnode(op.Path, znode.PermAdmin, acls)
	if code != 0 {
		return nil, code
	}

	z := *old
	z.ACL = acl.list
	z.access = acl.access
	z.ACLVersion = old.ACLVersion + 1
	code = tx.updateZnode(old, &z, expectsVersion(op, old.ACLVersion))
	return &z, code
}

// updateZnode replaces a row if the operation's version matched and the new row fits in the quota.
func (tx *Txn) updateZnode(old, z *Znode, versionMatches bool) znode.Code {
	if !versionMatches {
		return znode.BadVersion
	}
	if !tx.state.znodeFits(z, sizeOf(z)-sizeOf(old)) {
		return znode.QuotaExceeded
	}
	tx.putZnode(old, z)
	return 0
}
