package zkdata

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/stavedb/stave/catalog/znode"
)

// Values of Txn.Type.
const (
	TxnCreate          int32 = 1
	TxnDelete          int32 = 2
	TxnSetData         int32 = 5
	TxnSetACL          int32 = 7
	TxnCheck           int32 = 13
	TxnMulti           int32 = 14
	TxnCreate2         int32 = 15
	TxnReconfig        int32 = 16
	TxnCreateContainer int32 = 19
	TxnDeleteContainer int32 = 20
	TxnCreateTTL       int32 = 21
	TxnCreateSession   int32 = -10
	TxnCloseSession    int32 = -11
	TxnError           int32 = -1
)

const (
	digestVersion = 2  // the algorithm of Node.Digest
	digestBytes   = 12 // the version and the value
)

// Txn is a ZooKeeper transaction. It holds the results of a request, such as final names and versions.
type Txn struct {
	Session int64
	Zxid    znode.Zxid
	Time    int64 // Unix time in milliseconds
	Type    int32
	// Path and Data are set if the transaction is a single operation that has them.
	Path string
	Data []byte
	// Digest is the digest that the leader expected the tree to have after the transaction. HasDigest
	// is false if there is none, as in TxnError, or if it uses an unknown algorithm.
	//
	// The leader's prediction can be wrong, and then stays wrong until no write is in flight. That happens
	// if the root's data and its children change concurrently, or if a container is requested with the
	// opcode of a plain create. Only a mismatch that persists shows that the trees differ.
	Digest    uint64
	HasDigest bool

	timeoutMs int32 // of a new session
	changes   []change
}

// change is the effect of a transaction on one znode.
type change struct {
	kind    int32 // TxnCreate, TxnDelete, TxnSetData or TxnSetACL
	path    string
	data    []byte
	acl     []znode.ACL
	owner   int64
	version int32 // the new data or ACL version; for TxnCreate, the parent's new Sequence
}

// DecodeTxn decodes a header, a body and an optional digest, as found in a log record or in a packet
// from the leader. The result does not refer to b.
func DecodeTxn(b []byte) (*Txn, error) {
	r := bytes.NewReader(b)
	d := newDecoder(r)
	x := &Txn{Session: d.ReadInt64()}
	d.ReadInt32() // the client's request number
	x.Zxid = d.readZxid()
	x.Time = d.ReadInt64()
	x.Type = d.ReadInt32()
	switch x.Type {
	case TxnCreateSession:
		x.timeoutMs = d.ReadInt32()
	case TxnCloseSession:
		// The list of paths is optional. A list cannot be mistaken for a digest, because two paths do not
		// fit into its size.
		rest := b[d.Offset():]
		onlyDigest := len(rest) == digestBytes && binary.BigEndian.Uint32(rest) >= 2
		if len(rest) > 0 && !onlyDigest {
			d.ReadEach(func() { x.changes = append(x.changes, change{kind: TxnDelete, path: d.readPath()}) })
		}
	case TxnMulti:
		x.decodeMulti(d)
	default:
		x.decodeOperation(d, x.Type)
		if len(x.changes) == 1 {
			x.Path = x.changes[0].path
			x.Data = x.changes[0].data
		}
	}

	if r.Len() > 0 {
		version := d.ReadInt32()
		digest := d.ReadInt64()
		if version == digestVersion {
			x.Digest = uint64(digest)
			x.HasDigest = true
		}
	}
	if r.Len() > 0 {
		d.Failf("%d unexpected bytes", r.Len())
	}
	if d.Err() != nil {
		return nil, fmt.Errorf("decode transaction %#x of type %d: %w", uint64(x.Zxid), x.Type, d.Err())
	}
	return x, nil
}

// decodeMulti decodes the parts of a multi, which changes nothing if one of them has failed.
func (x *Txn) decodeMulti(d *decoder) {
	failed := false
	d.ReadEach(func() {
		kind := d.ReadInt32()
		body := d.ReadBuffer()
		if kind == TxnError {
			failed = true
		}
		if failed {
			return // the type of a part no longer has to match its bytes
		}

		part := newDecoder(bytes.NewReader(body))
		x.decodeOperation(part, kind)
		if err := part.Err(); err != nil {
			d.Failf("operation of type %d: %v", kind, err)
		}
	})

	if failed {
		x.changes = nil
	}
}

