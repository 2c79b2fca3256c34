// Package snapshots reads and writes catalog states as versioned, checksummed streams. The same state
// produces the same bytes on every node.
//
// A file has a header, blocks of rows, and a trailer. Numbers outside the MessagePack records are
// big-endian.
//
//	head     +----------+---------+----------+-----------------+---------+
//	         | magic    | version | length   | header          | CRC-32C |
//	         | STAVSNAP | 01      | u32      | msgpack record  | u32     |
//	         +----------+---------+----------+-----------------+---------+
//	block    +----------+---------+----------------------------+---------+
//	(many)   | 42 'B'   | u32     | records, about 64 KiB      | CRC-32C |
//	         +----------+---------+----------------------------+---------+
//	trailer  +----------+---------+----------------------------+---------+
//	         | 54 'T'   | u32     | msgpack record             | CRC-32C |
//	         +----------+---------+----------------------------+---------+
//	         | XXH64 of everything before it, u64              |
//	         +-------------------------------------------------+
//
// Each CRC covers the bytes since the previous one. The trailer repeats the state hash from the
// [Header], and counts the rows and blocks. A block holds records, each preceded by a tag byte. A
// record is one row, except that consecutive partitions of a table share a record. Rows are in the
// order of [state.State.Rows], followed by the watch history and the summary of earlier events,
// which the state hash does not cover.
//
// This package is unstable: its API may change in any release.
package snapshots
