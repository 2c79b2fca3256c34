// Package catalog defines Stave's data model: rows, the commands that change them, and their
// outcomes. Commands are atomic. A rejected command changes nothing.
//
//   - Rows: [Database], [Table], [Partition], [Placement], [Server] and [KeyValue].
//   - Commands for databases and tables: [CreateDatabase], [AlterDatabase], [DropDatabase],
//     [CreateTable], [AlterTable], [RescaleTable], [DropTable], [CreatePartitions] and
//     [DropPartitions].
//   - Commands for keys and IDs: [PutKV], [DeleteKV], [Txn] and [AllocateIDs].
//   - Commands for remote storage: [CommitSnapshots] and [CommitLakeSnapshot].
//   - Commands for operators: [TagServer], [UnregisterServer], [ElectLeaders], [Reassign], [StartRebalance],
//     [CancelRebalance], [SetLimits], [SetMemberSettings], [Grant], [Revoke] and [AddToken].
//   - Command fields: [NewColumn], [Property], [PartitionSpec], and [Some] for optional values.
//   - Outcomes: [Result], [Error] and [Code], and [Event] and [Change] from a watch.
//
// Package tablet sends the commands of a tablet server. docs/reference/ids.md explains all IDs and epochs.
//
// This package is stable.
package catalog
