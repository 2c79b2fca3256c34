package snapshots

import (
	"github.com/stavedb/stave/catalog"
)

// Version is the format version this build writes.
const Version = 1

const (
	magic = "STAVSNAP"
	// maxHeader bounds the header record of a head.
	maxHeader = 4096
	// headFixed is what precedes the header record.
	headFixed = len(magic) + 1 + 4
)

// Header describes the content of a snapshot.
type Header struct {
	// Version of the format.
	Version uint8 `codec:"-"`
	// Level is the feature level of the cluster that wrote it.
	Level catalog.FeatureLevel
	// Index is Content.Index.
	Index uint64
	// Revision and Incarnation of the state.
	Revision    catalog.Revision
	Incarnation catalog.Incarnation
	ClusterID   string
	// Wall is the state's wall clock.
	Wall catalog.Millis
	// Hash is the state hash; it does not cover the history.
	Hash uint64
	Rows RowCounts
}

// RowCounts are the rows of each kind in a snapshot. The cluster's row is
// always there and not counted.
type RowCounts struct {
	Databases, Tables, Partitions, Servers, Members, Keys, Counters uint64
	// Dropped are the records of dropped tables and partitions and of replicas
	// moved away, Rebalances 0 or 1.
	Imports, Dropped, Rebalances uint64
	Clients, Results             uint64
	// Stored are the Stored rows of tables and partitions.
	Stored uint64
	// Principals are the rows of the access list.
	Principals uint64
	// Past are the bucket counts kept of dropped partitions.
	Past uint64
	// Events of the watch history.
	Events uint64
	// Restores is 1 while a restore is under way, Restored counts its rows.
	Restores, Restored uint64
}

// byTag returns the counters by the tags of rows; nil for rows that are not
// counted.
func (n *RowCounts) byTag() [tags]*uint64 {
	return [tags]*uint64{
		catalog.ObjectDatabase: &n.Databases, catalog.ObjectTable: &n.Tables, catalog.ObjectPartition: &n.Partitions,
		catalog.ObjectServer: &n.Servers, catalog.ObjectMember: &n.Members, catalog.ObjectKeyValue: &n.Keys,
		catalog.ObjectCounter: &n.Counters, catalog.ObjectDropped: &n.Dropped, catalog.ObjectRebalance: &n.Rebalances,
		catalog.ObjectImport: &n.Imports, catalog.ObjectClient: &n.Clients, catalog.ObjectStored: &n.Stored,
		catalog.ObjectPrincipal: &n.Principals, catalog.ObjectPast: &n.Past,
		tagResult: &n.Results, tagEvent: &n.Events, tagRestore: &n.Restores, tagRestored: &n.Restored,
	}
}

// trailer ends a snapshot.
type trailer struct {
	Rows, Blocks, Hash uint64
}

func headerOf(c *Content, n RowCounts) Header {
	cl := c.State.Cluster()
	return Header{
		Version: Version, Level: cl.Level, Index: c.Index, Revision: c.State.Revision(), Incarnation: cl.Incarnation,
		ClusterID: cl.ID, Wall: cl.Wall, Hash: c.State.Hash(), Rows: n,
	}
}
