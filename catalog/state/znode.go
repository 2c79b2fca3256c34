package state

import (
	"encoding/binary"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/catalog/znode"
)

// Zxid returns the zxid of the state's revision.
func (s *State) Zxid() znode.Zxid { return s.ZxidAt(s.revision) }

// ZxidAt returns the zxid of a revision.
func (s *State) ZxidAt(rev catalog.Revision) znode.Zxid {
	return znode.Zxid(rev) + s.cluster.ZxidOffset
}

// Znode is a node of the znode tree.
type Znode struct {
	Path string
	// Data is the znode's content. NullData is true if the content is null rather than empty.
	Data     []byte
	NullData bool
	// Container is true for a container znode, which expires after its last child has been deleted.
	Container bool
	// ACL is the access control list. A nil ACL gives all permissions to everyone.
	ACL []znode.ACL
	// Czxid is the zxid at which the znode was created.
	Czxid znode.Zxid
	// Mzxid is the zxid of the last data change.
	Mzxid znode.Zxid
	// Pzxid is the zxid at which a child was last created or deleted.
	Pzxid znode.Zxid
	// CreateTime is when the znode was created.
	CreateTime catalog.Millis
	// UpdateTime is when its data last changed.
	UpdateTime catalog.Millis
	// EmptyTime is when a container's last child was deleted. It is 0 if the container has children
	// or never had any.
	EmptyTime catalog.Millis
	// Version counts changes to the data.
	Version int32
	// ACLVersion counts changes to the ACL.
	ACLVersion int32
	// Sequence counts the children that were ever created. It is the suffix of the next sequential child.
	Sequence int32
	Children int32
	// Owner is the session that owns an ephemeral znode. It is 0 for all other znodes.
	Owner catalog.ClientID
	// TTL, if not 0, makes the znode expire at UpdateTime + TTL, provided that it has no children.
	TTL catalog.Millis
	// dataHash caches the hash of Data, so that adding a child does not read the parent's data.
	dataHash uint64
	access   *znode.Access // derived from ACL
	key      string        // the znodeKey of Path, or empty until the znode is stored
	hashed
}

// Stat returns the metadata of the znode.
func (z *Znode) Stat() znode.Stat {
	deletions := z.Sequence - z.Children
	return znode.Stat{
		Czxid: z.Czxid, Mzxid: z.Mzxid, Pzxid: z.Pzxid, CreateTime: int64(z.CreateTime), UpdateTime: int64(z.UpdateTime),
		Version: z.Version, ChildVersion: z.Sequence + deletions, ACLVersion: z.ACLVersion,
		DataLength: int32(len(z.Data)), Children: z.Children, Owner: uint64(z.Owner),
	}
}

// Name returns the last element of the path.
func (z *Znode) Name() string { return z.Path[strings.LastIndexByte(z.Path, '/')+1:] }

// Access returns the znode's ACL in the form that is used to check permissions.
func (z *Znode) Access() *znode.Access { return z.access }

func (z *Znode) emptyContainer() bool { return z.Container && z.Children == 0 && z.EmptyTime > 0 }

func (z *Znode) setData(data []byte, null bool) {
	z.Data = data
	z.NullData = null && len(data) == 0
	z.dataHash = xxhash.Sum64(data)
}

// systemZnodes returns the znodes that every tree has, parents first. Clients cannot delete them.
func systemZnodes() []Znode {
	return []Znode{
		{Path: "/", Children: 1},
		{Path: "/zookeeper", Children: 2},
		{Path: "/zookeeper/config", ACL: []znode.ACL{{Permissions: znode.PermRead, Identity: znode.Anyone}}, ACLVersion: -1},
		{Path: "/zookeeper/quota"},
	}
}

// createSystemZnodes creates the system znodes if the tree is empty. A cluster that does not use znodes
// therefore has none.
func (tx *Txn) createSystemZnodes() {
	if tree.Len(&tx.state.znodes.byDepth) > 0 {
		return
	}
	for _, z := range systemZnodes() {
		tx.loadZnode(&z)
	}
}

// znodeTree holds the znodes and the indexes that are derived from them.
type znodeTree struct {
	// byDepth holds all znodes, keyed by znodeKey. In this order, siblings are adjacent and come
	// after their parent.
	byDepth tree.Map[string, *Znode]
	// sessions maps each ZooKeeper session to the size of its ephemeral znodes. It includes sessions
	// that own none.
	sessions tree.Map[catalog.ClientID, int64]
	// orphans is like sessions, for closed sessions whose znodes have not all been deleted yet.
	orphans tree.Map[catalog.ClientID, int64]
	// ephemerals is keyed by owner and path.
	ephemerals tree.Map[string, struct{}]
	// containers lists empty containers, ordered by the time at which they became empty.
	containers tree.Map[string, struct{}]
	// timed lists TTL znodes that have no children, ordered by expiration time.
	timed tree.Map[string, struct{}]
}

