package raftlog

import (
	"errors"
	"fmt"
)

// Errors of Open.
var (
	// ErrLocked is returned, within one second, when another process or another
	// Stores of this process uses the directory.
	ErrLocked = errors.New("data directory is in use")
	// ErrLost is returned when acknowledged entries, the term or the vote are lost or
	// may be lost: a file is missing, blank, too short or older than another one.
	// Open has deleted no entry.
	ErrLost = errors.New("what raft wrote is gone")
	// errSnapshotGap is returned by AlignWithSnapshot when entries between the newest
	// snapshot and the first stored entry are missing. Nothing was changed; raft must
	// not be started on such a log. It wraps ErrCorrupt.
	errSnapshotGap = fmt.Errorf("%w: entries between snapshot and log are missing", ErrCorrupt)
)

// Errors that can occur at any time.
var (
	// ErrCorrupt is returned when bytes on the disk differ from the bytes that were
	// written. The text names the entry or the file. The files are not changed.
	ErrCorrupt = errors.New("data directory is corrupt")
	// errClosed is returned by calls that are blocked at Close or begin later.
	errClosed = errors.New("log stores are closed")
	// errStillWriting is returned by Close when a hanging write prevents it from
	// closing the files. They are closed and unlocked when that write returns.
	errStillWriting = errors.New("a write still hangs")
)

// Refusals: the caller violated the contract of the store, and nothing was written.
var (
	// errGap is returned for entries that do not follow the last stored one.
	errGap = errors.New("entries do not follow the log")
	// errTooLarge is returned for an entry above 32 MiB.
	errTooLarge = errors.New("entry is too large for the log")
	// errMiddle is returned for a deletion that is neither a prefix nor a
	// suffix of the log.
	errMiddle = errors.New("only a prefix or a suffix of the log can be deleted")
)
