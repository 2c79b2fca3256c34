package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/catalog/znode"
)

// rowKind describes one kind of row.
type rowKind struct {
	make func() catalog.Object
	// size returns the memory that a row retains; see size.go.
	size func(catalog.Object) int64
	// load adds a row from a snapshot to a state.
	load func(*Txn, catalog.Object)
	// check verifies all rows of the kind, and their indexes.
	check func(*checker)
}

// rowKinds is indexed by ObjectKind. It does not change after init.
var rowKinds [catalog.ObjectZnode + 1]rowKind

// defineRow adds row type T to rowKinds.
func defineRow[T any, P interface {
	*T
	catalog.Object
}](size func(P) int64, load func(*Txn, P), check func(*checker),
) {
	rowKinds[P(nil).Object()] = rowKind{
		check: check,
		make:  func() catalog.Object { return P(new(T)) },
		size:  func(o catalog.Object) int64 { return size(o.(P)) }, // the kind determines the type
		load:  func(tx *Txn, o catalog.Object) { load(tx, o.(P)) }, // as above
	}
}

// loadWith adapts a function that replaces a row to the load function of a rowKind.
func loadWith[T any](put func(tx *Txn, old, row *T)) func(*Txn, *T) {
	return func(tx *Txn, row *T) { put(tx, nil, row) }
}

// The table cannot be built in a variable initializer, because its functions refer to it.
func init() {
	defineRow(clusterSize, func(tx *Txn, r *catalog.Cluster) { tx.state.cluster = *r }, (*checker).cluster)
	defineRow(databaseSize, loadWith((*Txn).putDatabase), (*checker).databases)
	defineRow(placedTableSize, loadWith((*Txn).putTable), (*checker).tables)
	defineRow(placedPartitionSize, loadWith((*Txn).putPartition), (*checker).partitions)
	defineRow(serverSize, func(tx *Txn, r *catalog.Server) { tx.putServer(nil, r, true) }, (*checker).tabletServers)
	defineRow(memberSize, loadWith((*Txn).putMember), (*checker).members)
	defineRow(keyValueSize, loadWith((*Txn).putKeyValue), (*checker).keyValues)
	defineRow(counterSize, loadWith((*Txn).putCounter), (*checker).counters)
	defineRow(droppedSize, loadWith((*Txn).putDropped), (*checker).dropped)
	defineRow(rebalanceSize, (*Txn).loadRebalance, (*checker).rebalance)
	defineRow(importSize, loadWith((*Txn).putImport), (*checker).imports)
	defineRow(clientSize, (*Txn).putClient, (*checker).clients)
	defineRow(storedSize, (*Txn).loadStored, (*checker).remoteStorage)
	defineRow(principalSize, (*Txn).loadPrincipal, (*checker).principals)
	defineRow(pastSize, (*Txn).loadPast, (*checker).pastPartitions)
	defineRow(znodeSize, (*Txn).loadZnode, (*checker).znodes)
}

func (tx *Txn) loadStored(r *catalog.RemoteStorage) {
	row := newStoredRow(r)
	size := sizeOf(r)
	tx.state.hash += tx.hash.remoteStorage(row)
	tx.charge(r, size)
	tx.addWork(size)
	tree.Set(&tx.state.remoteStorage, tx.state.gen, row.key(), row)
}

func (tx *Txn) loadRebalance(r *catalog.Rebalance) {
	account(tx, nil, r)
	tx.state.rebalance = r
}

func (tx *Txn) loadPrincipal(r *catalog.Principal) {
	account(tx, nil, r)
	tree.Set(&tx.state.principals, tx.state.gen, r.Name, r)
}

func (tx *Txn) loadPast(r *catalog.PastPartition) {
	set := tx.ownPartitions(r.Table)
	// Delete any existing entry first. Otherwise, putPast would treat a duplicate row as an update,
	// and Check would not detect the duplicate.
	tree.Delete(&set.past, tx.state.gen, r.Name)
	tx.putPast(set, *r)
}

func (tx *Txn) loadZnode(r *Znode) {
	r.setData(r.Data, r.NullData)
	r.access = znode.NewAccess(r.ACL)
	r.key = ""
	tx.putZnode(nil, r)
}

// NewObject returns a pointer to an empty row of the given kind, or nil if the kind is unknown.
func NewObject(k catalog.ObjectKind) catalog.Object {
	if 0 < k && int(k) < len(rowKinds) {
		return rowKinds[k].make()
	}
	return nil
}

// Object implements catalog.Object.
func (*Client) Object() catalog.ObjectKind { return catalog.ObjectClient }

// Object implements catalog.Object.
func (*Znode) Object() catalog.ObjectKind { return catalog.ObjectZnode }
