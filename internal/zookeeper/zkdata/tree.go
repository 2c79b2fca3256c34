// Package zkdata reads and writes the snapshots and transactions of Apache ZooKeeper 3.6 and later,
// and replays them in a private tree.
//
// ZooKeeper takes snapshots while it applies transactions. Such a fuzzy snapshot contains every
// change up to its starting zxid and an arbitrary part of the later ones. A tree is consistent only
// after the transactions that ran during the snapshot have been applied again.
package zkdata

import (
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

// Encodings of Node.Owner.
const (
	containerOwner int64 = math.MinInt64
	ttlOwner       int64 = -1 << 56 // the TTL is in the bits of znode.MaxTTL
)

const configPath = "/zookeeper/config"

var (
	openACL = []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
	// missingACL stands for an ACL that was first used after a fuzzy snapshot had written its table of
	// ACLs. It grants nothing, and replay replaces it.
	missingACL = []znode.ACL{{Identity: znode.Identity{Scheme: "missing from the snapshot"}}}
)

// Node is a znode as ZooKeeper stores it. It is immutable once it is in a Tree: a change replaces the
// pointer.
type Node struct {
	Data                   []byte      // nil means null
	ACL                    []znode.ACL // shared between nodes
	Czxid, Mzxid, Pzxid    znode.Zxid
	CreateTime, UpdateTime int64 // Unix time in milliseconds
	Version, ACLVersion    int32
	// Sequence is the number of children ever created. Clients see a cversion of twice this number
	// minus the current number of children.
	Sequence int32
	// Owner encodes the session or the mode. See Tree.Mode and znode.StoredOwner.
	Owner int64
}

// Digest returns the node's term of ZooKeeper's digest, which does not cover the ACL. It is zero for
// paths below /zookeeper.
func (n *Node) Digest(path string) uint64 {
	return znode.Digest(path, n.Data, znode.Stat{
		Czxid: n.Czxid, Mzxid: n.Mzxid, Pzxid: n.Pzxid, CreateTime: n.CreateTime, UpdateTime: n.UpdateTime,
		Version: n.Version, ChildVersion: n.Sequence, ACLVersion: n.ACLVersion, Owner: uint64(n.Owner),
	})
}

// storedPath returns the form of a path in snapshots and digests, where the root's path is empty.
func storedPath(path string) string {
	if path == "/" {
		return ""
	}
	return path
}

// Tree holds the znodes and sessions of a ZooKeeper server. It is not safe for concurrent use.
type Tree struct {
	// Zxid is the zxid of the last applied transaction.
	Zxid znode.Zxid
	// OnZnode and OnSession are optional. They are called after each creation, change or deletion,
	// including the change of a parent, and must not modify the tree.
	OnZnode   func(path string)
	OnSession func(id int64)

	nodes    map[string]*Node
	sessions map[int64]int32
	owned    map[int64]map[string]struct{} // paths by nonzero Node.Owner
	acls     map[string][]znode.ACL        // by encoding
	// digest and asciiDigest are sums over all nodes. See MatchesDigest.
	digest, asciiDigest uint64
}

// maxInternedACLs limits the memory that unused ACLs occupy in a long-lived tree.
const maxInternedACLs = 1 << 16

func emptyTree() *Tree {
	return &Tree{
		nodes: map[string]*Node{}, sessions: map[int64]int32{},
		owned: map[int64]map[string]struct{}{}, acls: map[string][]znode.ACL{},
	}
}

// NewTree returns the tree of a new ZooKeeper server. The root's path is "/".
func NewTree() *Tree {
	t := emptyTree()
	for _, path := range []string{"/", "/zookeeper", "/zookeeper/quota"} {
		t.Put(path, &Node{Data: []byte{}, ACL: openACL})
	}
	readOnly := []znode.ACL{{Permissions: znode.PermRead, Identity: znode.Anyone}}
	t.Put(configPath, &Node{Data: []byte{}, ACL: readOnly, ACLVersion: -1})
	return t
}

// Node returns the node at path, or nil.
func (t *Tree) Node(path string) *Node { return t.nodes[path] }

// Nodes returns all nodes in no particular order.
func (t *Tree) Nodes() iter.Seq2[string, *Node] { return maps.All(t.nodes) }

// Len returns the number of nodes, including the root and ZooKeeper's own.
func (t *Tree) Len() int { return len(t.nodes) }

// Put adds or replaces the node at path, or removes it if n is nil. It does not update the parent.
func (t *Tree) Put(path string, n *Node) {
	var oldOwner, newOwner int64
	if old := t.nodes[path]; old != nil {
		utf, ascii := digests(path, old)
		t.digest -= utf
		t.asciiDigest -= ascii
		oldOwner = old.Owner
	}
	if n != nil {
		utf, ascii := digests(path, n)
		t.digest += utf
		t.asciiDigest += ascii
		newOwner = n.Owner
		t.nodes[path] = n
	} else {
		delete(t.nodes, path)
	}
	if oldOwner != newOwner {
		delete(t.owned[oldOwner], path)
		if len(t.owned[oldOwner]) == 0 {
			delete(t.owned, oldOwner)
		}
		if newOwner != 0 && newOwner != containerOwner {
			if t.owned[newOwner] == nil {
				t.owned[newOwner] = map[string]struct{}{}
			}
			t.owned[newOwner][path] = struct{}{}
		}
	}
	if t.OnZnode != nil {
		t.OnZnode(path)
	}
}

func digests(path string, n *Node) (utf, ascii uint64) {
	utf = n.Digest(path)
	replaced := strings.Map(func(r rune) rune {
		if r >= utf8.RuneSelf {
			return '?'
		}
		return r
	}, path)
	if replaced == path {
		return utf, utf
	}
	return utf, n.Digest(replaced)
}

// PutSession adds or replaces a session.
func (t *Tree) PutSession(id int64, timeoutMs int32) {
	t.sessions[id] = timeoutMs
	if t.OnSession != nil {
		t.OnSession(id)
	}
}

// Sessions returns the ID and the timeout in milliseconds of each session, in no particular order.
func (t *Tree) Sessions() iter.Seq2[int64, int32] { return maps.All(t.sessions) }

// Session returns the timeout of a session in milliseconds, and whether the session exists.
func (t *Tree) Session(id int64) (int32, bool) {
	timeout, ok := t.sessions[id]
	return timeout, ok
}

// Mode decodes n.Owner. At most one result is nonzero. The session IDs of server 255 can look like
// TTLs, so an existing session takes precedence.
func (t *Tree) Mode(n *Node) (session int64, container bool, ttlMs int64) {
	if n.Owner == containerOwner {
		return 0, true, 0
	}
	if _, known := t.sessions[n.Owner]; !known && n.Owner&^znode.MaxTTL == ttlOwner {
		return 0, false, n.Owner & znode.MaxTTL
	}
	return n.Owner, false, 0
}

// Digest returns, in constant time, the digest of a ZooKeeper server that has this tree and uses
// UTF-8. Use MatchesDigest to compare it with a digest from a server.
func (t *Tree) Digest() uint64 { return t.digest }

// MatchesDigest reports whether a server with this tree can have the given digest. ZooKeeper hashes
// paths in its JVM's default character set. Before Java 18, that is ASCII unless a locale is set, and
// every other character is then hashed as a question mark. Both UTF-8 and ASCII are accepted.
func (t *Tree) MatchesDigest(digest uint64) bool {
	return digest == t.digest || digest == t.asciiDigest
}

// Check verifies that every parent exists, that no ephemeral node has children and that every ACL is
// known. A fuzzy tree can fail the check.
func (t *Tree) Check() error {
	for path, n := range t.nodes {
		if slices.Equal(n.ACL, missingACL) {
			return fmt.Errorf("the ACL of znode %q is missing from the snapshot", path)
		}
		if path == "/" {
			continue
		}

		parentPath, _ := znode.Parent(path)
		parent := t.nodes[parentPath]
		if parent == nil {
			return fmt.Errorf("znode %q has no parent", path)
		}
		if session, _, _ := t.Mode(parent); session != 0 {
			return fmt.Errorf("znode %q has an ephemeral parent", path)
		}
	}
	return nil
}

// intern returns an equal ACL that other nodes may share.
func (t *Tree) intern(acl []znode.ACL) []znode.ACL {
	key := make(jute.Record, 0, 64).ACL(acl)
	if shared, ok := t.acls[string(key)]; ok {
		return shared
	}
	if len(t.acls) == maxInternedACLs {
		clear(t.acls)
	}
	t.acls[string(key)] = acl
	return acl
}

// Password returns the password that ZooKeeper issues for a session. It is derived from the ID alone,
// so it is not a secret: it is the first 16 bytes from the generator that java.util.Random specifies.
func Password(session int64) []byte {
	const salt, multiplier, increment = 0xB3415C00, 0x5DEECE66D, 11
	state := uint64(session) ^ salt ^ multiplier
	var password []byte
	for range 4 {
		state = state*multiplier + increment // bits above the 48th never affect the output
		password = binary.LittleEndian.AppendUint32(password, uint32(state>>16))
	}
	return password
}
