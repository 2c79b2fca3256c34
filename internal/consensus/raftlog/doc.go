// Package raftlog has the log store and the stable store that raft writes to. The log is hashicorp/raft-wal; term and
// vote are in two copies of a hashicorp/raft-boltdb store. This package adds the following to the
// libraries:
//
//	raft
//	 |            \
//	Stores         stableStore      what raft sees: contract, checksums, newest entries
//	 |              |
//	disk            |               one goroutine that writes; hold, open again, retry
//	 |              |
//	raft-wal   ->  stableFile       term, vote and raft-wal's list of segments
//	                |
//	               boltFile (2x)    raft-boltdb with damage detection
//
// # The log
//
// If a store allows gaps, raft keeps the old log of a follower after a snapshot install. The follower's own entry at
// the snapshot's index then conflicts with every append, and the follower downloads snapshots indefinitely. The store
// is therefore monotonic towards raft, which empties the log instead. A kill between the end of an install and the
// removal of the old log leaves a log that a monotonic store can never continue; AlignWithSnapshot empties it before
// raft opens.
//
// Each stored entry carries a CRC-32C over index, term, type, data and extensions, after its data (frozen: log format
// 1), because the library does not verify entries. raft panics if a read fails while it applies entries or starts. So
// damage is reported through Config.OnFatal, and the call blocks until Close, which ends it with runtime.Goexit.
//
// # disk
//
// raft panics when the stable store returns an error, and its idea of the last index is wrong when an append fails
// after a truncation. So a failed write returns no error: the call blocks while the write is repeated, and
// Config.OnFault reports that the node cannot lead until it succeeds. After an error of a full or read-only disk, or of
// too many open files, the write is repeated indefinitely. After EIO or an unknown error it is repeated once in the
// life of Stores; a second such error is passed to Config.OnFatal. A hanging write blocks only its own goroutine: no
// lock is held meanwhile, and Close does not wait for it indefinitely.
//
// # Files
//
// raft-wal treats a missing or blank newest segment as a segment that a kill prevented from being written, and the end
// of the readable data as the end of the log. So the stable file records a segment when its first append is synced,
// before that append is acknowledged. From then on the file must have its full length and intact entries, and damage
// before further entries is an error. Two cases cannot be distinguished from a write that was interrupted by power
// loss: damage in the very last batch when its payload contains an empty disk sector, and zeros in place of whole
// batches at the end.
//
// raft-wal also seals a full segment and adds its successor to the list in two steps. A kill or a full disk between
// them leaves a segment that refuses every append, and so does a stale index frame in an interrupted write. Both are
// repaired when the log is opened, and the log is opened again when a rotation fails at run time.
package raftlog
