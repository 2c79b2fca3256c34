package raftlog

import (
	"log/slog"
	"time"
)

// Config has the directory of the stores and the callbacks for faults. Every field but
// Dir may have its zero value.
type Config struct {
	// Dir is created if it is missing (mode 0700). No other code may write into it.
	Dir string
	// Verify checks the data of a raft.LogCommand entry each time the entry is read,
	// also from memory. It must not keep or change data and may be called
	// concurrently. Default: only the store's own checksum is checked.
	Verify func(data []byte) error
	// Logger receives repairs and the warnings of raft-wal; default: none.
	Logger *slog.Logger

	// AllowPending is called on the goroutine that appends commands. If it returns
	// true, the append may return before it is synced, and the owner must delay every
	// step that depends on the sync, see Stores.Synced. It must return true only for
	// entries that a leader made itself. Default: never.
	AllowPending func() bool

	// OnAppend is called after every append that is on the disk, with the number of
	// entries and the time to write and sync them, without failed attempts. It runs on
	// the goroutine that writes and must not block. Default: not called.
	OnAppend func(entries int, took time.Duration)

	// OnFault is called when writes begin to hang or fail, and with nil when they
	// succeed again. OnFatal is called once: with ErrCorrupt if damage is found where
	// raft would panic, or with the error of a write that is not tried again. From
	// then on calls of raft block until Close.
	//
	// Both run one after another on one goroutine of Stores. They may
	// block, but must not call Close (start a goroutine for that).
	OnFault func(*Fault)
	OnFatal func(error)

	// Faults, if set, is called before and after every write, for tests of disk hangs
	// and disk errors. Default: none.
	Faults Faults

	// The next two fields are small in tests.
	segmentBytes int // of raft-wal, whose default of 64 MiB is preallocated and not faster
	// cacheEntries is how many of the newest entries are kept in memory, at least
	// maxPending. The leader must have the entries for a follower that is a few
	// appends behind in memory: reading them from files would put the follower further
	// behind.
	cacheEntries int
}

// Op is one kind of disk operation.
type Op string

// The operations that are passed to Faults.
const (
	// OpOpen opens the files, at Open and again after a write that failed.
	OpOpen Op = "open"
	// OpAppend appends entries to the log.
	OpAppend Op = "append"
	// OpDelete deletes entries of the log.
	OpDelete Op = "delete"
	// OpSet writes one key of the stable store.
	OpSet Op = "set"
	// OpMeta writes the list of segments. It happens inside
	// OpOpen, OpDelete and OpAppend, and in the background after OpAppend.
	OpMeta Op = "meta"
)

// Faults injects faults of the disk. Both methods are called on the
// goroutine that writes and may block (a hang) or return an error, usually a
// syscall.Errno. They may be called concurrently for OpMeta and another operation.
type Faults interface {
	// Before is called before op touches the disk. If it returns an error, op fails
	// and writes nothing.
	Before(op Op) error
	// After is called when op has been written. If it returns an error, op fails
	// although its bytes are in the file, as after a failed fsync.
	After(op Op) error
}

func (c Config) withDefaults() Config {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.AllowPending == nil {
		c.AllowPending = func() bool { return false }
	}
	if c.OnAppend == nil {
		c.OnAppend = func(int, time.Duration) {}
	}
	if c.OnFault == nil {
		c.OnFault = func(*Fault) {}
	}
	if c.OnFatal == nil {
		c.OnFatal = func(error) {}
	}
	if c.Faults == nil {
		c.Faults = noFaults{}
	}
	if c.segmentBytes == 0 {
		c.segmentBytes = 8 << 20
	}
	if c.cacheEntries == 0 {
		c.cacheEntries = 8192 // eight appends of the largest size
	}
	return c
}

type noFaults struct{}

func (noFaults) Before(Op) error { return nil }
func (noFaults) After(Op) error  { return nil }
