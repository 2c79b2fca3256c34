// Package catalog is the domain of Stave: an immutable state, the commands that
// change it, and the rules they keep. It does no I/O, reads no clock, draws no
// random numbers and knows nothing of raft, time zones or the wire.
//
// One goroutine applies commands through a Txn; any number of others read the
// states it publishes, without locks:
//
//	tx := state.Begin()
//	res, event := tx.Apply(revision, envelope, catalog.RescaleTable{Table: "shop.orders", Buckets: 8})
//	state = tx.Publish()
//
// A command is validated completely before it changes anything. A refusal is a
// Result with a Code, the same on every node. What Apply does depends on the
// state and the entry alone.
//
// # For programs that embed a node
//
//   - [State] and its rows: [Database], [Table], [Partition] with its [Placement],
//     [Server], [KeyValue]. Rows are found by name, and listed in order.
//   - Commands for databases and tables: [CreateDatabase], [AlterDatabase], [DropDatabase],
//     [CreateTable], [AlterTable], [RescaleTable], [DropTable], [CreatePartitions], [DropPartitions].
//   - Commands for keys and ids: [PutKV], [DeleteKV], [TxnKV], [AllocateIDs].
//   - Commands of tablet servers: [RegisterServer], [UnregisterServer], [AdjustISR],
//     [AckDeletion], [CommitSnapshots], [CommitLakeSnapshot].
//   - Types of command fields: [NewColumn], [Property], [PartitionSpec], and [Some] for
//     an optional value.
//   - [Result], [Error] and its [Code]; [Event] and [Change] from a watch.
//
// Everything else is for the packages that run the state machine: [Txn] and [Loader] build
// states, [Fields], [Row] and [RowOf] encode them, and only a leader proposes the other
// commands.
//
// # Invariants
//
// Check verifies them by a full scan. Tests verify the invariants about single steps:
//
//	I1   the effective bucket count of a partition never changes
//	I2   an assignment is absent or has the effective count's length
//	I3   a table's layout epoch rises by exactly 1 per effective rescale
//	I4   unless imported, (epoch, count) of a partition is in its table's history
//	I5   a partition has no count of its own if and only if it is legacy
//	I6   ids are below counters that never fall, and are never reused
//	I7   a partition's table exists, and a table's database
//	I8   a bucket's leader is in the ISR or there is none; the ISR is within the
//	     replicas, which are distinct, and never empty once set
//	I9   the coordinator epoch never falls within an incarnation and rises by 1
//	     per raft term that led; revision and lease clock never fall, the wall
//	     clock only where Clocks says so
//	I10  counters and secondary indexes agree with a full scan
//	I11  the rolling hash equals the hash of a full scan
//	I12  the moves of a plan are sorted and name a bucket once; while it runs a
//	     bucket has the replicas from before its move, those after it, or both
//	I13  the record of a replica that was moved away names an existing bucket
//	     and servers that hold no replica of it; the last deletion removes the record
//	I14  a Stored row belongs to an existing table or partition, and only has buckets
//	     below its effective count; the ids of snapshots only grow
//	I15  bucket counts of dropped partitions are kept while their table has its
//	     historical partition, and no longer
//	I16  a principal has a right; its rights and tokens are sorted without
//	     duplicates; if there are principals, one is an operator
//	I17  the session of a key exists; the number of sessions with keys, and of the keys
//	     of each, are within their bounds
//	I18  the ISR of a new bucket is a majority of its replicas: those on live servers
//	     that are neither draining nor tagged; no replica is tagged permanent-offline
package catalog
