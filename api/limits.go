package api

const (
	// MaxCommandBytes is the maximum encoded size of a write request. The log entry, which
	// also contains the envelope, has its own limit.
	MaxCommandBytes = 1 << 20
	// MaxImportBytes is the maximum encoded size of an import batch with more than one row.
	MaxImportBytes = 128 << 10
)