const depthBytes = 2

// znodeKey returns a key that orders znodes by depth and then by path.
func znodeKey(path string) string {
	if path == "/" {
		return "\x00\x00/"
	}
	return depthKey(strings.Count(path, "/"), path)
}

func depthKey(depth int, path string) string {
	return string(append(binary.BigEndian.AppendUint16(make([]byte, 0, 128), uint16(depth)), path...))
}

const numberBytes = 8

// numberedKey returns a key that orders paths by a number and then by path.
func numberedKey(n uint64, path string) string {
	return string(append(binary.BigEndian.AppendUint64(make([]byte, 0, 128), n), path...))
}

// index returns the secondary index that z belongs in, and z's key in that index. It returns nil if
// z belongs in no secondary index.
func (t *znodeTree) index(z *Znode) (*tree.Map[string, struct{}], string) {
	switch {
	case z == nil || z.Children > 0:
		return nil, ""
	case z.Owner != 0:
		return &t.ephemerals, numberedKey(uint64(z.Owner), z.Path)
	case z.TTL > 0:
		return &t.timed, numberedKey(uint64(z.UpdateTime+z.TTL), z.Path)
	case z.emptyContainer():
		return &t.containers, numberedKey(uint64(z.EmptyTime), z.Path)
	}
	return nil, ""
}

// putZnode replaces the old row with z, and updates the hash, the usage and the indexes. Either row may
// be nil. It does not update the parent.
func (tx *Txn) putZnode(old, z *Znode) {
	t := &tx.state.znodes
	gen := tx.state.gen
	if index, key := t.index(old); index != nil {
		tree.Delete(index, gen, key)
	}
	if index, key := t.index(z); index != nil {
		tree.Set(index, gen, key, struct{}{})
	}
	if z == nil {
		tree.Delete(&t.byDepth, gen, old.key)
	} else {
		if z.key == "" {
			z.key = znodeKey(z.Path)
			z.Path = z.key[depthBytes:] // the row and its key share memory
		}
		tree.Set(&t.byDepth, gen, z.key, z)
	}

	t.countEphemeral(gen, old, -1)
	t.countEphemeral(gen, z, 1)
	account(tx, old, z)
	if old != nil && z != nil { // what the two rows share is neither copied nor released
		var shared int64
		if z.Version == old.Version && len(z.Data) == len(old.Data) {
			shared += int64(len(z.Data))
		}
		if z.ACLVersion == old.ACLVersion {
			shared += min(z.aclSize(), old.aclSize())
		}
		tx.replaced -= shared
		tx.work -= 2 * shared
	}
}

func (t *znodeTree) countEphemeral(gen uint64, z *Znode, sign int64) {
	if z == nil || z.Owner == 0 {
		return
	}
	if n, ok := tree.Get(&t.sessions, z.Owner); ok {
		tree.Set(&t.sessions, gen, z.Owner, n+sign*sizeOf(z))
	} else {
		addTo(&t.orphans, gen, z.Owner, sign*sizeOf(z))
	}
}

// Znode returns a znode by path. Until the tree is first used, it has no znodes, not even a root.
func (s *State) Znode(path string) (*Znode, bool) { return tree.Get(&s.znodes.byDepth, znodeKey(path)) }

// Znodes returns an iterator over all znodes, ordered by depth and then by path.
func (s *State) Znodes() iter.Seq[*Znode] { return tree.Values(&s.znodes.byDepth) }

// ZnodeChildren returns an iterator over the children of a znode in name order. It starts at the
// given name, or at the next higher name.
func (s *State) ZnodeChildren(path, from string) iter.Seq[*Znode] {
	return s.znodesBelow(path, 1, from)
}

// znodesBelow returns an iterator over the descendants of path that are exactly the given number of
// levels below it.
func (s *State) znodesBelow(path string, levels int, from string) iter.Seq[*Znode] {
	path = strings.TrimSuffix(path, "/")
	prefix := depthKey(strings.Count(path, "/")+levels, path+"/")
	return func(yield func(*Znode) bool) {
		tree.Ascend(&s.znodes.byDepth, prefix+from, func(key string, z *Znode) bool {
			return strings.HasPrefix(key, prefix) && yield(z)
		})
	}
}

