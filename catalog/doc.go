// Package catalog defines Stave's data model: rows, the commands that change them, and their
// outcomes. Commands are atomic. A rejected command changes nothing.
//
//   - Rows: [Database], [Table], [Partition], [Placement], [Server] and [KeyValue].
//   - Commands for databases and tables: [CreateDatabase], [AlterDatabase], [DropDatabase],
//     [CreateTable], [AlterTable], [RescaleTable], [DropTable], [CreatePartitions] and
//     [DropPartitions].
//   - Commands for keys and IDs: [PutKV], [DeleteKV], [Txn] and [AllocateIDs].
//   - Commands for tablet servers: [RegisterServer], [UnregisterServer], [AdjustISR], [ReportLogs],
//     [ReportDamage], [ReportSealed], [ReportServer], [ReportUnassigned], [AckDeletion], [AckFeed],
//     [ReportRollback], [CommitSnapshots] and [CommitLakeSnapshot].
//   - Command fields: [NewColumn], [Property], [PartitionSpec], and [Some] for optional values.
//   - Outcomes: [Result], [Error] and [Code], and [Event] and [Change] from a watch.
//
// This package is stable.
package catalog
