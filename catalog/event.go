//nolint:revive // the Object methods are documented on the interface
package catalog

import (
	"github.com/stavedb/stave/catalog/internal/rowhash"
	"github.com/stavedb/stave/catalog/znode"
)

// ObjectKind identifies the type of a row.
type ObjectKind uint8

// Row kinds. The values are part of the snapshot format.
const (
	ObjectCluster ObjectKind = 1 + iota
	ObjectDatabase
	ObjectTable
	ObjectPartition
	ObjectServer
	ObjectMember
	ObjectKeyValue
	ObjectCounter
	ObjectDropped
	ObjectRebalance
	ObjectImport
	ObjectClient
	ObjectRemoteStorage
	ObjectPrincipal
	ObjectPast
	ObjectZnode
)

// String returns the name used in JSON.
func (k ObjectKind) String() string {
	if int(k) < len(objectNames) {
		return objectNames[k]
	}
	return "object"
}

var objectNames = [...]string{
	0:                   "none",
	ObjectCluster:       "cluster",
	ObjectDatabase:      "database",
	ObjectTable:         "table",
	ObjectPartition:     "partition",
	ObjectServer:        "server",
	ObjectMember:        "member",
	ObjectKeyValue:      "kv",
	ObjectCounter:       "counter",
	ObjectDropped:       "dropped",
	ObjectRebalance:     "rebalance",
	ObjectImport:        "import",
	ObjectClient:        "client",
	ObjectRemoteStorage: "stored",
	ObjectPrincipal:     "principal",
	ObjectPast:          "past",
	ObjectZnode:         "znode",
}

// Object is a pointer to one of this package's row types. Rows are immutable.
type Object interface {
	Object() ObjectKind
}

func (*Cluster) Object() ObjectKind       { return ObjectCluster }
func (*Database) Object() ObjectKind      { return ObjectDatabase }
func (*Table) Object() ObjectKind         { return ObjectTable }
func (*Partition) Object() ObjectKind     { return ObjectPartition }
func (*Server) Object() ObjectKind        { return ObjectServer }
func (*Member) Object() ObjectKind        { return ObjectMember }
func (*KeyValue) Object() ObjectKind      { return ObjectKeyValue }
func (*Counter) Object() ObjectKind       { return ObjectCounter }
func (*DroppedObject) Object() ObjectKind { return ObjectDropped }
func (*Rebalance) Object() ObjectKind     { return ObjectRebalance }
func (*Import) Object() ObjectKind        { return ObjectImport }
func (*RemoteStorage) Object() ObjectKind { return ObjectRemoteStorage }
func (*Principal) Object() ObjectKind     { return ObjectPrincipal }
func (*PastPartition) Object() ObjectKind { return ObjectPast }

// Change holds one row before and after a command. Before is nil if the row was created, and After
// is nil if the row was deleted.
type Change struct{ Before, After Object }

// Kind returns the kind of the row.
func (c Change) Kind() ObjectKind {
	if c.After != nil {
		return c.After.Object()
	}
	return c.Before.Object()
}

// Event describes all changes made by one command. It is immutable. A command that changes nothing
// produces no event.
type Event struct {
	Revision   Revision
	Kind       Kind
	CommitTime Millis
	Actor      string
	// Changes lists the changed rows, except for znodes.
	Changes []Change `codec:"-"`
	// Znodes lists the znode events in order. They are not part of the watch history.
	Znodes []znode.Event `codec:"-"`
}

// hashed is embedded in a row to cache its hash.
type hashed = rowhash.Cache