func (x *Txn) decodeOperation(d *decoder, kind int32) {
	var c change
	switch kind {
	case TxnCreate, TxnCreate2, TxnCreateContainer, TxnCreateTTL:
		c.kind = TxnCreate
		c.path = d.readPath()
		c.data = d.ReadBuffer()
		c.acl = d.ReadACL()
		if kind == TxnCreate || kind == TxnCreate2 {
			if ephemeral := d.ReadBool(); ephemeral {
				c.owner = x.Session
			}
		}
		c.version = d.ReadInt32()
		switch kind {
		case TxnCreateContainer:
			c.owner = containerOwner
		case TxnCreateTTL:
			c.owner = znode.StoredOwner(0, false, d.ReadInt64())
		}
	case TxnDelete, TxnDeleteContainer:
		c.kind = TxnDelete
		c.path = d.readPath()
	case TxnSetData, TxnReconfig:
		c.kind = TxnSetData
		c.path = d.readPath()
		c.data = d.ReadBuffer()
		c.version = d.ReadInt32()
	case TxnSetACL:
		c.kind = TxnSetACL
		c.path = d.readPath()
		c.acl = d.ReadACL()
		c.version = d.ReadInt32()
	case TxnCheck:
		d.ReadString() // the path
		d.ReadInt32()  // the version
		return
	case TxnError:
		d.ReadInt32() // the error code
		return
	default:
		d.Failf("unknown type %d", kind)
	}
	x.changes = append(x.changes, c)
}

// Apply applies a transaction, at a cost that depends only on the number of znodes that it changes.
//
// The caller must apply every transaction after the snapshot's starting zxid, in order. The snapshot
// may be fuzzy. The tree converges because transactions hold absolute values: a creation resets the
// znode, whose later changes all follow; a parent's Sequence and Pzxid never decrease; and a znode or
// parent can only be missing because a later transaction deletes it.
func (t *Tree) Apply(x *Txn) {
	for _, c := range x.changes {
		t.applyChange(x, c)
	}

	switch x.Type {
	case TxnCreateSession:
		t.PutSession(x.Session, x.timeoutMs)
	case TxnCloseSession:
		for path := range t.owned[x.Session] {
			t.applyChange(x, change{kind: TxnDelete, path: path})
		}
		delete(t.sessions, x.Session)
		if t.OnSession != nil {
			t.OnSession(x.Session)
		}
	}
	t.Zxid = max(t.Zxid, x.Zxid)
}

func (t *Tree) applyChange(x *Txn, c change) {
	parent, hasParent := znode.Parent(c.path)
	switch {
	case c.kind == TxnSetData:
		t.update(c.path, func(n *Node) {
			n.Data = c.data
			n.Version = c.version
			n.Mzxid = x.Zxid
			n.UpdateTime = x.Time
		})
	case c.kind == TxnSetACL:
		t.update(c.path, func(n *Node) {
			n.ACL = t.intern(c.acl)
			n.ACLVersion = c.version
		})
	case c.kind == TxnDelete && hasParent:
		t.update(parent, func(n *Node) { n.Pzxid = max(n.Pzxid, x.Zxid) })
		if t.nodes[c.path] != nil {
			t.Put(c.path, nil)
		}
	case c.kind == TxnCreate && hasParent && t.nodes[parent] != nil:
		t.update(parent, func(n *Node) {
			// ZooKeeper also leaves both fields unchanged once the counter has overflowed.
			if c.version > n.Sequence {
				n.Sequence = c.version
				n.Pzxid = max(n.Pzxid, x.Zxid)
			}
		})
		t.Put(c.path, &Node{
			Data: c.data, ACL: t.intern(c.acl), Owner: c.owner,
			Czxid: x.Zxid, Mzxid: x.Zxid, Pzxid: x.Zxid, CreateTime: x.Time, UpdateTime: x.Time,
		})
	}
}

// update replaces the node at path, if there is one, with an edited copy.
func (t *Tree) update(path string, edit func(*Node)) {
	if old := t.nodes[path]; old != nil {
		n := *old
		edit(&n)
		t.Put(path, &n)
	}
}
