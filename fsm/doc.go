// Package fsm connects the catalog to hashicorp/raft. It encodes commands as log entries, applies
// committed entries in batches, publishes immutable states, and takes and restores snapshots.
//
// Each command is atomic. Routing rests on two of them: [catalog.RescaleTable] sets a table's bucket count
// and increments its layout epoch, and [catalog.CreatePartitions] gives each new partition the count that the
// table has at that point in the log. The example applies both. Their rules are in package [state], in
// rescale.go and partition.go.
//
// A log entry holds the commands that were proposed together:
//
//	+--------+--------+-------------------------------------+---------+
//	| format | count  | commands, each with                 | CRC-32C |
//	| 01     | u16 BE | kind u8, version u8, envelope, body | u32 BE  |
//	+--------+--------+-------------------------------------+---------+
//
// The CRC covers all preceding bytes. The envelope is a sequence of varints followed by the actor, the
// account and an optional varint, and the body is canonical MessagePack.
// Each command has exactly one valid encoding.
// The version is the [state.RequiredLevel] of the command, and different versions of a command can
// share a log.
//
// Apply, ApplyBatch, Snapshot and Restore must only be called by hashicorp/raft. All other methods
// are safe for concurrent use.
//
// An entry is never skipped, because replicas would diverge. If an entry has a bad checksum, has a
// command of an unknown kind or version, or causes a panic, the FSM stops. It publishes the
// preceding entries, calls OnStop once, and blocks the apply goroutine until Close.
//
// This package is unstable: its API may change in any release.
package fsm
