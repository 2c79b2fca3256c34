// Package fsm binds catalog to raft: it encodes commands into log entries,
// applies committed entries in batches, publishes immutable states, and takes
// and restores snapshots.
//
// A log entry holds the commands that were proposed together. It is, frozen as log
// format v1:
//
//	+--------+--------+----------------------------------------------+---------+
//	| format | count  | count commands, each with                    | CRC-32C |
//	| 01     | u16 BE | kind u8, version u8, envelope, body          | u32 BE  |
//	+--------+--------+----------------------------------------------+---------+
//
// The CRC covers everything before it. The encoding is canonical: decoding an entry and
// encoding the result gives the same bytes, and any other encoding is refused. Kinds
// are numbered in package catalog; version counts the layouts of the body of one kind.
//
// Only raft's goroutine calls Apply, ApplyBatch, Snapshot and Restore. Any number of
// goroutines may call the other methods.
//
// An entry that cannot be applied (wrong checksum, a command of unknown kind or version, a panic)
// stops the machine before any of its commands is applied. The machine publishes the entries before
// it, calls OnStop once, and holds the calling goroutine until Close, when that goroutine ends. An
// entry is never skipped, so that replicas cannot diverge.
package fsm
