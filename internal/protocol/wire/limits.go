package wire

const (
	// MaxCommandBytes is the maximum encoded size of a write request. The log entry, which
	// also contains the envelope, has its own limit.
	MaxCommandBytes = 1 << 20
	// MaxImportBytes is the maximum encoded size of an import batch. It does not apply to a batch
	// that contains only one row.
	MaxImportBytes = 128 << 10
)