// ZnodeSubtree returns an iterator over the descendants of a znode, ordered by depth and then by
// path. To resume an iteration, pass the path of a descendant as the from argument. The iterator
// then skips the znodes that sort before that descendant. If the from argument is empty, no znode
// is skipped.
func (s *State) ZnodeSubtree(path, from string) iter.Seq[*Znode] {
	return func(yield func(*Znode) bool) {
		start := strings.TrimPrefix(from, strings.TrimSuffix(path, "/")+"/")
		more := true
		for level := 1 + strings.Count(start, "/"); more; level++ {
			more = start != "" // the skipped znodes on this level may have children
			for z := range s.znodesBelow(path, level, start) {
				more = true
				if !yield(z) {
					return
				}
			}
			start = ""
		}
	}
}

// ZnodeDescendants returns the number of znodes below z, at any depth.
func (s *State) ZnodeDescendants(z *Znode) (total int) {
	if z.Path == "/" {
		return tree.Len(&s.znodes.byDepth) - 1
	}

	count := int(z.Children)
	for level := 1; count > 0; level++ {
		total += count
		count = 0
		for below := range s.znodesBelow(z.Path, level, "") {
			count += int(below.Children)
		}
	}
	return total
}

// Ephemerals returns an iterator over the paths of a session's ephemeral znodes, in sorted order.
// It only includes paths that have the given prefix.
func (s *State) Ephemerals(session catalog.ClientID, prefix string) iter.Seq[string] {
	prefix = numberedKey(uint64(session), prefix)
	return func(yield func(string) bool) {
		tree.Ascend(&s.znodes.ephemerals, prefix, func(key string, _ struct{}) bool {
			return strings.HasPrefix(key, prefix) && yield(key[numberBytes:])
		})
	}
}

func (tx *Txn) notify(t znode.EventType, z *Znode) {
	if n := len(tx.znodeEvents); n == cap(tx.znodeEvents) { // append would copy a long list five times
		tx.znodeEvents = slices.Grow(tx.znodeEvents, max(2, n))
	}
	tx.znodeEvents = append(tx.znodeEvents, znode.Event{Type: t, Path: z.Path, Access: z.access, Zxid: tx.state.Zxid()})
}

// znodes checks the znode tree and its indexes.
func (c *checker) znodes() {
	t := &c.state.znodes
	indexed := 0
	children := map[string]int32{}
	owned := map[catalog.ClientID]int64{}
	for key, z := range tree.All(&t.byDepth) {
		scan(c, z.Path, z)
		checkIndexKey(c, catalog.ObjectZnode, key, znodeKey(z.Path))
		if index, key := t.index(z); index != nil {
			indexed++
			if !tree.Has(index, key) {
				c.failf("I10: znode %s is missing from its index", z.Path)
			}
		}
		if !znode.ValidPath(z.Path) || z.dataHash != xxhash.Sum64(z.Data) {
			c.failf("I19: znode %q has an invalid path or a wrong data hash", z.Path)
		}

		if parent, ok := znode.Parent(z.Path); ok {
			children[parent]++
		}
		if z.Owner != 0 {
			owned[z.Owner] += sizeOf(z)
			if z.Children > 0 {
				c.failf("I19: ephemeral znode %s has children", z.Path)
			}
		}
	}

	for z := range tree.Values(&t.byDepth) {
		c.advance(1)
		if z.Children != children[z.Path] {
			c.failf("I10: znode %s has a count of %d children, but a scan found %d", z.Path, z.Children, children[z.Path])
		}
		delete(children, z.Path)
	}

	if im := c.state.cluster.Import; im.Active() && im.Digest != c.state.scanDigest() {
		c.failf("I11: the digest of the import is %#x, but a scan computed %#x", im.Digest, c.state.scanDigest())
	}
	if len(children) > 0 {
		c.failf("I19: %d parent znodes are missing, although their children exist", len(children))
	}
	if n := tree.Len(&t.ephemerals) + tree.Len(&t.containers) + tree.Len(&t.timed); n != indexed {
		c.failf("I10: the znode indexes have %d entries, but a scan found %d", n, indexed)
	}

	for id, n := range tree.All(&t.sessions) {
		if session, ok := tree.Get(&c.state.clients, id); !ok || !session.ZooKeeper() || n != owned[id] {
			c.failf("I19: session %d is not a ZooKeeper session, or does not own %d bytes of znodes", id, n)
		}
		delete(owned, id)
	}

	if !maps.Equal(owned, maps.Collect(tree.All(&t.orphans))) {
		c.failf("I10: %d closed sessions are indexed as owning znodes, but a scan found %v", tree.Len(&t.orphans), owned)
	}
}
