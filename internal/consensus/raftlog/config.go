package raftlog

import (
	"log/slog"
	"time"
)

// Config configures the stores. Only Dir is required.
type Config struct {
	// Dir is the directory of the stores. It is created with mode 0700 if it does not exist. No
	// other code may write to it.
	Dir string
	// Verify checks the data of a raft.LogCommand entry each time the entry is read, even from the
	// cache. It must not retain or modify data, and it may be called concurrently. If Verify is
	// nil, only the store's own checksum is verified.
	Verify func(data []byte) error
	// Logger receives repair notices and raft-wal warnings. If it is nil, nothing is logged.
	Logger *slog.Logger

	// AllowPending lets an append of commands return before the entries are synced. The owner of the
	// stores must then delay every step that depends on the sync; see Stores.Synced.
	AllowPending bool

	// OnAppend is optional. It is called after each append is synced, and receives the number of
	// entries and the time taken to write and sync them. That time excludes failed attempts.
	// OnAppend runs on the writer goroutine and must not block.
	OnAppend func(entries int, took time.Duration)

	// OnFault is called when writes start to hang or fail. It is called with nil when they succeed
	// again.
	//
	// OnFatal is called at most once, in one of three cases. It receives ErrCorrupt if the stores
	// find corruption that would make hashicorp/raft panic. It receives a write error if that write
	// will not be retried. It receives ErrIncompatibleRaft if the library stores a vote in an unknown
	// way. After that, calls from hashicorp/raft block until Close.
	//
	// Both callbacks run sequentially on a single goroutine. They may block. To call Close, they
	// must start a new goroutine.
	OnFault func(*Fault)
	OnFatal func(error)

	// Faults is optional. It is called before and after every write. Tests use it to inject disk
	// hangs and errors.
	Faults Faults

	// Tests override the next two fields with small values.
	segmentBytes int // raft-wal's default of 64 MiB preallocates more disk space and is not faster
	// cacheEntries is the number of recent entries cached in memory. It limits the pending
	// entries. The cache must also hold the entries needed by a follower that is a few appends
	// behind, because reading those entries from disk would put the follower further behind.
	cacheEntries int
}

// Op is a kind of disk operation.
type Op string

// The operations that are passed to Faults.
const (
	// OpOpen opens the files, both in Open and after a failed write.
	OpOpen Op = "open"
	// OpAppend appends entries to the log.
	OpAppend Op = "append"
	// OpDelete deletes entries from the log.
	OpDelete Op = "delete"
	// OpSet writes one key to the stable store.
	OpSet Op = "set"
	// OpMeta writes the segment list. It occurs as part of OpOpen, OpDelete and OpAppend, and also
	// in the background after OpAppend.
	OpMeta Op = "meta"
)

// Faults injects disk faults. Both methods are called on the goroutine that performs the write.
// They may block to simulate a hang, or return an error, usually a syscall.Errno. Calls for OpMeta
// may be concurrent with calls for another operation.
type Faults interface {
	// Before is called before op accesses the disk. If it returns an error, op fails without
	// writing anything.
	Before(op Op) error
	// After is called after op has been written. If it returns an error, op fails even though its
	// data is in the file, as with a failed fsync.
	After(op Op) error
}

func (c Config) withDefaults() Config {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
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
		c.cacheEntries = 8192 // eight maximum-size appends
	}
	return c
}

type noFaults struct{}

func (noFaults) Before(Op) error { return nil }
func (noFaults) After(Op) error  { return nil }
