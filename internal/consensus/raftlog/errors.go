package raftlog

import (
	"errors"
	"fmt"
)

// Errors returned while opening the stores.
var (
	// ErrLocked is returned when another process, or another Stores in this process, is using the
	// directory. It is returned within one second.
	ErrLocked = errors.New("data directory is in use")
	// ErrLost is returned when acknowledged entries, the term or the vote may have been lost. The
	// cause is a file that is missing, blank, truncated, or older than the other files. Open does
	// not delete any entries in this case.
	ErrLost = errors.New("persisted Raft state is missing")
	// errSnapshotGap is returned by AlignWithSnapshot when entries are missing between the newest
	// snapshot and the first stored entry. Nothing was changed, and Raft must not be started on
	// this log. It wraps ErrCorrupt.
	errSnapshotGap = fmt.Errorf("%w: entries are missing between the snapshot and the log", ErrCorrupt)
)

// Errors that can occur at any time.
var (
	// ErrCorrupt is returned when the data on disk differs from what was written. The message
	// identifies the entry or file. The files are left unchanged.
	ErrCorrupt = errors.New("data directory is corrupt")
	// ErrIncompatibleRaft is reported when hashicorp/raft behaves differently from the tested versions,
	// in a way that would make it unsafe to continue.
	ErrIncompatibleRaft = errors.New("this version of hashicorp/raft is incompatible with Stave")
	// errClosed is returned by calls that Close interrupts, and by calls that start after Close.
	errClosed = errors.New("log stores are closed")
	// errStillWriting is returned by Close when a hung write prevents it from closing the files.
	// The files are closed and unlocked once that write returns.
	errStillWriting = errors.New("a disk write is still blocked")
)

// Errors returned when the caller violates the store's contract. Nothing was written.
var (
	// errGap is returned for entries that do not directly follow the last stored entry.
	errGap = errors.New("entries are not contiguous with the log")
	// errTooLarge is returned for an entry larger than 32 MiB.
	errTooLarge = errors.New("entry is too large for the log")
	// errMiddle is returned for a deletion that is neither a prefix nor a
	// suffix of the log.
	errMiddle = errors.New("only a prefix or a suffix of the log can be deleted")
)
